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

// This file collects the facts from which reconcile.Decide chooses the next step for a ref. It does so in three stages:
//
//  1. readLocalFacts reads the record and the stored state, before the registry is asked for the tag.
//  2. gather adds the registry's answer, and everything else that costs no request.
//  3. answer supplies the facts that cost requests, and only if reconcile.Decide asks for them.
//
// The base is the digest and the revision that this site last delivered, published or found correct. The origin of a
// record is the site at which its image was pushed. Package reconcile describes each field of reconcile.Facts.

// DeletionTime is how long a registry may take to delete a tag. It deletes in several steps. Until the last
// step, it may still list the tag although it serves nothing for it.
const DeletionTime = 2 * time.Second

// recordDelay is how long this site leaves a change alone that another member has made in a shared storage.
// The record for that change may not have reached this site yet.
const recordDelay = 3 * time.Second

// refFacts is everything that a worker knows about a ref during one attempt. It extends the input of
// reconcile.Decide with the data that is needed to carry out the decision.
type refFacts struct {
	reconcile.Facts

	ref catalog.Ref
	key queue.Key
	// why is the reason for which the ref was queued.
	why queue.Cause

	// record is the record as the catalog has it. During a rollout it has different images for different
	// groups. It is nil if there is none.
	record *catalogv1.Record
	// wanted is the record as it applies to this site's group. It is nil if there is none.
	wanted *catalogv1.Record
	// state is what this site has stored about its last action for the ref.
	state refs.Stored
	// isUnconfirmed is true if state was stored before the registry was wiped or restored, and is for the
	// current revision of the record.
	isUnconfirmed bool

	// observed is the digest that the registry serves for the tag. It is empty if the tag is missing.
	observed string
	// askedAt is a time just before the registry was asked for the tag.
	askedAt time.Time

	// freeze is the freeze that keeps the tag from changing, until frozenUntil. It is nil if the tag is not frozen.
	freeze      *catalogv1.Freeze
	frozenUntil time.Time
}

// readLocalFacts returns new facts with the record and the stored state of a ref. It must be called before the
// registry is asked for the tag.
func (r *Reconciler) readLocalFacts(ref catalog.Ref, why queue.Cause) (facts *refFacts, err error) {
	facts = &refFacts{ref: ref, key: queue.KeyOf(ref), why: why}
	facts.record, facts.wanted = r.Desired.Record(ref)
	facts.askedAt = r.Env.Now()
	facts.state, err = r.Refs.Stored(ref)
	return facts, err
}

// gather completes the facts with everything that needs no further request to the registry. observed is the
// digest that the registry serves for the tag, or empty if the tag is missing.
func (r *Reconciler) gather(facts *refFacts, observed string) {
	snap := r.Desired.Catalog()
	facts.observed = observed
	facts.freeze, facts.frozenUntil = r.Desired.Frozen(facts.record)
	facts.Facts = reconcile.Facts{
		Input:  r.History.MergeInput(facts.ref, facts.wanted, facts.state, observed),
		Swept:  facts.why != queue.Prompted,
		Shadow: r.Desired.Shadows(facts.ref.Repository),
		Frozen: facts.freeze != nil,

		Overwritten:  r.Publisher.HasOverwrittenPush(facts.ref, facts.wanted, facts.state, observed),
		Announced:    r.Announced.Expects(facts.key, observed),
		Deletion:     snap.Deletion(facts.ref, r.Config.Site),
		HasPushTimes: r.Config.Registry.Type == registry.TypeHarbor,

		Index:          desired.IsIndex(facts.wanted.GetTarget()),
		LacksPlatforms: !facts.state.HasPlatforms(facts.wanted, r.Desired.Platforms),
		Incomplete:     r.Refs.IsIncomplete(facts.ref, observed),

		Shared:            r.Desired.IsStorageShared(),
		ByMember:          r.Desired.SharesWith(facts.wanted.GetOrigin()),
		DisputedFor:       r.Refs.DisputedFor(facts.ref, observed),
		NotificationDelay: history.NotificationDelay,
		DeletionTime:      DeletionTime,
		RecordDelay:       recordDelay,
	}

	facts.Distrusted = r.History.Distrusted(facts.ref, facts.state, observed)
	facts.isUnconfirmed = r.History.IsFromBeforeLoss(facts.state) && facts.wanted.GetRevision() == facts.state.BaseRevision

	r.gatherSubscription(facts, snap)
	if observed == "" {
		r.gatherMissingTag(facts, snap)
	}
	r.gatherLapse(facts, snap)
	if facts.Shared {
		r.gatherSharing(facts, snap)
	}
}

// gatherMissingTag adds the facts that decide whether a missing tag is put back, or counts as deleted.
func (r *Reconciler) gatherMissingTag(facts *refFacts, snap *catalog.Snapshot) {
	facts.HadImage = r.Refs.HadImage(facts.record, facts.state)

	hasRecord := facts.wanted != nil
	if hasRecord && facts.Drift.Deleted == "accept" {
		r.gatherAcceptedDeletion(facts, snap)
	}

	// In shadow mode, a missing tag counts as deleted only with evidence, such as a notification.
	if hasRecord && facts.Shadow {
		const (
			digestOptional = true  // a notification without a digest counts, too
			digestRequired = false // the notification must have the digest of the record's image
		)
		facts.DeletionReported = r.History.DeletionReported(facts.wanted, digestOptional)
		facts.ImageDeleted = r.History.DeletionReported(facts.wanted, digestRequired)
	}

	if isSignature := catalog.SignedDigest(facts.ref.Tag) != ""; isSignature {
		// The error is ignored, since a failing store ends the attempt at another step.
		facts.SignsHeld, _ = r.Deliverer.SignsHeld(facts.record)
	}
}

// gatherSharing adds the facts about the other members that share the registry's storage.
func (r *Reconciler) gatherSharing(facts *refFacts, snap *catalog.Snapshot) {
	roster := r.Node.Roster()
	hasLeader := roster.Root != ""
	// Head is the newest known revision at headquarters.
	facts.UpToDate = hasLeader && snap.Position().GetRevision() >= roster.Head

	isOrigin := func(m tree.Peer) bool { return m.Site == facts.wanted.GetOrigin() }
	facts.MemberWorks = slices.ContainsFunc(roster.Sharing, isOrigin)
}

// gatherSubscription adds the facts about a tag that the group's subscription does not keep. Such a tag is
// trimmed (removed from the registry) once mayTrim allows it.
func (r *Reconciler) gatherSubscription(facts *refFacts, snap *catalog.Snapshot) {
	facts.Unkept = facts.wanted != nil && !facts.wanted.GetDeleted() && !r.Desired.KeepsIn(snap, facts.ref)

	// A new agent in a frozen group treats the tags that the group had as kept. It then adopts them, which
	// stores them as delivered, so that it can remove them after the freeze.
	adoptable := !facts.state.Known && facts.observed == catalog.TagDigest(facts.wanted)
	if facts.Unkept && adoptable && r.Refs.HadImage(facts.record, facts.state) {
		facts.Unkept = false
	}

	// facts.BaseRevision is 0 if a restore of headquarters has lost the revision that this site delivered. The
	// stored state still shows that this site has put the tag, so the site may remove it. Any revision above 0
	// tells that to reconcile.Decide.
	isFromLostRecord := facts.BaseRevision == 0 && facts.state.BaseRevision > 0
	if facts.Unkept && isFromLostRecord && !facts.BaseIsNewer {
		const anyDeliveredRevision = 1
		facts.BaseRevision = anyDeliveredRevision
	}

	// A tag that is not kept may still have to stay, for example until the newer tags have arrived.
	facts.Stays = facts.Unkept && facts.observed != "" && !r.mayTrim(snap, facts.record)
}

// gatherAcceptedDeletion adds the facts about a missing tag at a site whose settings accept deletions. The newest image
// and the live release are put back in spite of that setting, together with their signatures.
func (r *Reconciler) gatherAcceptedDeletion(facts *refFacts, snap *catalog.Snapshot) {
	current := r.Desired.Current(snap, facts.ref.Repository)
	signed := catalog.SignedDigest(facts.ref.Tag) // empty unless the tag is a signature
	image := cmp.Or(signed, facts.wanted.GetTarget().GetDigest())
	facts.Newest = image == current.Newest
	facts.Only = current.IsOnlyImage
	facts.Live = current.Live[image]

	// The signatures of a pinned image are put back like those of the live release.
	if pin, _ := snap.Get(catalog.PinRef(facts.ref.Repository, signed)); catalog.IsPin(pin) {
		facts.Live = true
	}
}

// decide returns the decision for a ref. reconcile.Decide does no I/O, and instead returns a question when it
// needs a fact that costs requests. decide answers each question, and calls it again.
func (r *Reconciler) decide(ctx context.Context, facts *refFacts) (reconcile.Decision, error) {
	facts.Answers = map[reconcile.Question]bool{}
	for {
		decision := reconcile.Decide(facts.Facts)
		if decision.Next != reconcile.Ask {
			return decision, nil
		}

		yes, err := r.answer(ctx, facts, decision.Question)
		if err != nil {
			return decision, err
		}
		facts.Answers[decision.Question] = yes
	}
}

// answer asks the registry for the answer to a question of reconcile.Decide. The constants of
// reconcile.Question describe the questions.
func (r *Reconciler) answer(ctx context.Context, facts *refFacts, question reconcile.Question) (bool, error) {
	switch question {
	case reconcile.HasPlatforms:
		_, _, err := r.Content.ReadClosure(ctx, facts.ref.Repository, facts.observed)
		// Of the other errors, only "not found" shows that a platform is missing.
		if errors.Is(err, registry.ErrUnavailable) || ctx.Err() != nil {
			return false, cmp.Or(err, ctx.Err())
		}
		return !errors.Is(err, registry.ErrNotFound), nil

	case reconcile.IsListed:
		return r.Registry.IsListed(ctx, facts.ref)

	case reconcile.IsIntact:
		intact, err := r.History.IsIntact(ctx)
		if err != nil || !intact {
			return false, err
		}
		// If Distrusted has changed since the facts were gathered, another worker has stored a loss of the
		// registry. The registry then looks intact again, but the facts are outdated.
		areFactsCurrent := r.History.Distrusted(facts.ref, facts.state, facts.observed) == facts.Distrusted
		return areFactsCurrent, nil

	case reconcile.ChangedByUser:
		return r.wasChangedByUser(ctx, facts)

	case reconcile.LeftWithImage:
		// The tag is a missing signature. It has left with its image if that image is missing, too.
		has, err := HasManifest(ctx, r.Registry, facts.ref.Repository, catalog.SignedDigest(facts.ref.Tag))
		return !has, err

	case reconcile.HasTarget:
		return HasManifest(ctx, r.Registry, facts.ref.Repository, catalog.TagDigest(facts.wanted))

	case reconcile.PredatesTarget:
		return r.predatesTarget(ctx, facts)

	case reconcile.HasReferrers:
		unlisted, err := r.Publisher.UnlistedReferrers(ctx, facts.ref, facts.wanted)
		return len(unlisted) == 0, err
	}
	return false, fmt.Errorf("unknown question %d about %s", question, facts.ref)
}

// wasChangedByUser reports whether a user has changed a tag, and not the restore of a backup. Two things prove
// that, because a backup would have neither: a later push, or the remaining content of a missing tag.
func (r *Reconciler) wasChangedByUser(ctx context.Context, facts *refFacts) (bool, error) {
	hasNewer, err := r.servesNewer(ctx, facts)
	if err != nil || hasNewer {
		return hasNewer, err
	}
	if facts.observed != "" {
		return false, nil
	}
	return r.History.HasRemainingContent(ctx, facts.wanted)
}

// predatesTarget reports whether the image under a tag was pushed before the record's image. Such an image must
// have come back with a backup. The registry's time of the push is compared with two times:
//
//   - when the record's image was pushed (catalog.OrderedAt)
//   - when this site saw the record's image in the registry (state.At)
//
// These times come from different clocks, so the push must be before both.
func (r *Reconciler) predatesTarget(ctx context.Context, facts *refFacts) (bool, error) {
	if r.Refs.NotifiedSince(facts.ref, facts.observed, facts.state.At) {
		// The registry has sent a notification, which it does not do for a restore. If the record's image is
		// also still in the repository, the push was real. An early time then only means that the registry's
		// clock is behind.
		if has, err := r.answer(ctx, facts, reconcile.HasTarget); has || err != nil {
			return false, err
		}
	}

	pushed, err := r.Registry.PushTime(ctx, facts.ref.Repository, facts.ref.Tag, facts.observed)
	if errors.Is(err, registry.ErrUnavailable) || ctx.Err() != nil {
		return false, cmp.Or(err, ctx.Err())
	}
	if pushed.IsZero() {
		return false, nil // The registry does not reveal the time, for example because the account may not read artifacts.
	}

	pushedAtLatest := pushed.Add(facts.ClockBound)
	return pushedAtLatest.Before(catalog.OrderedAt(facts.wanted)) && pushedAtLatest.Before(facts.state.At), nil
}

// HasManifest reports whether a repository has a manifest, even if the registry refuses to serve it.
func HasManifest(ctx context.Context, r Registry, repo, digest string) (bool, error) {
	served, err := r.Observe(ctx, catalog.Ref{Repository: repo, Tag: digest})
	if errors.Is(err, registry.ErrPullRule) {
		return true, nil
	}
	return served != "", err
}

// servesNewer reports whether the registry serves an image that this site has published later than the record in
// facts. If so, the registry was not restored to a state from before that record. The check is for the shadow
// mode, in which the agent writes no marker that would reveal a restore. It tries only the first few later records.
func (r *Reconciler) servesNewer(ctx context.Context, facts *refFacts) (bool, error) {
	const (
		maxRequests = 3
		maxRecords  = 10_000
	)
	var requests, records int

	for record := range r.Desired.Catalog().Since(facts.wanted.GetRevision()) {
		records++
		if records > maxRecords {
			break
		}
		if record.GetOrigin() != r.Config.Site || catalog.Tombstone(record) || catalog.RefOf(record) == facts.ref {
			continue
		}

		requests++
		if requests > maxRequests {
			break
		}
		served, err := r.Registry.Observe(ctx, catalog.RefOf(record))
		if err != nil {
			return false, err
		}
		if served == record.GetTarget().GetDigest() {
			return true, nil
		}
	}
	return false, nil
}
