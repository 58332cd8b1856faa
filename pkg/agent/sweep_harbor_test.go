package agent

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/sweep"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestSweepOfHarborAsksForWhatChanged: an unchanged Harbor costs a few requests, however many tags it has. The
// next sweep finds what changed without a webhook, and asks only for that.
func TestSweepOfHarborAsksForWhatChanged(t *testing.T) {
	t.Parallel()
	const images, tagsPer = 300, 100
	for name, c := range map[string]struct {
		knobs     harbortest.Knobs
		idle, one int // requests without a change, and after one
	}{
		"lists artifacts":            {harbortest.Knobs{ArtifactRight: true}, 3, images / 2},
		"may not list artifacts":     {harbortest.Knobs{}, 3, images * 3 / 4},
		"does not show what changed": {harbortest.Knobs{ArtifactRight: true, Version: "v2.14.0"}, images / 2, images * 3 / 4},
	} {
		subtestInWorld(t, name, func(t *testing.T) {
			s := sweepHarbor(t, images, tagsPer, c.knobs, "publish")
			bound := func(what string, most int) {
				t.Helper()
				if paths := s.sweep(t, false); len(paths) > most {
					t.Errorf("%s: %d requests, want at most %d: %s …", what, len(paths), most, paths[:most+1])
				}
			}
			s.sweep(t, true) // the records are new, so each one's referrers are asked for once more
			bound("nothing new", c.idle)

			pushed := putImage(s.Harbor, "team0/app0", "new", images)
			bound("a new tag", c.one)
			if got := s.published("team0/app0", "new"); got != pushed {
				t.Errorf("a new tag: the catalog has %q", got)
			}
			s.SetTag("team1/app1", "v7", s.Tag("team1/app1", "v3"))
			bound("a tag that moved to an older image", c.one)
			if got := s.published("team1/app1", "v7"); got != s.Tag("team1/app1", "v3") {
				t.Errorf("a tag that moved to an older image: the catalog has %q", got)
			}
			s.SetTag("team2/app2", "v9", "")
			bound("a deleted tag", c.one)
			if raw, _ := s.agent.desired.Record(refOf("team2/app2:v9")); !s.agent.desired.MayLack(s.agent.Config.Site, raw) {
				t.Error("a deleted tag is not noticed")
			}
			s.SetProject("later", harbortest.Project{})
			pushed = putImage(s.Harbor, "later/app", "v1", images+1)
			bound("a new project", c.one)
			if got := s.published("later/app", "v1"); got != pushed {
				t.Errorf("a new project: the catalog has %q", got)
			}

			signed := s.Tag("team0/app0", "v5")
			s.PutManifest("team0/app0", "", registry.MediaTypeOCIIndex, []byte(indexOf(fmt.Sprintf(
				`"manifests":[],"subject":{"mediaType":%q,"digest":%q,"size":1}`, registry.MediaTypeOCIIndex, signed))))
			referrers := func() int {
				rec, _ := s.agent.Node.Catalog().Get(catalog.Ref{Repository: "team0/app0", Tag: "v5"})
				return len(rec.GetReferrers())
			}
			for range sweep.ReferrersEvery {
				s.sweep(t, false)
			}
			if n := referrers(); n != 1 {
				t.Errorf("%d signatures were published", n)
			}
			s.sweep(t, false) // the record has changed, so the ref is checked once more
			for range sweep.ReferrersEvery {
				s.sweep(t, false)
			}
			bound("nothing new after all changes", c.idle+5) // the deleted tag is asked for again
		})
	}
}

// TestSweepOfHarborInShadowMode: unchanged Harbors cost a few requests also while fanout only watches them. A tag that
// goes missing is found, and "why" without a tag is about that one.
func TestSweepOfHarborInShadowMode(t *testing.T) { inWorld(t, testSweepOfHarborInShadowMode) }

func testSweepOfHarborInShadowMode(t *testing.T) {
	const images, tagsPer, idle = 200, 100, 10
	gates, harbors := map[string]*gate{}, map[string]*harbortest.Harbor{}
	for _, group := range []string{"hq", "hq/gd"} {
		h, g, _ := serveHarbor(t)
		h.Turn(func(k *harbortest.Knobs) { k.ArtifactRight = true })
		h.SetProject("team", harbortest.Project{})
		for i := range images {
			putImage(h, fmt.Sprintf("team/app%d", i/tagsPer), fmt.Sprintf("v%d", i%tagsPer), i)
		}
		gates[group], harbors[group] = g, h
	}
	const mode = "mode: shadow\nsweep: {interval: 1h}\n"
	sites := runTreeWith(t, gates, map[string]string{"hq": mode + "publish: {existing: publish}\n", "hq/gd": mode}, "hq", "hq/gd")
	hq, gd := sites["hq"], sites["hq/gd"]
	for _, group := range []string{"hq", "hq/gd"} {
		site := sites[group]
		<-site.Checks.FirstSweep()
		until(t, group+" has compared all images", func() bool {
			pending, revision := site.refs.AllPending()
			return hq.Node.Catalog().Len() == images && revision == hq.Node.Catalog().Position().GetRevision() && len(pending) == 0 && site.queue.Idle()
		})
		sweeper := site.sweeper
		sweeper.Spread, sweeper.Changes.RereadEvery = time.Microsecond, math.MaxUint32 // as in startSweeping
		s := &sweptHarbor{harbors[group], site.Agent}
		s.sweep(t, true)
		if paths := s.sweep(t, false); len(paths) > idle {
			t.Errorf("%s: %d requests without a change, want at most %d: %s …", group, len(paths), idle, paths[:idle+1])
		}
	}

	lost := harbors["hq/gd"].Tag("team/app0", "v7")
	harbors["hq/gd"].SetTag("team/app0", "v7", "")
	must(t, gd.sweeper.Sweep(t.Context(), false))
	gd.waitRefState("team/app0:v7", "accepted", "would deliver "+lost)
	for _, at := range []string{gd.Config.Site, "gd"} {
		eventually(t, "headquarters knows what is missing at "+at, func() error {
			req := &adminv1.WhyRequest{Ref: "team/app0", Site: at}
			if err := hq.overview.ResolveNames(req); err != nil || req.GetRef() != "team/app0:v7" || req.GetSite() != gd.Config.Site {
				return fmt.Errorf("it takes the question for %v, %w", req, err)
			}
			return nil
		})
	}
}

// TestSweepInShadowMode_Differences: fanout remembers what it would do about a tag, so that a difference does not cost a
// request in each sweep.
func TestSweepInShadowMode_Differences(t *testing.T) {
	t.Parallel()
	for name, version := range map[string]string{"Harbor shows what changed": "", "Harbor lists tags": "v2.14.0"} {
		subtestInWorld(t, name, func(t *testing.T) {
			const images, few = 200, 60
			gates, harbors := map[string]*gate{}, map[string]*harbortest.Harbor{}
			for _, group := range []string{"hq", "hq/gd"} {
				h, g, _ := serveHarbor(t)
				h.Turn(func(k *harbortest.Knobs) { k.ArtifactRight, k.Version = true, version })
				h.SetProject("team", harbortest.Project{})
				gates[group], harbors[group] = g, h
			}
			for i := range images {
				putImage(harbors["hq"], "team/app", fmt.Sprintf("v%d", i), i)
				if i%2 == 0 { // the others are missing there
					putImage(harbors["hq/gd"], "team/app", fmt.Sprintf("v%d", i), images+i)
				}
			}
			const mode = "mode: shadow\nsweep: {interval: 200ms}\n"
			gd := runTreeWith(t, gates, map[string]string{"hq": mode + "publish: {existing: publish}\n", "hq/gd": mode}, "hq", "hq/gd")["hq/gd"]
			until(t, "all differences are known", func() bool {
				pending, _ := gd.refs.AllPending()
				n := 0
				for _, p := range pending {
					if p.GetState() == "accepted" {
						n++
					}
				}
				return n == images
			})
			known := time.Now()
			eventually(t, "a sweep costs few requests", func() error {
				if s := gd.Checks.State(); s.Compared.Before(known) || s.Sweep.Requests > few {
					return fmt.Errorf("%d requests in a sweep that began %s", s.Sweep.Requests, s.Compared.Sub(known))
				}
				return nil
			})
			harbors["hq/gd"].SetTag("team/app", "v2", putImage(harbors["hq/gd"], "team/app", "v1", 1))
			eventually(t, "both tags are judged again", func() error {
				one, two := gd.refs.Pending(refOf("team/app:v1")), gd.refs.Pending(refOf("team/app:v2"))
				if one != nil || two.GetDigest() != harbors["hq"].Tag("team/app", "v1") {
					return fmt.Errorf("%v, %v", one, two)
				}
				return nil
			})
		})
	}
}

// BenchmarkSweepHarbor50000 counts the requests of a sweep over a Harbor with 50,000 unchanged images. They are
// from before the agent, since it would take long to publish them first. What is read once a day without a change
// is left out: two requests for each repository.
func BenchmarkSweepHarbor50000(b *testing.B) {
	const images, tagsPer = 50_000, 100
	s := sweepHarbor(b, images, tagsPer, harbortest.Knobs{ArtifactRight: true}, "ignore")
	s.sweep(b, false)
	requests, sweeps := 0, 0
	begin := time.Now()
	for b.Loop() {
		requests += len(s.sweep(b, false))
		sweeps++
	}
	b.ReportMetric(float64(requests)/float64(sweeps), "requests/sweep")
	b.ReportMetric(time.Since(begin).Seconds()/float64(sweeps), "s/sweep")
}
