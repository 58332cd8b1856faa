package kubereport

import "time"

// The types in this file mirror the objects of Kubernetes, Flux and Argo CD, with only the few fields that the reporter
// reads. Most fields need no tags, because encoding/json ignores the case of names.

// objects is everything that the reporter has read in one round.
type objects struct {
	sources      []source
	appliers     []applier
	controllers  []controller
	replicaSets  []object
	pods         []pod
	cronJobs     []cronJob
	applications []application
	// forbidden is set if the reporter was not allowed to list a kind without which it can still report.
	forbidden error
}

// These are the kinds of the objects that the reporter reads.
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
	kindApplication   = "Application"
)

// ref identifies an object in the cluster. It has nothing to do with the ref of an image.
type ref struct{ Kind, Namespace, Name string }

func (r ref) String() string { return r.Kind + " " + r.Namespace + "/" + r.Name }

// object has the fields that all kinds of objects have in common.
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

// owner returns the object that controls this object. If there is none, it returns the object's own ref.
func (o *object) owner() ref {
	for _, owner := range o.Metadata.OwnerReferences {
		if owner.Controller {
			return ref{owner.Kind, o.Metadata.Namespace, owner.Name}
		}
	}
	return o.ref()
}

// isDeleted reports whether the deletion of the object has begun.
func (o *object) isDeleted() bool { return !o.Metadata.DeletionTimestamp.IsZero() }

// condition is an entry of status.conditions in an object of Kubernetes.
type condition struct {
	Type, Status, Reason, Message string
	ObservedGeneration            int64
	LastTransitionTime            time.Time
}

func (c condition) isTrue() bool    { return c.Status == "True" }
func (c condition) isFalse() bool   { return c.Status == "False" }
func (c condition) isUnknown() bool { return c.Status == "Unknown" }

type conditions []condition

// get returns the condition with the given type. If there is none, it returns the zero value, which is neither
// true, nor false, nor unknown.
func (all conditions) get(name string) condition {
	for _, c := range all {
		if c.Type == name {
			return c
		}
	}
	return condition{}
}

// controller is a Deployment, a StatefulSet, a DaemonSet or a Job. It has the fields of all four kinds.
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
	Volumes                    []volume
}

// volume is a volume of a pod. Image.Reference is empty unless the volume mounts an image.
type volume struct {
	Name  string
	Image struct{ Reference string }
}

type container struct {
	Name, Image, RestartPolicy string
	// LivenessProbe is nil if there is no probe. Exec is nil if the probe runs no command, but connects to a port.
	LivenessProbe *struct{ Exec *struct{} }
}

type containerStatus struct {
	Name, ImageID    string
	Ready            bool
	State, LastState struct {
		Waiting    struct{ Reason, Message string }
		Running    *struct{ StartedAt time.Time }
		Terminated *termination
	}
	VolumeMounts []struct {
		Name string
		// ImageRef is NAME@DIGEST for an image volume. Only a kubelet with the feature ImageVolumeWithDigest sets it.
		VolumeStatus struct{ Image struct{ ImageRef string } }
	}
}

// termination describes how a run of a container has ended.
type termination struct {
	ExitCode              int
	Reason                string
	StartedAt, FinishedAt time.Time
}

// source is an OCIRepository of Flux, which fetches an artifact with manifests from a registry.
type source struct {
	object
	Spec   struct{ URL string }
	Status struct{ Artifact struct{ Revision string } }
}

// applier is a Kustomization or a HelmRelease of Flux, which applies the artifact of a source to the cluster.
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
		History                                    []attempt // the newest attempt comes first
		Inventory                                  struct{ Entries []struct{ ID string } }
	}
}

// attempt is an entry in the history of an applier. A HelmRelease sets only OCIDigest, and a Kustomization
// sets only the other fields.
type attempt struct {
	OCIDigest            string
	FirstReconciled      time.Time
	LastReconciledStatus string
	Metadata             struct{ Revision string }
}

// application is an Application of Argo CD, which applies the manifests of its sources to a cluster.
type application struct {
	object
	Spec   struct{ Destination struct{ Server, Name string } }
	Status struct {
		// Sync compares the cluster with the newest revisions of the sources.
		Sync struct {
			revisions
			Status     string
			ComparedTo struct {
				Source  applicationSource
				Sources []applicationSource
			}
		}
		// OperationState describes the running sync, or else the last one.
		OperationState struct {
			Phase, Message string
			FinishedAt     time.Time
			RetryCount     int
			SyncResult     revisions
		}
		// History has the successful syncs. The newest comes last.
		History []struct {
			revisions
			DeployedAt time.Time
		}
		Resources  []ref
		Conditions conditions
	}
}

type applicationSource struct{ RepoURL string }

// revisions has the revision of an Application's only source, or else one for each of its sources.
type revisions struct {
	Revision  string
	Revisions []string
}
