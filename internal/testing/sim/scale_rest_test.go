package sim

import (
	"fmt"
	"math/rand/v2"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/registry"
)

const scaleWorkloads = 200

const restPlan = `apiVersion: fanout/v1
kind: Plan
metadata: {name: waves}
spec:
  waves:
  - {name: cities, groups: ["hq/**/p*c*"], await: healthy}
  - {name: others, groups: ["**"]}
`

// rest measures the links while only the clusters of the cities are busy: before any rollout, after one that has succeeded,
// and while a release that was rolled back still runs everywhere.
func (x *largeTree) rest() {
	img := x.smallImage(stagedProject+"web", 1, scaleLayer)
	source, live := x.ref(img.repo+":v1"), x.ref(img.repo+":live")
	for i, city := range x.cities {
		x.background.Go(func() {
			x.sleep(time.Duration(i) * time.Minute / time.Duration(len(x.cities)))
			x.reportWorkloads(city, live, img)
		})
	}
	idle := func(what string, length time.Duration) {
		x.sleep(130 * time.Second) // until unused connections are closed
		x.measure(what, func() { x.checkIdleLinks(length) })
	}
	idle("at rest with reporters", 2*time.Minute)

	x.publish(rand.New(rand.NewPCG(1, 1)), source, img)
	release := x.newRollout(rand.New(rand.NewPCG(1, 1)), nil).add(img, source, live.tag)
	release.promote(&adminv1.StartRolloutRequest{Plan: []byte(restPlan)})
	release.follow(0)
	idle("at rest after a rollout", 2*time.Minute)

	release.rollBack()
	idle("at rest while a rolled-back release runs", *scaleRest)
	running := 0
	for _, g := range release.stored().GetGroups() {
		if g.GetRunning() != nil {
			running++
		}
	}
	x.must(unless(running == len(x.cities), "headquarters knows of %d cities that still run the release", running))
}

// reportWorkloads reports a city's cluster each minute. One workload in ten flaps, and one gets a new digest each time.
// Another deploys a release, never gives it up, and flaps after its rollback.
func (x *largeTree) reportWorkloads(city *group, live *ref, release *image) {
	images := make([]*adminv1.ReportedImage, scaleWorkloads)
	for i := range images {
		name := fmt.Sprint("app/service", i)
		images[i] = &adminv1.ReportedImage{Name: name, Digest: registry.DigestOf([]byte(name)), State: "healthy", Ready: 2, Total: 2}
	}
	for n := 0; ; n++ {
		for i := 0; i < len(images); i += 10 {
			images[i].State = []string{"healthy", "failing", "starting"}[(n+i)%3]
		}
		images[1].Digest = registry.DigestOf(fmt.Append(nil, n))
		if city.sites[0].shows(live) != "" {
			images[0] = release.reported("healthy")
		}
		_, err := ask(city, (*process).ReportCluster, &adminv1.ReportClusterRequest{Cluster: "shop", Images: images})
		x.must(err)
		x.sleep(time.Minute)
	}
}
