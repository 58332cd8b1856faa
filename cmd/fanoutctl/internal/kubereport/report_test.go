package kubereport

import (
	"encoding/json"
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
)

func TestJudge_Crashes(t *testing.T) {
	requireReports(t, newScene, []example{
		{"none", "b healthy 1/1", "", func(s *scene) {}},
		{"in back-off", "b starting 0/1", "Pod shop/p has crashed: Error, exit code 1", func(s *scene) {
			s.restarted(1, 5)
			s.pod.waits("CrashLoopBackOff")
		}},
		{"past the grace period", "b failing 0/1", "has crashed", func(s *scene) { s.crashed(5) }},
		{"one after it was healthy", "b starting 1/1", "has crashed", func(s *scene) { s.restarted(hour, 30) }},
		{"one, a minute ago", "b healthy 1/1", "", func(s *scene) { s.restarted(hour, 60) }},
		{"ready between two", "b failing 1/1", "has crashed", func(s *scene) {
			s.restarted(20, 80)
			s.wasSeen(80)
			s.restarted(20, 15)
		}},
		{"a slow loop", "b failing 1/1", "has crashed", func(s *scene) {
			for _, age := range []int{490, 250, 10} {
				s.restarted(240, age)
				s.wasSeen(age)
			}
		}},
		{"a worker ends on purpose", "b healthy 1/1", "", func(s *scene) {
			s.restarted(20, 15)
			s.status.LastState.Terminated.ExitCode = 0
		}},
		{"long ago", "b healthy 1/1", "", func(s *scene) { s.restarted(hour, 600) }},
		{"a power cut", "b healthy 1/1", "", func(s *scene) {
			s.restarted(hour, 20)
			s.status.LastState.Terminated.Reason = "Unknown"
		}},
		{"a reboot", "b healthy 1/1", "", func(s *scene) {
			s.restarted(hour, 90)
			s.pod.Status.Conditions.put("PodReadyToStartContainers", "True", "", 30)
		}},
		{"an init container has succeeded at last", "a healthy 1/1, b healthy 1/1", "", func(s *scene) { s.addInit("", 0) }},
		{"an init container fails", "a failing 1/1, b starting 1/1", "exit code 1", func(s *scene) { s.addInit("", 1) }},
		{"a sidecar must not end", "a failing 1/1, b starting 1/1", "exit code 0", func(s *scene) { s.addInit("Always", 0) }},
	})
}

// addInit adds an init container with digestA that has ended for the third time.
func (s *scene) addInit(policy string, exitCode int) {
	set(s.pod, `{'spec': {'initContainers': [{'name': 'init', 'image': 'init@%s', 'restartPolicy': %q}]},
		'status': {'initContainerStatuses': [{'name': 'init', 'restartCount': 2, 'state': {'terminated': {'exitCode': %d}}}]}}`,
		digestA, policy, exitCode)
}

func TestJudge_Readiness(t *testing.T) {
	requireReports(t, newScene, []example{
		{"only just ready", "b starting 1/1", "only just", func(s *scene) { s.pod.Status.Conditions.put("Ready", "True", "", 9) }},
		{"minReadySeconds", "b starting 1/1", "only just", func(s *scene) { s.owner.Spec.MinReadySeconds = 2 * hour }},
		{"never ready", "b starting 0/1", "is not ready", func(s *scene) { s.pod.unready(hour) }},
		{"lost for a moment", "b starting 0/1", "is not ready", func(s *scene) { s.pod.unready(119) }},
		{"lost for a while", "b failing 0/1", "no longer ready", func(s *scene) { s.pod.unready(120) }},
		{"one of four is lost", "b healthy 3/4", "", func(s *scene) {
			for range 3 {
				s.addPod(2, digestB)
			}
			s.wasSeen(300)
			s.pod.unready(200)
		}},
		{"the node is down", "b starting 0/1", "is not ready", func(s *scene) {
			s.pod.Status.Conditions.put("Ready", "False", "", 200)
		}},
		{"no node fits", "b starting 0/1", "Unschedulable", func(s *scene) {
			s.pod.waits("")
			s.pod.Status.Conditions.put("PodScheduled", "False", "Unschedulable", hour)
		}},
		{"a Secret is missing", "b failing 0/1", "ConfigError", func(s *scene) { s.pod.waits("CreateContainerConfigError") }},
		{"the first pull has failed", "b starting 0/1", "ErrImagePull", func(s *scene) {
			s.pod.waits("ErrImagePull")
			s.pod.Status.StartTime = ago(5)
		}},
	})
}

func TestJudge_Names(t *testing.T) {
	requireReports(t, newScene, []example{
		{"a tag can't be pulled", "web:live failing 0/1", "ImagePullBackOff", func(s *scene) {
			s.pod.waits("ImagePullBackOff")
			s.status.ImageID = ""
		}},
		{"the pod's digest comes first", "a healthy 1/1", "", func(s *scene) { s.pod.Spec.Containers[0].Image = "web:2@" + digestA }},
		{"Docker's ID", "a healthy 1/1", "", func(s *scene) { s.status.ImageID = "docker-pullable://web@" + digestA }},
		{"the ID of a configuration", "web:live starting 1/1", "knows no digest", func(s *scene) { s.status.ImageID = digestA }},
		{"two platforms", "a healthy 1/1, b healthy 1/1", "", func(s *scene) { s.addPod(2, digestA) }},
		{"a long name", "b healthy 1/1", "", func(s *scene) { s.pod.Spec.Containers[0].Image = strings.Repeat("x", 600) }},
		{"an invalid name", "b starting 1/1", "InvalidImageName", func(s *scene) {
			odd := s.addPod(2, "")
			odd.Spec.Containers[0].Image = ":@"
			odd.waits("InvalidImageName")
		}},
		{"one image in two containers", "a healthy 1/1", "", func(s *scene) {
			s.addInit("", 0)
			s.pod.Spec.Containers[0].Image = "init@" + digestA
		}},
	})
}

// TestJudge_CannotPull: a site excuses failed pulls while its registry is down, so that mark must hide no other failure.
func TestJudge_CannotPull(t *testing.T) {
	for other, want := range map[string]bool{"ErrImagePull": true, "CreateContainerConfigError": false} {
		s := newScene()
		s.pod.waits("ImagePullBackOff")
		s.addPod(2, digestB).waits(other)

		report := s.memory.buildReport(&s.objects, now)
		for _, entry := range []*adminv1.ReportedImage{report.Images[0], report.Workloads[0]} {
			if entry.State != running.Failing || entry.CannotPull != want {
				t.Errorf("beside %s: %v", other, entry)
			}
		}
	}
}

func TestJudge_Deployments(t *testing.T) {
	requireReports(t, newScene, []example{
		{"an old pod is left", "a starting, b starting 1/1", "still has old pods", func(s *scene) { s.addPod(1, digestA) }},
		{"an old pod is available during a crash", "a starting, b failing 0/1", "has crashed", func(s *scene) {
			s.addPod(1, digestA)
			s.crashed(5)
		}},
		{"an old pod with the same image crashes", "b starting 1/1", "old pods", func(s *scene) {
			s.addPod(1, digestB).waits("CrashLoopBackOff")
		}},
		{"an old pod shuts down", "a starting, b healthy 1/1", "outdated", func(s *scene) {
			s.addPod(1, digestA).Metadata.DeletionTimestamp = now
		}},
		{"not observed", "web:live starting 0/1, b starting", "has not begun", func(s *scene) { s.owner.Metadata.Generation++ }},
		{"paused", "b starting 1/1", "paused", func(s *scene) { s.owner.Spec.Paused = true }},
		{"a scale-up", "b healthy 1/3", "", func(s *scene) {
			s.wasSeen(5)
			s.owner.Spec.Replicas = 3
		}},
		{"a pod overfills its volume", "b starting 1/1", "was lost", func(s *scene) { s.evict() }},
		{"a node evicts a pod", "b healthy 1/1", "", func(s *scene) { s.evict().Status.Conditions.put("DisruptionTarget", "True", "", 5) }},
		{"the next node evicts its replacement", "b starting 1/1", "was lost", func(s *scene) {
			first, second := s.evict(), s.evict()
			first.unready(600)
			second.Status.StartTime = ago(599)
			for _, p := range []*pod{first, second} {
				p.Status.Conditions.put("DisruptionTarget", "True", "", 5)
			}
		}},
		{"one pull fails in an old pod", "b starting 0/1", "ErrImagePull", func(s *scene) {
			s.wasSeen(5)
			s.pod.waits("ErrImagePull")
		}},
		{"a liveness probe ends a server", "b starting 1/1", "has crashed", func(s *scene) {
			set(&s.pod.Spec.Containers[0], `{'livenessProbe': {'httpGet': {}}}`)
			s.restarted(600, 20)
			s.status.LastState.Terminated.ExitCode = 0
		}},
		{"pods are missing", "b starting 1/3", "not created all", func(s *scene) { s.owner.Spec.Replicas = 3 }},
		{"a scale-down", "b healthy 1/1", "", func(s *scene) { s.addPod(2, digestB).Metadata.DeletionTimestamp = now }},
		{"no replicas", "", "", func(s *scene) { s.owner.Spec.Replicas, s.pods = 0, nil }},
		{"an eviction", "b healthy 1/1", "", func(s *scene) { s.addPod(2, digestB).Status.Phase = "Failed" }},
		{"a quota", "web:live starting 0/1", "FailedCreate", func(s *scene) {
			s.pods = nil
			s.owner.Status.Conditions.put("ReplicaFailure", "True", "FailedCreate", 1)
		}},
		{"the progress deadline", "b failing 0/1", "ProgressDeadlineExceeded", func(s *scene) {
			s.pod.unready(hour)
			s.owner.Status.Conditions.put("Progressing", "False", "ProgressDeadlineExceeded", 1)
		}},
		{"the deadline of the release before", "web:live starting 0/1, b starting", "has not begun", func(s *scene) {
			s.owner.Status.Conditions.put("Progressing", "False", "ProgressDeadlineExceeded", 1)
			s.owner.Metadata.Generation++
		}},
	})
}

func TestJudge_OtherOwners(t *testing.T) {
	requireReports(t, newScene, []example{
		{"a StatefulSet", "b healthy 1/1", "", func(s *scene) { s.become(kindStatefulSet) }},
		{"a partition", "a starting, b healthy 1/1", "", func(s *scene) {
			s.addPod(1, digestA)
			s.become(kindStatefulSet)
			s.owner.Spec.UpdateStrategy.RollingUpdate.Partition = 1
		}},
		{"OnDelete", "b starting", "outdated", func(s *scene) {
			s.become(kindStatefulSet)
			set(s.owner, `{'spec': {'updateStrategy': {'type': 'OnDelete'}}, 'status': {'updateRevision': 'web-3'}}`)
		}},
		{"a DaemonSet in its update", "a starting, b starting 1/2", "old pods", func(s *scene) {
			s.addPod(1, digestA)
			s.become(kindDaemonSet)
			set(s.owner, `{'status': {'desiredNumberScheduled': 2, 'updatedNumberScheduled': 1}}`)
		}},
		{"a DaemonSet after a rollback", "b healthy 2/2", "", func(s *scene) {
			s.addPod(1, digestB)
			s.become(kindDaemonSet)
			set(s.owner, `{'status': {'desiredNumberScheduled': 2, 'updatedNumberScheduled': 2}}`)
		}},
		{"injected sidecars in one revision", "a healthy 1/1, b healthy 1/1", "", func(s *scene) {
			s.addPod(2, digestA).Spec.Containers[0].Image = "web:1"
			s.controllers = nil
		}},
		{"an operator in its update", "a starting 1/1, b starting 1/1", "different images", func(s *scene) {
			s.addPod(1, digestA).Spec.Containers[0].Image = "web:1"
			s.become("Database")
			s.controllers = nil
		}},
		{"no owner", "b healthy 1/1", "", func(s *scene) { s.controllers, s.pod.Metadata.OwnerReferences = nil, nil }},
		{"no owner, and failed", "b failing", "has failed", func(s *scene) { s.failAlone("") }},
		{"no owner, and evicted", "", "", func(s *scene) { s.failAlone("Evicted") }},
	})
}

func (s *scene) failAlone(reason string) {
	s.controllers, s.pod.Metadata.OwnerReferences = nil, nil
	s.pod.Status.Phase, s.pod.Status.Reason = "Failed", reason
	s.status.State.Terminated = &termination{ExitCode: 1, FinishedAt: ago(5)}
}

func newJob() *scene {
	s := newScene()
	s.become(kindJob)
	return s
}

// addRun gives the Job a CronJob, of which another Job has ended a minute ago.
func (s *scene) addRun(result string) {
	set(s.owner, `{'metadata': {'ownerReferences': [{'kind': 'CronJob', 'name': 'nightly', 'controller': true}]}}`)
	other := controller{object: s.owner.object}
	other.Metadata.Name = "other"
	other.Spec.Template.Spec.Containers = []container{{Image: "web@" + digestB}}
	other.Status.Conditions.put(result, "True", "", 60)
	s.controllers = append(s.controllers, other)
}

func TestJudge_Jobs(t *testing.T) {
	requireReports(t, newJob, []example{
		{"it retries", "b starting", "has not completed", func(s *scene) { s.pod.waits("CrashLoopBackOff") }},
		{"it can't pull", "b failing", "ErrImagePull", func(s *scene) { s.pod.waits("ErrImagePull") }},
		{"suspended", "", "", func(s *scene) { s.owner.Spec.Suspend = true }},
		{"complete", "b healthy", "", func(s *scene) { s.owner.Status.Conditions.put("Complete", "True", "", 5) }},
		{"complete long ago", "", "", func(s *scene) { s.owner.Status.Conditions.put("Complete", "True", "", hour) }},
		{"failed", "b failing", "BackoffLimit", func(s *scene) {
			s.owner.Status.Conditions.put("Failed", "True", "BackoffLimitExceeded", hour)
		}},
		{"failed long ago", "", "", func(s *scene) { s.owner.Status.Conditions.put("Failed", "True", "", 24*hour) }},
		{"a CronJob runs again", "b healthy", "", func(s *scene) { s.addRun("Complete") }},
		{"a CronJob has failed", "b failing", "Job shop/other", func(s *scene) { s.addRun("Failed") }},
		{"a CronJob has recovered", "b healthy", "", func(s *scene) {
			s.owner.Status.Conditions.put("Failed", "True", "", 120)
			s.addRun("Complete")
		}},
	})
}

// FuzzJudge: whatever the objects say, the site accepts the report.
func FuzzJudge(f *testing.F) {
	f.Add(`{"spec": {"containers": [{"image": "a.b/@sha256:1"}], "url": "oci://", "replicas": -1}}`)
	f.Add(`{"kind": "Job", "status": {"phase": "Failed", "inventory": {"entries": [{"id": "_"}]}}}`)
	f.Add(`{"status": {"containerStatuses": [{"name": "web", "imageID": "", "state": {"terminated": {}}}]}}`)
	f.Fuzz(func(t *testing.T, change string) {
		s := newFluxScene()
		for _, into := range []any{s.pod, s.owner, &s.sources[0], s.applier()} {
			if json.Unmarshal([]byte(change), into) != nil {
				return
			}
			report := s.memory.buildReport(&s.objects, now)
			for _, entry := range append(report.Images, report.Workloads...) {
				if _, err := running.ReadImage(entry); err != nil {
					t.Fatal(err)
				}
			}
		}
	})
}

func (s *scene) evict() *pod {
	p := s.addPod(2, digestB)
	p.Status.Phase, p.Status.Reason = "Failed", "Evicted"
	p.unready(5)
	return p
}
