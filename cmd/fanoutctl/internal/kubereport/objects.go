package kubereport

import "time"

// These types have the few fields of Kubernetes' objects that the reporter reads. JSON ignores the case of their names.

// objects is everything that the reporter has read in one round.
type objects struct {
	sources     []source
	appliers    []applier
	controllers []controller
	replicaSets []object
	pods        []pod
	cronJobs    []cronJob
	// listErr says what the reporter may not list, although it can report without that.
	listErr error
}

// The kinds of objects.
const (
	kindDeployment    = "Deployment"
	kindStatefulSet   = "StatefulSet"
	kindDaemonSet     = "DaemonSet"
	kindJob           = "Job"
	kindCronJob       = "CronJob"
	kindReplicaSet    = "ReplicaSet"
	kindPod           = "Pod"
	kindOCIRepository = "OCIRepository"
	kindKustomization = "Kustomization"
	kindHelmRelease   = "HelmRelease"
)

// ref names an object.
type ref struct{ Kind, Namespace, Name string }

func (r ref) String() string { return r.Kind + " " + r.Namespace + "/" + r.Name }

// object has what all kinds have.
type object struct {
	Kind     string
	Metadata struct {
		Namespace, Name, UID string
		Generation           int64
		DeletionTimestamp    time.Time
		Labels               map[string]string
		Annotations          struct {
			Revision           string `json:"deployment.kubernetes.io/revision"`
			TemplateGeneration string `json:"deprecated.daemonset.template.generation"`
			HelmHook           string `json:"helm.sh/hook"`
			ArgoHook           string `json:"argocd.argoproj.io/hook"`
		}
		OwnerReferences []ownerReference
	}
}

type ownerReference struct {
	Kind, Name string
	Controller bool
}

func (o *object) setKind(kind string) { o.Kind = kind }

func (o *object) ref() ref { return ref{o.Kind, o.Metadata.Namespace, o.Metadata.Name} }

// owner returns the object's controller. An object without one owns itself.
func (o *object) owner() ref {
	for _, owner := range o.Metadata.OwnerReferences {
		if owner.Controller {
			return ref{owner.Kind, o.Metadata.Namespace, owner.Name}
		}
	}
	return o.ref()
}

func (o *object) isDeleted() bool { return !o.Metadata.DeletionTimestamp.IsZero() }

type condition struct {
	Type, Status, Reason, Message string
	ObservedGeneration            int64
	LastTransitionTime            time.Time
}

func (c condition) isTrue() bool    { return c.Status == "True" }
func (c condition) isFalse() bool   { return c.Status == "False" }
func (c condition) isUnknown() bool { return c.Status == "Unknown" }

type conditions []condition

// get returns the condition of a type, or an empty one.
func (all conditions) get(name string) condition {
	for _, c := range all {
		if c.Type == name {
			return c
		}
	}
	return condition{}
}

// controller is a Deployment, a StatefulSet, a DaemonSet or a Job.
type controller struct {
	object
	Spec struct {
		Replicas, MinReadySeconds int
		Paused, Suspend           bool
		Template                  struct{ Spec podSpec }
		UpdateStrategy            struct {
			Type          string
			RollingUpdate struct{ Partition int }
		}
	}
	Status struct {
		ObservedGeneration                             int64
		UpdateRevision                                 string
		DesiredNumberScheduled, UpdatedNumberScheduled int
		Conditions                                     conditions
	}
}

type cronJob struct {
	object
	Spec struct {
		Suspend     bool
		JobTemplate controller
	}
}

type pod struct {
	object
	Spec   podSpec
	Status struct {
		Phase, Reason, Message                   string
		StartTime                                time.Time
		Conditions                               conditions
		InitContainerStatuses, ContainerStatuses []containerStatus
	}
}

type podSpec struct {
	RestartPolicy              string
	InitContainers, Containers []container
}

type container struct {
	Name, Image, RestartPolicy string
	LivenessProbe              *struct{ Exec *struct{} }
}

type containerStatus struct {
	Name, ImageID    string
	Ready            bool
	State, LastState struct {
		Waiting    struct{ Reason, Message string }
		Running    *struct{ StartedAt time.Time }
		Terminated *termination
	}
}

type termination struct {
	ExitCode              int
	Reason                string
	StartedAt, FinishedAt time.Time
}

// source is an OCIRepository of Flux.
type source struct {
	object
	Spec   struct{ URL string }
	Status struct{ Artifact struct{ Revision string } }
}

// applier is a Kustomization or a HelmRelease of Flux.
type applier struct {
	object
	Spec struct {
		SourceRef, ChartRef ref
		Suspend, Wait       bool
	}
	Status struct {
		ObservedGeneration                         int64
		Conditions                                 conditions
		LastAppliedRevision, LastAttemptedRevision string
		LastAttemptedRevisionDigest                string
		History                                    []attempt // the newest first
		Inventory                                  struct{ Entries []struct{ ID string } }
	}
}

// attempt is an entry in the history of an applier. A HelmRelease has only OCIDigest, and a Kustomization the rest.
type attempt struct {
	OCIDigest            string
	FirstReconciled      time.Time
	LastReconciledStatus string
	Metadata             struct{ Revision string }
}
