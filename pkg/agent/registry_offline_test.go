package agent

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/rules/waitgoal"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// registryOutage is a way in which a registry can store nothing while its agent runs.
type registryOutage struct {
	name  string
	cause string // as the output has it
	begin func(*site) (end func())
}

var registryOutages = []registryOutage{
	{"stopped", "does not answer", func(s *site) func() { return masterOutages["registry"](s) }},
	{"read-only", "read-only mode", func(s *site) func() { return masterOutages["read-only"](s) }},
	{"full", "is full", func(s *site) func() { return s.faulty.FillDisk() }},
	{"proxy without a registry", "gets no answer", answersAll(http.StatusBadGateway)},
	{"overloaded", "overloaded", answersAll(http.StatusServiceUnavailable)},
	{"rate limit", "limits the rate", answersAll(http.StatusTooManyRequests)},
	{"storage fails", "internal error", func(s *site) func() {
		changes := func(r *http.Request) bool { return r.Method != http.MethodGet && r.Method != http.MethodHead }
		return s.faulty.AddFault(harbortest.Fault{Match: changes, Status: http.StatusInternalServerError})
	}},
}

func answersAll(status int) func(*site) func() {
	return func(s *site) func() { return s.faulty.AddFault(harbortest.Fault{Status: status}) }
}

const (
	strictCanary    = "{name: canary, groups: [hq/hn], onFailure: rollback}"
	strictRemainder = "{name: all, groups: ['**'], onFailure: rollback}"
)

// harborProvince is a tree in which one of two provinces has a Harbor, and a city. All sites have the content of prod/web:2.
type harborProvince struct {
	hq, gd, sz, hn *site
	old, release   string // digests
}

func startHarborProvince(t *testing.T, more ...spec) harborProvince {
	sites := start(t, append(more,
		spec{name: "hq-a", group: "hq"},
		spec{name: "gd-a", group: "hq/gd", fake: true, harbor: true},
		spec{name: "sz-a", group: "hq/gd/sz"},
		spec{name: "hn-a", group: "hq/hn"},
	)...)
	p := harborProvince{hq: sites["hq-a"], gd: sites["gd-a"], sz: sites["sz-a"], hn: sites["hn-a"]}
	p.old = p.hq.push(liveRef, image(1<<10, 1))
	p.release = p.hq.push("prod/web:2", image(1<<10, 2))
	p.hq.waitDeliveredEverywhere(liveRef, p.old)
	p.hq.waitDeliveredEverywhere("prod/web:2", p.release)
	return p
}

func forEachRegistryOutage(t *testing.T, test func(*testing.T, harborProvince, registryOutage)) {
	t.Parallel()
	for _, outage := range registryOutages {
		subtestInWorld(t, outage.name, func(t *testing.T) { test(t, startHarborProvince(t), outage) })
	}
}

// requireSkipped publishes a new image without the offline sites, and wants exactly some of them left out for a cause.
func (s *site) requireSkipped(ref, cause string, sites ...string) {
	s.t.Helper()
	s.push(ref, image(1<<10, 1))
	goal := &adminv1.WaitGoal{SkipOffline: true, MinSites: 2}
	all, err := s.publish(&adminv1.PublishRequest{Ref: ref, Wait: true, Goal: goal})
	must(s.t, err)

	result := waitgoal.Evaluate(goal, all[len(all)-1].GetWhere())
	var skipped []string
	for _, site := range result.Offline {
		skipped = append(skipped, site.GetSite())
		must(s.t, checkContains(site.GetOutage(), cause))
	}
	if !result.IsMet() || fmt.Sprint(skipped) != fmt.Sprint(sites) {
		s.t.Fatalf("want a success without %v: %+v", sites, result)
	}
}

func TestRegistryOffline_Publish(t *testing.T) {
	forEachRegistryOutage(t, func(t *testing.T, p harborProvince, outage registryOutage) {
		end := outage.begin(p.gd)
		p.hq.requireSkipped("prod/web:3", outage.cause, "gd-a")

		end()
		p.hq.waitSiteState("gd-a", "synced")
		time.Sleep(10 * time.Second)
		p.hq.requireSkipped("prod/web:4", "")
	})
}

// TestRegistryOffline_Wave: the wave skips the province, which follows later. A rollback in the next outage names it.
func TestRegistryOffline_Wave(t *testing.T) {
	forEachRegistryOutage(t, func(t *testing.T, p harborProvince, outage registryOutage) {
		end := outage.begin(p.gd)
		rollout := p.hq.promote("prod/web:2", "live", strictCanary, strictRemainder)
		rollout.waitEnded(catalog.RolloutSucceeded)
		rollout.waitGroupPhase("hq/gd", catalog.GroupOffline, "gd-a", outage.cause)
		p.sz.waitServes(liveRef, p.release)

		end()
		p.gd.waitServes(liveRef, p.release)
		rollout.waitGroupPhase("hq/gd", catalog.GroupSucceeded)

		end = outage.begin(p.gd)
		rollout.steer("rollback")
		rollout.waitEnded(catalog.RolloutRolledBack)
		rollout.waitGroupPhase("hq/gd", catalog.GroupOffline, "gd-a", outage.cause)
		rollout.waitDecisions("hq/gd")

		end()
		p.gd.waitServes(liveRef, p.old)
	})
}

// TestRegistryOffline_Canary: a canary that can store nothing has tested nothing. Its failures do not count when it is back.
func TestRegistryOffline_Canary(t *testing.T) {
	forEachRegistryOutage(t, func(t *testing.T, p harborProvince, outage registryOutage) {
		end := outage.begin(p.gd)
		rollout := p.hq.promote("prod/web:2", "live", "{name: canary, groups: [hq/gd], onFailure: rollback}", strictRemainder)
		rollout.waitDecisions("no group has tested the release", "hq/gd is offline")
		time.Sleep(2 * time.Minute)
		rollout.waitGroupReason("gd-a", outage.cause)
		p.hn.waitServes(liveRef, p.old)

		end()
		within(t, 10*time.Minute, "the rollout succeeds", func() error {
			return checkContains(rollout.document().Phase, catalog.RolloutSucceeded)
		})
		p.gd.waitServes(liveRef, p.release)
	})
}

// TestRegistryOffline_OfEachLength: a wave that waits for offline groups survives an outage, whenever that ends.
func TestRegistryOffline_OfEachLength(t *testing.T) {
	forEachRegistryOutage(t, func(t *testing.T, p harborProvince, outage registryOutage) {
		for _, seconds := range []int{3, 9, 25} {
			end := outage.begin(p.gd)
			wave := "{name: all, groups: ['**'], onFailure: rollback, onOffline: wait}"
			rollout := p.hq.promote("prod/web:2", fmt.Sprint("after", seconds), wave)
			time.Sleep(time.Duration(seconds) * time.Second)
			end()
			rollout.waitEnded(catalog.RolloutSucceeded)
		}
	})
}

// TestRegistryOffline_RefusedImage: a registry that refuses only this image fails the wave, and the rollout keeps the cause.
func TestRegistryOffline_RefusedImage(t *testing.T) {
	t.Parallel()
	for cause, refuse := range map[string]func(*site){
		"immutable": func(s *site) { s.faulty.SetProject("prod", harbortest.Project{Immutable: []string{liveRef}}) },
		"Internal Server Error": func(s *site) {
			s.faulty.AddFault(harbortest.Fault{Match: harbortest.On(http.MethodPut, "/manifests/live"), Status: http.StatusInternalServerError})
		},
	} {
		subtestInWorld(t, cause, func(t *testing.T) {
			p := startHarborProvince(t)
			refuse(p.gd)
			rollout := p.hq.promote("prod/web:2", "live", strictCanary, strictRemainder)
			rollout.waitEnded(catalog.RolloutRolledBack)
			must(t, checkContains(rollout.document().Reason, "hq/gd", cause))
		})
	}
}

func hasLargeBody(r *http.Request) bool { return r.ContentLength > 500<<10 }

// TestRegistryOffline_OneLayerTimesOut: a registry that stores other images is online, and fails the wave of the one that it can't.
func TestRegistryOffline_OneLayerTimesOut(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		p := startHarborProvince(t)
		p.gd.faulty.AddFault(harbortest.Fault{Match: hasLargeBody, Status: http.StatusGatewayTimeout})
		p.hq.push("prod/web:large", image(1<<20, 1))
		rollout := p.hq.promote("prod/web:large", "live", strictCanary, strictRemainder)
		within(t, time.Hour, "the rollout fails", func() error {
			return checkContains(rollout.document().Phase, catalog.RolloutRolledBack)
		})
		p.hq.requireSkipped("prod/web:3", "")
	})
}

// TestRegistryOffline_NearlyFull: a registry without room for a large image is offline only until it has stored a smaller one.
func TestRegistryOffline_NearlyFull(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		p := startHarborProvince(t)
		p.gd.faulty.AddFault(harbortest.Fault{
			Match:   hasLargeBody,
			Status:  http.StatusInternalServerError,
			Code:    "UNKNOWN",
			Message: "write /storage/x: no space left on device",
		})
		p.hq.push("prod/web:large", image(1<<20, 1))
		p.hq.promote("prod/web:large", "live", strictCanary, strictRemainder).waitEnded(catalog.RolloutSucceeded)

		p.hq.push("prod/api:1", image(1<<10, 1))
		p.hq.promote("prod/api:1", "live", "{name: canary, groups: [hq/gd]}", strictRemainder).waitEnded(catalog.RolloutSucceeded)
		time.Sleep(10 * time.Minute)
		p.hq.requireSkipped("prod/api:2", "")
	})
}

// TestRegistryOffline_Source: a site that needs layers from a registry that is down waits for it, and fails no wave.
func TestRegistryOffline_Source(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true}, spec{name: "gd-a", group: "hq/gd"})
		hq, gd := sites["hq-a"], sites["gd-a"]
		hq.faulty.SetProject("prod", harbortest.Project{})
		hq.push(liveRef, image(1<<10, 1))
		hq.publishAndWait(liveRef, nil)

		gd.stop()
		release := hq.push("prod/web:2", image(1<<10, 2))
		time.Sleep(time.Hour) // the spool has a fresh push for a while
		rollout := hq.promote("prod/web:2@"+release, "live", "{name: all, groups: ['**'], onFailure: rollback, onOffline: wait}")
		time.Sleep(3 * time.Second)
		hq.faulty.Stop()
		gd.start()
		time.Sleep(20 * time.Minute)
		rollout.waitGroupReason("waits for the registry of hq-a: the registry does not answer")

		hq.faulty.Start()
		rollout.waitEnded(catalog.RolloutSucceeded)
		gd.waitServes(liveRef, release)
	})
}

// TestRegistryOffline_ProxyDeniesAll: the monitor notices such an outage before the wave fails, whenever it has last checked.
func TestRegistryOffline_ProxyDeniesAll(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		p := startHarborProvince(t)
		for i := range 20 {
			time.Sleep(30 * time.Second)
			end := answersAll(http.StatusNotFound)(p.gd)
			ref := fmt.Sprint("prod/web:new", i)
			p.hq.push(ref, image(1<<10, 1))
			p.hq.promote(ref, "live", strictRemainder).waitEnded(catalog.RolloutSucceeded)
			end()
		}
	})
}

// TestRegistryOffline_PodsCannotPull: pods that can't pull during an outage of their registry, or soon after it, fail no wave.
func TestRegistryOffline_PodsCannotPull(t *testing.T) {
	t.Parallel()
	for _, want := range []string{catalog.RolloutSucceeded, catalog.RolloutRolledBack} {
		subtestInWorld(t, want, func(t *testing.T) {
			p := startHarborProvince(t)
			cluster := p.gd.playCluster("east", p.old)
			rollout := p.hq.promote("prod/web:2", "live", "{name: canary, groups: [hq/gd], await: healthy, onFailure: rollback}", lastWave)
			p.gd.waitServes(liveRef, p.release)

			p.gd.faulty.Stop()
			time.Sleep(time.Minute)
			cluster.has(&adminv1.ReportedImage{Name: liveRef, Digest: p.release, State: "failing", CannotPull: true})
			time.Sleep(time.Minute)
			p.gd.faulty.Start()
			time.Sleep(5 * time.Minute)
			rollout.waitGroupPhase("hq/gd", catalog.GroupRunning)

			// The kubelet has tried again by now.
			if want == catalog.RolloutSucceeded {
				cluster.runs(p.release, "healthy")
			}
			time.Sleep(2 * time.Minute)
			rollout.waitEnded(want)
		})
	}
}
