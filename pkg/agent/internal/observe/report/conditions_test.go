package report

import (
	"maps"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
)

// siteCauses are causes that a site finds independently of each other.
var siteCauses = []string{
	cause.NotMember, cause.StandbyNotReady, cause.ReadOnly, cause.Quota, cause.ConfigurationDiffers, cause.SubscriptionWaits,
	cause.DeletionWaits, cause.Conflict, cause.Clock, cause.NotifyFails, cause.BackupFails, cause.FoundEmpty, cause.PolicyLost,
}

func reportOf(list ...string) *treev1.SiteHealth {
	var c conditions
	for _, name := range list {
		c.add(causes.New(name, sentence.Quote("it fails"), nil))
	}
	h := &treev1.SiteHealth{State: string(states.Synced)}
	c.fill(h, true)
	return h
}

// listed returns the start of each problem that a report leads to.
func listed(h *treev1.SiteHealth) map[string]int64 {
	site := &adminv1.TreeMember{State: h.State, Trouble: h.Trouble, OtherTroubles: h.OtherTroubles}
	all := map[string]int64{}
	for _, p := range problem.OfSite(site, "hq", nil) {
		all[p.Cause] = p.Since.Unix()
	}
	return all
}

// TestConditions_Pairs: a condition keeps its start while another one comes and goes, before or after it in the list.
func TestConditions_Pairs(t *testing.T) {
	for _, lasting := range siteCauses {
		for _, brief := range siteCauses {
			if lasting == brief {
				continue
			}
			var began conditionStarts
			for step, list := range [][]string{{lasting}, {brief, lasting}, {lasting, brief}, {lasting}} {
				h := reportOf(list...)
				began = began.setSince(h, time.Unix(int64(100+step), 0))
				want := map[string]int64{lasting: 100}
				if len(list) == 2 {
					want[brief] = 101
				}
				if got := listed(h); !maps.Equal(got, want) || !h.AllTroubles {
					t.Errorf("%v: the problems are %v, want %v; complete: %v", list, got, want, h.AllTroubles)
				}
			}
		}
	}
}

func TestConditions_Bounded(t *testing.T) {
	if h := reportOf(siteCauses...); 1+len(h.OtherTroubles) != maxConditions || h.AllTroubles {
		t.Errorf("%d other conditions; complete: %v", len(h.OtherTroubles), h.AllTroubles)
	}
}

func TestTally_CauseLastsUntilAnAttemptGetsPastIt(t *testing.T) {
	failed := func(name string, bytesLeft int64) *treev1.PendingRef {
		return &treev1.PendingRef{Repository: "app", Tag: "1", State: refs.Failed, Attempts: 1, BytesLeft: bytesLeft,
			Trouble: causes.New(name, nil, nil)}
	}
	var tally Tally
	var was *treev1.PendingRef
	for i, step := range []struct {
		now      *treev1.PendingRef
		hasQuota bool
	}{
		{failed(cause.Quota, 9), true}, {failed(cause.NoParent, 9), true}, {failed(cause.NoParent, 5), false},
		{failed(cause.Quota, 5), true}, {nil, false},
	} {
		tally.replace(was, step.now)
		was = step.now
		if got := tally.failed[cause.Quota] != nil; got != step.hasQuota {
			t.Errorf("step %d: the quota is a condition: %v", i, got)
		}
	}
}
