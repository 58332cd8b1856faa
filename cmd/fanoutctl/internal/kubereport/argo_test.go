package kubereport

import (
	"slices"
	"testing"

	"github.com/fanout-io/fanout/internal/rules/running"
)

// newArgoScene adds an Application that has synced digest2 an hour ago, and digest1 before that.
func newArgoScene() *scene {
	s := newScene()
	s.applications = make([]application, 1)
	set(&s.applications[0], `{'kind': 'Application', 'metadata': {'namespace': 'argocd', 'name': 'shop'},
		'spec': {'destination': {'server': 'https://kubernetes.default.svc'}},
		'status': {
			'health': {'status': 'Healthy'},
			'sync': {'status': 'Synced', 'revision': '%[2]s', 'comparedTo': {'source': {'repoURL': 'oci://sz:5000/shop'}}},
			'operationState': {'phase': 'Succeeded', 'syncResult': {'revision': '%[2]s'}},
			'history': [{'revision': '%[1]s'}, {'revision': '%[2]s', 'deployedAt': '2027-01-01T11:00:00Z'}],
			'resources': [{'kind': 'Service', 'namespace': 'shop', 'name': 'web'},
				{'group': 'apps', 'kind': 'Deployment', 'namespace': 'shop', 'name': 'web'}]}}`, digest1, digest2)
	return s
}

func TestReport_Argo(t *testing.T) {
	// attempt makes digest2 a revision that was never synced successfully.
	attempt := func(s *scene, status, phase, revision string) {
		app := &s.applications[0]
		app.Status.History = app.Status.History[:1]
		set(app, `{'status': {'sync': {'status': %q}, 'operationState': {'phase': %q, 'message': 'hook failed',
			'syncResult': {'revision': %q}}}}`, status, phase, revision)
	}
	const pods = ", b healthy 1/1"

	requireReports(t, newArgoScene, []example{
		{"synced", "2 healthy" + pods, "", func(*scene) {}},
		{"not synced yet", "1 starting, 2 starting" + pods, "not synced yet", func(s *scene) {
			attempt(s, "OutOfSync", "Succeeded", digest1)
		}},
		{"a hook runs after the manifests were applied", "1 starting, 2 starting" + pods, "is syncing", func(s *scene) {
			attempt(s, "Synced", "Running", digest2)
		}},
		{"a failed sync", "1 starting, 2 failing" + pods, "hook failed", func(s *scene) {
			attempt(s, "OutOfSync", "Failed", digest2)
		}},
		{"a sync that is retried", "1 starting, 2 starting" + pods, "being retried: hook failed", func(s *scene) {
			attempt(s, "OutOfSync", "Running", digest2)
			set(&s.applications[0], `{'status': {'operationState': {'retryCount': 1}}}`)
		}},
		{"a failed sync of the revision before", "1 starting, 2 starting" + pods, "not synced yet", func(s *scene) {
			attempt(s, "OutOfSync", "Failed", digest1)
		}},
		{"a revision with the same manifests", "1 starting, 2 healthy" + pods, "", func(s *scene) {
			attempt(s, "Synced", "Succeeded", digest1)
		}},
		{"a failed repair of drift", "2 healthy" + pods, "", func(s *scene) {
			set(&s.applications[0], `{'status': {'sync': {'status': 'OutOfSync'}, 'operationState': {'phase': 'Failed'}}}`)
		}},
		{"a rollback while the sync of another revision is retried", "1 starting, 2 starting" + pods, "not synced yet", func(s *scene) {
			set(&s.applications[0], `{'status': {'sync': {'status': 'OutOfSync'},
				'operationState': {'phase': 'Running', 'syncResult': {'revision': %q}}}}`, digest1)
		}},
		{"a rollback after a sync that has changed nothing", "1 starting, 2 healthy" + pods, "", func(s *scene) {
			set(&s.applications[0], `{'status': {'operationState': {'phase': 'Failed', 'syncResult': {'revision': %q}}}}`, digest1)
		}},
		{"its health lags behind a crash", "2 failing, b failing 0/1", "", func(s *scene) { s.crashed(1) }},
		{"its health lags behind an update", "2 starting, a starting, b starting 1/1", "old pods", func(s *scene) {
			s.addPod(1, digestA)
		}},
		{"a workload in another namespace", "2 starting" + pods, "does not see", func(s *scene) {
			s.applications[0].Status.Resources[1].Namespace = "pay"
		}},
		{"another cluster", "b healthy 1/1", "", func(s *scene) {
			s.applications[0].Spec.Destination.Server = "https://east.example.com"
		}},
		{"several sources", "2 healthy" + pods, "", func(s *scene) {
			s.applications[0].Status.History = nil
			set(&s.applications[0], `{'status': {'operationState': {'syncResult': {'revisions': ['3f9a41c', '%[1]s']}},
				'sync': {'revision': '', 'revisions': ['3f9a41c', '%[1]s'],
				'comparedTo': {'sources': [{'repoURL': 'https://git.example.com/values'}, {'repoURL': 'oci://sz:5000/shop'}]}}}}`, digest2)
		}},
	})
}

// A wave does not wait for a group in which the replaced manifests are only present.
func TestReport_ArgoCannotReadManifests(t *testing.T) {
	s := newArgoScene()
	set(&s.applications[0], `{'status': {'sync': {'status': 'Unknown', 'revision': 'live'}, 'conditions': [{
		'type': 'ComparisonError',
		'message': 'Failed to load target state: rpc error: code = Unknown desc = Failed to unmarshal web.yaml'}]}}`)

	observations := evaluateApplications(s.applications, nil, now)
	i := slices.IndexFunc(observations, func(obs observation) bool { return obs.role == running.Service })
	if i < 0 {
		t.Fatalf("the Application runs nothing: %+v", observations)
	}

	const reason = "Application argocd/shop: can't read the manifests: Failed to unmarshal web.yaml"
	if got := observations[i]; got.digest != digest2 || got.state != running.Starting || got.reason != reason {
		t.Errorf("got %+v, want the deployed digest, starting with the reason %q", got, reason)
	}
}
