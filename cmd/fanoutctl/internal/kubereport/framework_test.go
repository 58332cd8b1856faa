package kubereport

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/rules/running"
)

var (
	now = time.Date(2027, 1, 1, 12, 0, 0, 0, time.UTC)
	// The tests name a digest by its first digit.
	digestA, digestB = "sha256:" + strings.Repeat("a", 64), "sha256:" + strings.Repeat("b", 64)
	digest1, digest2 = "sha256:" + strings.Repeat("1", 64), "sha256:" + strings.Repeat("2", 64)
)

const hour = 3600

func ago(seconds int) time.Time { return now.Add(-time.Duration(seconds) * time.Second) }

// set changes an object with JSON, in which ' stands for ".
func set(into any, format string, args ...any) {
	if err := json.Unmarshal(fmt.Appendf(nil, strings.ReplaceAll(format, "'", `"`), args...), into); err != nil {
		panic(err)
	}
}

// put adds a condition that hides an earlier one of its type.
func (all *conditions) put(name, status, reason string, age int) {
	c := condition{Type: name, Status: status, Reason: reason, LastTransitionTime: ago(age), ObservedGeneration: 1}
	*all = append(conditions{c}, *all...)
}

// scene begins as a Deployment in its revision 2, with one pod that has run digestB for an hour.
type scene struct {
	objects
	owner  *controller
	pod    *pod
	status *containerStatus
	memory *tracker
}

func newScene() *scene {
	s := &scene{objects: objects{controllers: make([]controller, 1, 4), replicaSets: make([]object, 2), pods: make([]pod, 0, 4)}}
	s.memory = newTracker(DefaultGrace)
	s.owner = &s.controllers[0]
	set(s.owner, `{'kind': 'Deployment', 'metadata': {'namespace': 'shop', 'name': 'web', 'generation': 2,
		'annotations': {'deployment.kubernetes.io/revision': '2', 'deprecated.daemonset.template.generation': '2'}},
		'spec': {'replicas': 1, 'template': {'spec': {'containers': [{'name': 'web', 'image': 'web:live'}]}}},
		'status': {'observedGeneration': 2, 'updateRevision': 'web-2', 'desiredNumberScheduled': 1}}`)
	for i := range s.replicaSets {
		set(&s.replicaSets[i], `{'kind': 'ReplicaSet', 'metadata': {'namespace': 'shop', 'name': 'web-%d',
			'annotations': {'deployment.kubernetes.io/revision': '%[1]d'},
			'ownerReferences': [{'kind': 'Deployment', 'name': 'web', 'controller': true}]}}`, i+1)
	}
	s.pod = s.addPod(2, digestB)
	s.status = &s.pod.Status.ContainerStatuses[0]
	return s
}

func (s *scene) addPod(revision int, digest string) *pod {
	s.pods = append(s.pods, pod{})
	p := &s.pods[len(s.pods)-1]
	set(p, `{'kind': 'Pod', 'metadata': {'namespace': 'shop', 'name': 'p',
		'labels': {'controller-revision-hash': 'web-%d', 'pod-template-generation': '%[1]d'},
		'ownerReferences': [{'kind': 'ReplicaSet', 'name': 'web-%[1]d', 'controller': true}]},
		'spec': {'containers': [{'name': 'web', 'image': 'web:live'}]},
		'status': {'phase': 'Running', 'startTime': '2027-01-01T11:00:00Z', 'containerStatuses': [{'name': 'web', 'ready': true,
			'imageID': 'other.example.com/name@%s', 'state': {'running': {'startedAt': '2027-01-01T11:00:00Z'}}}]}}`, revision, digest)
	p.Status.Conditions.put("Ready", "True", "", hour)
	return p
}

// become gives all pods an owner of another kind.
func (s *scene) become(kind string) {
	s.owner.Kind = kind
	for i := range s.pods {
		set(&s.pods[i].Metadata.OwnerReferences[0], `{'kind': %q, 'name': 'web'}`, kind)
	}
}

func (p *pod) unready(age int) {
	p.Status.ContainerStatuses[0].Ready = false
	p.Status.Conditions.put("Ready", "False", "", age)
	p.Status.Conditions.put("ContainersReady", "False", "", age)
}

func (p *pod) waits(reason string) {
	p.unready(1)
	set(&p.Status.ContainerStatuses[0], `{'state': {'running': null, 'waiting': {'reason': %q}}}`, reason)
}

// restarted lets the container run again after a run that has lasted for some seconds.
func (s *scene) restarted(lasted, age int) {
	s.status.LastState.Terminated = &termination{ExitCode: 1, Reason: "Error", StartedAt: ago(age + lasted), FinishedAt: ago(age)}
	s.status.State.Running.StartedAt = ago(age)
}

// wasSeen lets the reporter see the scene as it is, some seconds ago.
func (s *scene) wasSeen(age int) { s.memory.buildReport(&s.objects, ago(age)) }

// crashed lets the container wait in a loop of crashes that has lasted for long, and of which the last was some seconds ago.
func (s *scene) crashed(age int) {
	s.restarted(1, age+100)
	s.wasSeen(age + 100)
	s.restarted(1, age)
	s.pod.waits("CrashLoopBackOff")
}

// example is a change of a scene, with the report that it causes and a part of a reason.
type example struct {
	name, want, reason string
	change             func(*scene)
}

func requireReports(t *testing.T, begin func() *scene, examples []example) {
	t.Helper()
	for _, e := range examples {
		t.Run(e.name, func(t *testing.T) {
			s := begin()
			e.change(s)
			var states, reasons []string
			for _, entry := range s.memory.buildReport(&s.objects, now).Images {
				if _, err := running.ReadImage(entry); err != nil {
					t.Error(err)
				}
				name := entry.Name
				if entry.Digest != "" {
					name = entry.Digest[len("sha256:"):][:1]
				}
				states = append(states, strings.TrimSuffix(fmt.Sprintf("%s %s %d/%d", name, entry.State, entry.Ready, entry.Total), " 0/0"))
				reasons = append(reasons, entry.Reason)
			}
			if got := strings.Join(states, ", "); got != e.want || !strings.Contains(strings.Join(reasons, "\n"), e.reason) {
				t.Errorf("got %q with the reasons %q, want %q with %q", got, reasons, e.want, e.reason)
			}
		})
	}
}
