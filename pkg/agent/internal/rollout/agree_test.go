package rollout

import (
	"math/rand/v2"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// usually returns the first value in two draws of three, and else one of the others.
func usually[T any](r *rand.Rand, first T, others ...T) T {
	if r.IntN(3) > 0 {
		return first
	}
	return others[r.IntN(len(others))]
}

// drawReport returns a report of the only site of hq/sz about a record.
func drawReport(r *rand.Rand, rec *catalogv1.Record) FabricView {
	at, nothing := rec.GetRevision(), &catalogv1.Scope{}
	rarely := func() bool { return r.IntN(12) == 0 }
	h := &treev1.SiteHealth{
		Site: "sz-a", Group: "hq/sz", RegistryType: "oci", Cloned: rarely(), Starting: rarely(),
		State:    usually(r, "synced", "syncing", "degraded", "unreachable", "unknown", ""),
		Revision: usually(r, at, 0, at-1, at+1), PendingFrom: usually(r, 0, at, at+1), UnlistedBelow: usually(r, 0, at, at+1),
		Deferred: usually(r, nil, &treev1.Deferred{Last: at, Followed: at + 1}, &treev1.Deferred{Last: at - 1, Followed: at}),
		Received: usually(r, nil, nothing, audit.WholeCatalog()),
	}
	p := usually(r, nil, &treev1.PendingRef{
		State:    usually(r, "held", "waiting", "delivering", "failed", "drifted", "accepted", "unpublished"),
		Revision: usually(r, at, at-1), Digest: usually(r, digestNew, digestOld, ""), Attempts: usually[uint32](r, 0, 1, 9),
		Pushed: rarely(), Referrers: rarely(), Unread: rarely(),
	})
	other := rarely()
	return FabricView{
		Groups: []*treev1.GroupHealth{{Group: "hq"}, {Group: "hq/sz", Demand: usually(r, audit.WholeCatalog(), nothing, nil)}},
		Sites:  []*treev1.SiteHealth{h}, HasOtherHistory: func(*treev1.GroupHealth) bool { return other },
		Pending: func(string, catalog.Ref) *treev1.PendingRef { return p },
	}
}

// TestReadersAgree: for any report, where, a command that waits and a rollout say the same about a site.
func TestReadersAgree(t *testing.T) {
	t.Parallel()
	c := newSignedCatalog(t)
	c.push(web.Repository, web.Tag, digestOld)
	c.push(web.Repository, web.Tag, digestNew)
	snap := c.machine.Snapshot()
	rec, _ := snap.Get(web)
	rollout := &catalogv1.Rollout{Items: []*catalogv1.RolloutItem{{Repository: web.Repository, Tag: web.Tag}}}
	r, seen := rand.New(rand.NewPCG(1, 2)), map[states.Ref]int{}
	for range 20_000 {
		v := drawReport(r, rec)
		o := NewObserver("hq", time.Now(), snap, v, &failureCounter{earlier: map[failureKey]uint32{}})
		where := o.verdict(v.Sites[0], web).SiteRef()
		state, wait := states.Of(where), states.Count{}
		wait.Add(state)
		wave := o.observeGroup(rollout, &catalogv1.RolloutGroup{Group: "hq/sz", Phase: catalog.GroupRunning, Attempts: 1}).GetState()
		seen[state]++

		// A wave also passes a site that holds a later release, or whose settings accept a difference.
		mayPass := state == states.Held && where.GetDigest() == digestNew || state == states.Accepted
		var problem string
		switch passes := wave == catalog.ObservedDelivered; {
		case wait.IsComplete() != (state == states.Delivered):
			problem = "a command succeeds exactly if where says delivered"
		case state == states.Delivered && where.GetDigest() != digestNew:
			problem = "a site that is delivered shows the image"
		case state == states.Delivered && !passes:
			problem = "a wave passes a site that is delivered"
		case passes && state != states.Delivered && !mayPass:
			problem = "a wave passes no other site"
		case passes && !wait.HasEnded():
			problem = "no command waits for a site that a wave has passed"
		case wave == catalog.ObservedFailed && state != states.Failed && !state.IsLeftAlone():
			problem = "a wave fails only at a site that has failed, or whose tag was changed"
		default:
			continue
		}
		t.Fatalf("%s, but the wave is %s and where says %v\nsite: %v\nref: %v", problem, wave, where, v.Sites[0], v.Pending("", web))
	}
	if len(seen) != 9 {
		t.Errorf("the reports lead only to %v", seen)
	}
}
