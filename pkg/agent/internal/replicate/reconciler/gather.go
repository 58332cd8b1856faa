package reconciler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/tree"
)

// DeletionTime is how long a registry may take to delete a tag. It does so in steps, and may list the tag
// until the last one although it shows nothing.
const DeletionTime = 2 * time.Second

// recordDelay is how long a change by another member of a shared storage is left alone. This site may not have
// its record yet.
const recordDelay = 3 * time.Second

// refFacts are what is known of a ref when it is reconciled.
type refFacts struct {
	reconcile.Facts
	ref      catalog.Ref
	key      queue.Key
	why      queue.Cause       // why the ref is reconciled
	record   *catalogv1.Record // as it is in the catalog; nil: it is not there
	wanted   *catalogv1.Record // as this site's group should show it
	state    refs.Stored       // what this site did last with the ref
	observed string            // the digest that the registry shows; empty: the tag is not there
	since    time.Time         // the registry was asked after this time
	// unconfirmed means that the state is from before a loss of the registry, and its record has not changed since.
	unconfirmed bool

	freeze      *catalogv1.Freeze // nil: the tag is not frozen
	frozenUntil time.Time
}

// recall returns the record and the stored state of a ref. They must be read before the registry.
func (k *Reconciler) recall(ref catalog.Ref, why queue.Cause) (f *refFacts, err error) {
	f = &refFacts{ref: ref, key: queue.KeyOf(ref), why: why}
	f.record, f.wanted = k.Desired.Record(ref)
	f.since = k.Env.Now()
	f.state, err = k.Refs.Stored(ref)
	return f, err
}

// gather completes the facts of a ref whose tag shows the observed digest, with all that needs no request.
func (k *Reconciler) gather(f *refFacts, observed string) {
	snap := k.Desired.Catalog()
	f.observed = observed
	f.freeze, f.frozenUntil = k.Desired.Frozen(f.record)
	f.Facts = reconcile.Facts{
		Input:  k.History.MergeInput(f.ref, f.wanted, f.state, observed),
		Swept:  f.why != queue.Prompted,
		Shadow: k.Desired.Shadows(f.ref.Repository),
		Frozen: f.freeze != nil,

		Overwritten:  k.Publisher.HasOverwrittenPush(f.ref, f.wanted, f.state, observed),
		Announced:    k.Announced.Expects(f.key, observed),
		Deletion:     snap.Deletion(f.ref, k.Config.Site),
		HasPushTimes: k.Config.Registry.Type == registry.TypeHarbor,

		Index:          desired.IsIndex(f.wanted.GetTarget()),
		LacksPlatforms: !f.state.HasPlatforms(f.wanted, k.Desired.Platforms),
		Incomplete:     k.Refs.IsIncomplete(f.ref, observed),

		Shared:            k.Desired.Shared(),
		ByMember:          k.Desired.SharesWith(f.wanted.GetOrigin()),
		DisputedFor:       k.Refs.DisputedFor(f.ref, observed),
		NotificationDelay: history.NotificationDelay,
		DeletionTime:      DeletionTime,
		RecordDelay:       recordDelay,
	}
	f.Distrusted = k.History.Distrusted(f.ref, f.state, observed)
	f.unconfirmed = k.History.IsFromBeforeLoss(f.state) && f.wanted.GetRevision() == f.state.BaseRevision
	f.HadImage = observed == "" && k.Refs.HadImage(f.record, f.state)
	f.Unkept = f.wanted != nil && !f.wanted.GetDeleted() && !k.Desired.KeepsIn(snap, f.ref)
	adoptable := !f.state.Known && observed == catalog.TagDigest(f.wanted)
	if f.Unkept && adoptable && k.Refs.HadImage(f.record, f.state) {
		f.Unkept = false // a new agent adopts what the frozen group kept, so that it can remove that after the freeze
	}
	isFromLostRecord := f.BaseRevision == 0 && f.state.BaseRevision > 0
	if f.Unkept && isFromLostRecord && !f.BaseIsNewer {
		f.BaseRevision = 1 // a restore has lost that revision, but this site has still put the tag
	}
	f.Stays = f.Unkept && observed != "" && !k.mayGo(snap, f.record)
	if f.wanted != nil && observed == "" && f.Drift.Deleted == "accept" {
		current := k.Desired.Current(snap, f.ref.Repository)
		image := cmp.Or(catalog.SignedDigest(f.ref.Tag), f.wanted.GetTarget().GetDigest())
		f.Newest = image == current.Newest
		f.Only = current.Only
		f.Live = current.Live[image]
		if pin, _ := snap.Get(catalog.PinRef(f.ref.Repository, catalog.SignedDigest(f.ref.Tag))); catalog.IsPin(pin) {
			f.Live = true // a pin keeps its signatures
		}
	}
	if f.Shadow && f.wanted != nil && observed == "" {
		f.DeletionReported, f.ImageDeleted = k.History.DeletionReported(f.wanted, true), k.History.DeletionReported(f.wanted, false)
	}
	if observed == "" && catalog.SignedDigest(f.ref.Tag) != "" {
		f.SignsHeld, _ = k.Deliverer.SignsHeld(f.record) // a store that fails ends the attempt elsewhere
	}
	k.gatherLapse(f, snap)
	if f.Shared {
		roster := k.Node.Roster()
		f.UpToDate = roster.Root != "" && snap.Position().GetRevision() >= roster.Head
		f.MemberWorks = slices.ContainsFunc(roster.Sharing, func(m tree.Peer) bool { return m.Site == f.wanted.GetOrigin() })
	}
}

// decide answers the questions of reconcile.Decide, until that has a decision.
func (k *Reconciler) decide(ctx context.Context, f *refFacts) (reconcile.Decision, error) {
	f.Answers = map[reconcile.Question]bool{}
	for {
		d := reconcile.Decide(f.Facts)
		if d.Next != reconcile.Ask {
			return d, nil
		}
		yes, err := k.answer(ctx, f, d.Question)
		if err != nil {
			return d, err
		}
		f.Answers[d.Question] = yes
	}
}

// answer asks the registry.
func (k *Reconciler) answer(ctx context.Context, f *refFacts, q reconcile.Question) (bool, error) {
	switch q {
	case reconcile.HasPlatforms:
		_, _, err := k.Content.ReadClosure(ctx, f.ref.Repository, f.observed)
		if errors.Is(err, registry.ErrUnavailable) || ctx.Err() != nil {
			return false, cmp.Or(err, ctx.Err())
		}
		return !errors.Is(err, registry.ErrNotFound), nil
	case reconcile.IsListed:
		return k.Registry.IsListed(ctx, f.ref)
	case reconcile.IsIntact:
		intact, err := k.History.IsIntact(ctx)
		// Another worker may have noted the loss since the facts were gathered.
		return intact && k.History.Distrusted(f.ref, f.state, f.observed) == f.Distrusted, err
	case reconcile.ChangedByUser:
		if newer, err := k.servesNewer(ctx, f); newer || err != nil || f.observed != "" {
			return newer, err
		}
		return k.History.HasRemainingContent(ctx, f.wanted)
	case reconcile.LeftWithImage:
		has, err := HasManifest(ctx, k.Registry, f.ref.Repository, catalog.SignedDigest(f.ref.Tag))
		return !has, err
	case reconcile.HasTarget:
		return HasManifest(ctx, k.Registry, f.ref.Repository, catalog.TagDigest(f.wanted))
	case reconcile.PredatesTarget:
		return k.predatesTarget(ctx, f)
	case reconcile.HasReferrers:
		unlisted, err := k.Publisher.UnlistedReferrers(ctx, f.ref, f.wanted)
		return len(unlisted) == 0, err
	}
	return false, fmt.Errorf("unknown question %d about %s", q, f.ref)
}

// predatesTarget reports whether the registry dates a tag before the push of its record, and before this site saw that
// record there. These times come from different clocks, and both must agree.
func (k *Reconciler) predatesTarget(ctx context.Context, f *refFacts) (bool, error) {
	if k.Refs.NotifiedSince(f.ref, f.observed, f.state.At) {
		// A restore sends no notification, and a push leaves the image that it replaces. So the registry's clock is behind.
		if has, err := k.answer(ctx, f, reconcile.HasTarget); has || err != nil {
			return false, err
		}
	}
	pushed, err := k.Registry.PushTime(ctx, f.ref.Repository, f.ref.Tag, f.observed)
	if errors.Is(err, registry.ErrUnavailable) || ctx.Err() != nil {
		return false, cmp.Or(err, ctx.Err())
	}
	if pushed.IsZero() { // for example, the account may not read artifacts
		return false, nil
	}
	latest := pushed.Add(f.ClockBound)
	return latest.Before(catalog.OrderedAt(f.wanted)) && latest.Before(f.state.At), nil
}

// HasManifest reports whether a repository has a manifest, even if the registry refuses to serve it.
func HasManifest(ctx context.Context, r Registry, repo, digest string) (bool, error) {
	served, err := r.Observe(ctx, catalog.Ref{Repository: repo, Tag: digest})
	if errors.Is(err, registry.ErrPullRule) {
		return true, nil
	}
	return served != "", err
}

// servesNewer reports whether the registry still shows something that was published from it later than a record. Then
// it was not restored from a backup since. Without the shadow mode, the marker tells that.
func (k *Reconciler) servesNewer(ctx context.Context, f *refFacts) (bool, error) {
	const tries, maxRecords = 3, 10_000 // requests, and records
	n, read := 0, 0
	for record := range k.Desired.Catalog().Since(f.wanted.GetRevision()) {
		read++
		if read > maxRecords {
			break
		}
		if record.GetOrigin() != k.Config.Site || catalog.Tombstone(record) || catalog.RefOf(record) == f.ref {
			continue
		}
		n++
		if n > tries {
			break
		}
		served, err := k.Registry.Observe(ctx, catalog.RefOf(record))
		if err != nil {
			return false, err
		}
		if served == record.GetTarget().GetDigest() {
			return true, nil
		}
	}
	return false, nil
}
