package tree_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// limitLevel gives a site a limit for the feature level, which the test can change while the site runs.
func (s *site) limitLevel(level uint32) *atomic.Uint32 {
	limit := &atomic.Uint32{}
	limit.Store(level)
	s.cfg.LevelLimit = limit.Load
	return limit
}

// TestLevelLimit_HoldsTheGroup: one member's limit counts while that member is down, and lifting it needs no restart.
func TestLevelLimit_HoldsTheGroup(t *testing.T) { inWorld(t, testLevelLimitHoldsTheGroup) }

func testLevelLimitHoldsTheGroup(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	limit := hq[2].limitLevel(feature.LowestLimit)
	f.start(three...)
	level(t, hq, feature.LowestLimit)

	hq[2].kill()
	hq[0].publish("app", "v1", "1")
	time.Sleep(time.Minute)
	level(t, hq, feature.LowestLimit)

	hq[2].start()
	time.Sleep(time.Minute)
	level(t, hq, feature.LowestLimit)
	limit.Store(0)
	level(t, hq, catalog.FeatureLevel)
}

// TestLevelLimit_BelowTheGroup: a limit that comes too late neither lowers the level nor keeps a member out.
func TestLevelLimit_BelowTheGroup(t *testing.T) { inWorld(t, testLevelLimitBelowTheGroup) }

func testLevelLimitBelowTheGroup(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	level(t, hq, catalog.FeatureLevel)
	hq[0].publish("app", "v1", "1")

	late := f.newcomer("late", root(t, hq), hq...)
	late.limitLevel(feature.LowestLimit)
	add(t, hq, late)
	late.start()
	until(t, "it has joined", func() bool { return late.shows("app", "v1", "1") })
	until(t, "the group knows its limit", func() bool {
		return late.node.Catalog().Member("late").GetLevelLimit() == feature.LowestLimit
	})
	level(t, append(hq, late), catalog.FeatureLevel)
}

// TestLevelLimit_NewGroupAttachesAtOnce: a new group does not wait for a level that its limit forbids.
func TestLevelLimit_NewGroupAttachesAtOnce(t *testing.T) {
	inWorld(t, testLevelLimitNewGroupAttachesAtOnce)
}

func testLevelLimitNewGroupAttachesAtOnce(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"solo"})[0]
	city := f.group("hq/sz", []string{"city"}, "solo")[0]
	city.limitLevel(feature.LowestLimit)
	f.start("solo")
	hq.publish("app", "v1", "1")

	began := time.Now()
	city.start()
	until(t, "the city has the record", func() bool { return city.shows("app", "v1", "1") })
	if waited := time.Since(began); waited >= city.cfg.Timeouts.Call {
		t.Errorf("it has waited for %s", waited)
	}
}

// TestLevelLimit_KeepsChangesOutOfTheLog: the earlier version would stop at such an entry, or apply it without its
// new fields. So the leader refuses it, and does not leave that to the catalog.
func TestLevelLimit_KeepsChangesOutOfTheLog(t *testing.T) {
	inWorld(t, testLevelLimitKeepsChangesOutOfTheLog)
}

func testLevelLimitKeepsChangesOutOfTheLog(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"solo"})
	hq[0].limitLevel(feature.LowestLimit)
	f.start("solo")
	level(t, hq, feature.LowestLimit)

	policies := &catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{
		Policies: []*catalogv1.Policy{{Name: "verified", Require: []string{"scanner"}}},
	}}}
	rollout := &catalogv1.Rollout{Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{During: []*catalogv1.Gate{{}}}}}}
	settings := &catalogv1.ApplySettings{Changes: []*catalogv1.Change{policies}}
	for _, change := range []*catalogv1.Change{
		policies,
		{Kind: &catalogv1.Change_ApplySettings{ApplySettings: settings}},
		{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: rollout}}},
		{Kind: &catalogv1.Change_Admit{Admit: &catalogv1.Admission{}}},
	} {
		_, err := hq[0].node.Propose(t.Context(), "ann", change)
		if !errors.Is(err, tree.ErrRefused) || !has(err.Error(), "until the upgrade of solo is final") {
			t.Errorf("%T: %v", change.GetKind(), err)
		}
	}
}
