package kubereport

import "testing"

func TestReport_ImageVolumes(t *testing.T) {
	mount := func(p *pod, reference string) {
		set(&p.Spec, `{'volumes': [{'name': 'cache'}, {'name': 'model', 'image': {'reference': %q}}]}`, reference)
	}

	requireReports(t, newScene, []example{
		{"by digest", "2 healthy 1/1, b healthy 1/1", "", func(s *scene) { mount(s.pod, "model:2@"+digest2) }},
		{"by a tag", "model:2 starting 1/1, b healthy 1/1", "by its digest", func(s *scene) { mount(s.pod, "model:2") }},
		{"by a tag whose digest the kubelet reports", "2 healthy 1/1, b healthy 1/1", "", func(s *scene) {
			mount(s.pod, "model:2")
			set(s.status, `{'volumeMounts': [{'name': 'model', 'volumeStatus': {'image': {'imageRef': 'model@%s'}}}]}`, digest2)
		}},
		{"beside a crash", "2 starting 0/1, b failing 0/1", "", func(s *scene) {
			mount(s.pod, "model@"+digest2)
			s.crashed(1)
		}},
		{"in an old pod", "1 starting, 2 starting 1/1, b starting 1/1", "outdated", func(s *scene) {
			mount(s.pod, "model@"+digest2)
			mount(s.addPod(1, digestB), "model@"+digest1)
		}},
	})
}
