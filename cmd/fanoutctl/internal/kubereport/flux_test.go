package kubereport

import "testing"

// newFluxScene adds a Kustomization that has applied digest2 a minute ago, and with it the Deployment and itself.
func newFluxScene() *scene {
	s := newScene()
	set(&s.sources, `[{'kind': 'OCIRepository', 'metadata': {'namespace': 'shop', 'name': 'src'},
		'spec': {'url': 'oci://sz.example.com:30500/manifests'}, 'status': {'artifact': {'revision': 'live@%s'}}}]`, digest2)
	set(&s.appliers, `[{'kind': 'Kustomization', 'metadata': {'namespace': 'shop', 'name': 'all', 'generation': 1,
		'labels': {'kustomize.toolkit.fluxcd.io/namespace': 'shop', 'kustomize.toolkit.fluxcd.io/name': 'all'}},
		'spec': {'sourceRef': {'kind': 'OCIRepository', 'name': 'src'}},
		'status': {'observedGeneration': 1, 'lastAppliedRevision': 'live@%s', 'lastAttemptedRevision': 'live@%[1]s',
			'inventory': {'entries': [{'id': 'shop_web_apps_Deployment'}, {'id': 'other_web__Service'}]},
			'history': [{'firstReconciled': '2027-01-01T11:59:00Z', 'lastReconciledStatus': 'ReconciliationSucceeded',
				'metadata': {'revision': 'live@%[1]s'}}]}}]`, digest2)
	s.owner.Metadata.Labels = s.applier().Metadata.Labels
	s.ready("True", "ReconciliationSucceeded", 60)
	return s
}

func (s *scene) applier() *applier { return &s.appliers[len(s.appliers)-1] }

func (s *scene) ready(status, reason string, age int) {
	s.applier().Status.Conditions.put("Ready", status, reason, age)
}

// attempts makes digest1 the last revision that has succeeded.
func (s *scene) attempts(status, reason string) {
	set(s.applier(), `{'status': {'lastAppliedRevision': %q, 'history': [{'metadata': {'revision': %[1]q}}]}}`, digest1)
	s.ready(status, reason, 20)
}

// addChart lets the Kustomization apply a HelmRelease, which installs the Deployment from the chart digest1.
func (s *scene) addChart() {
	chart, release := s.sources[0], applier{object: s.applier().object}
	set(&chart, `{'metadata': {'name': 'chart'}, 'status': {'artifact': {'revision': '1.0.0@%s'}}}`, digest1)
	set(&release, `{'kind': 'HelmRelease', 'spec': {'chartRef': {'kind': 'OCIRepository', 'name': 'chart'}},
		'status': {'observedGeneration': 1, 'lastAttemptedRevision': '1.0.0+111111111111', 'lastAttemptedRevisionDigest': %q,
			'history': [{'ociDigest': %[1]q}]}}`, digest1)
	s.sources, s.appliers = append(s.sources, chart), append(s.appliers, release)
	s.owner.Metadata.Labels = map[string]string{"helm.toolkit.fluxcd.io/namespace": "shop", "helm.toolkit.fluxcd.io/name": "all"}
	s.ready("True", "UpgradeSucceeded", 50)
}

func TestFlux_Status(t *testing.T) {
	requireReports(t, newFluxScene, []example{
		{"applied", "2 healthy, b healthy 1/1", "", func(s *scene) {}},
		{"from Git", "b healthy 1/1", "", func(s *scene) { s.applier().Spec.SourceRef.Kind = "GitRepository" }},
		{"only fetched", "1 starting, 2 starting, b healthy 1/1", "not applied yet", func(s *scene) {
			s.sources[0].Status.Artifact.Revision = digest1
		}},
		{"suspended", "1 starting, 2 starting, b healthy 1/1", "suspended", func(s *scene) {
			s.sources[0].Status.Artifact.Revision = digest1
			s.applier().Spec.Suspend = true
		}},
		{"a new generation", "2 starting, b healthy 1/1", "not applied yet", func(s *scene) { s.applier().Metadata.Generation++ }},
		{"rolled back, but busy with the bad revision", "1 starting, 2 starting, b healthy 1/1", "not applied yet", func(s *scene) {
			s.applier().Status.LastAttemptedRevision = digest1
			s.ready("False", "HealthCheckFailed", 1)
		}},
		{"invalid manifests", "1 starting, 2 failing, b healthy 1/1", "BuildFailed", func(s *scene) {
			s.attempts("False", "BuildFailed")
		}},
		{"a dependency", "1 starting, 2 starting, b healthy 1/1", "Dependency", func(s *scene) {
			s.attempts("False", "DependencyNotReady")
		}},
		{"an error at a later interval", "2 starting, b healthy 1/1", "Failed", func(s *scene) {
			s.ready("False", "ReconciliationFailed", 1)
		}},
		{"a later interval", "2 healthy, b healthy 1/1", "", func(s *scene) { s.ready("Unknown", "Progressing", 1) }},
		{"a later interval hangs", "2 starting, b healthy 1/1", "Progressing", func(s *scene) { s.ready("Unknown", "Progressing", 30) }},
		{"a retry", "2 starting, b healthy 1/1", "Progressing", func(s *scene) {
			s.ready("Unknown", "Progressing", 1)
			s.applier().Status.History[0].LastReconciledStatus = "HealthCheckFailed"
		}},
	})
}

func TestFlux_Workloads(t *testing.T) {
	requireReports(t, newFluxScene, []example{
		{"an update", "2 starting, b starting 1/1", "old pods", func(s *scene) { s.addPod(1, digestB).waits("CrashLoopBackOff") }},
		{"a late crash", "2 failing, b failing 0/1", "has crashed", func(s *scene) { s.crashed(5) }},
		{"a stranger's crash", "2 healthy, b failing 0/1", "", func(s *scene) {
			s.crashed(5)
			s.owner.Metadata.Labels, s.applier().Status.Inventory.Entries = nil, nil
		}},
		{"a custom workload crashes", "2 failing, b failing 0/1", "has crashed", func(s *scene) {
			s.become("Rollout")
			s.controllers, s.applier().Status.Inventory.Entries[0].ID = nil, "shop_web_argoproj.io_Rollout"
			s.crashed(5)
		}},
		{"a crash before the fix", "2 starting, b failing 0/1", "before these manifests", func(s *scene) { s.crashed(90) }},
		{"a fix that has not helped", "2 failing, b failing 0/1", "ErrImagePull", func(s *scene) {
			s.pod.waits("ErrImagePull")
			s.applier().Status.History[0].FirstReconciled = ago(360)
		}},
		{"a crash while the fix is applied", "1 starting, 2 starting, b failing 0/1", "Progressing", func(s *scene) {
			s.crashed(5)
			s.attempts("Unknown", "Progressing")
			s.applier().Status.Conditions.put("Healthy", "Unknown", "Progressing", 50)
		}},
		{"a crash during the health checks", "1 starting, 2 failing, b failing 0/1", "has crashed", func(s *scene) {
			s.crashed(5)
			s.attempts("Unknown", "Progressing")
			s.applier().Status.Conditions.put("Healthy", "Unknown", "Progressing", 19)
		}},
		{"another namespace", "2 starting", "does not see Deployment shop/web", func(s *scene) { s.controllers, s.pods = nil, nil }},
		{"another namespace that Flux checks", "2 healthy", "", func(s *scene) {
			s.controllers, s.pods = nil, nil
			s.applier().Spec.Wait = true
		}},
		{"a chart", "1 healthy, 2 healthy, b healthy 1/1", "", func(s *scene) { s.addChart() }},
		{"a chart gets new values", "1 starting, 2 starting, b healthy 1/1", "HelmRelease shop/all", func(s *scene) {
			s.addChart()
			s.applier().Metadata.Generation++
		}},
		{"a chart's pod crashes", "1 failing, 2 failing, b failing 0/1", "has crashed", func(s *scene) {
			s.addChart()
			s.crashed(5)
		}},
		{"Helm has rolled back", "1 failing, 2 failing, b healthy 1/1", "RollbackSucceeded", func(s *scene) {
			s.addChart()
			s.ready("False", "RollbackSucceeded", 1)
		}},
	})
}
