package reconciler

import (
	"context"
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// A tag lapses when a registry of headquarters has deleted it, typically by a retention rule, and the deletion is not
// propagated. When it has lapsed in all registries of headquarters, its record expires: the sites that have the image
// keep it, and no other site gets it.

// gatherLapse adds the facts about lapses for a tag that is missing at headquarters.
func (r *Reconciler) gatherLapse(facts *refFacts, snap *catalog.Snapshot) {
	if !r.Config.Headquarters() || facts.observed != "" || facts.wanted == nil || snap.Level() < feature.Lifecycle {
		return
	}

	// A tag may lapse only if the registry has a marker (see package history). Without a marker, a wiped
	// registry would look like the work of a retention rule, so missing tags are only reported.
	facts.MayLapse = r.History.HasMarker()
	facts.LapsedElsewhere = slices.ContainsFunc(snap.Members(), func(m *catalogv1.Member) bool {
		return snap.Lapsed(facts.ref, m.GetSite())
	})
}

// recordLapse lists in the catalog that a tag stays deleted in this registry. If its record must not expire, the
// image gets a hold, so that other sites can still fetch it.
func (r *Reconciler) recordLapse(ctx context.Context, facts *refFacts) error {
	// A listed deletion with Expires is a lapse, so it need not be listed again.
	if !facts.Deletion.GetExpires() {
		if err := r.Publisher.ListLapse(ctx, facts.wanted); err != nil {
			return err
		}
	}

	if r.Desired.MustNotExpire(facts.record) {
		if err := r.Deliverer.HoldContent(ctx, facts.wanted); err != nil {
			r.Refs.WantAgain(facts.ref, facts.wanted.GetRevision())
			return err
		}
	}

	r.markDone(facts)
	return nil
}

// leaveExpired leaves the tag of an expired record as it is, and updates the stored state to match the
// registry.
func (r *Reconciler) leaveExpired(facts *refFacts) error {
	if facts.observed == "" && facts.state.TagMayExist() {
		return r.noteExpiredGone(facts)
	}

	servesRecord := facts.observed != "" && facts.observed == catalog.TagDigest(facts.wanted)
	// If the registry serves the record's image, store the record as delivered, unless that is already stored.
	// The base is the digest and the revision that this site last stored as correct for the tag. It is
	// unconfirmed if the registry was wiped or restored since.
	isBaseCurrent := facts.state.Base == facts.observed && facts.state.BaseRevision == facts.wanted.GetRevision()
	isStored := isBaseCurrent && !facts.isUnconfirmed
	if servesRecord && !isStored && !facts.Unkept {
		return r.Refs.MarkDelivered(facts.wanted, facts.askedAt)
	}
	r.markDone(facts)
	return nil
}

// noteExpiredGone stores that the tag of an expired record is missing. It warns if the group has thereby lost
// its newest image.
func (r *Reconciler) noteExpiredGone(facts *refFacts) error {
	// Store the loss before deciding on the warning. If an image loses several tags, only the check for the
	// last of them then finds no other tag, so there is one warning.
	if err := r.Refs.MarkExpiredGone(facts.wanted, facts.askedAt); err != nil {
		return err
	}

	// IsRelease excludes signatures and pins.
	isKeptRelease := !facts.Unkept && catalog.IsRelease(facts.ref.Tag)
	if !r.Config.Headquarters() && isKeptRelease && !r.Refs.HasSameOrNewer(facts.wanted) {
		r.warnDeleted(facts, reconcile.Verdict{
			Reason: "the newest image was deleted here, and stays deleted, since it has expired at headquarters",
		})
	}
	return nil
}
