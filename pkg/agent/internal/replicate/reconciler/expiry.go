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
//
// In refFacts, wanted is the record as it applies to this group, and state is what this site has stored about the
// ref. observed is the digest that the registry serves, or empty if the tag is missing. Unkept means that the
// group's subscription does not select the tag.

// gatherLapse adds the facts about lapses for a tag that is missing at headquarters.
func (r *Reconciler) gatherLapse(facts *refFacts, snap *catalog.Snapshot) {
	isRecordedTagMissing := facts.wanted != nil && facts.observed == ""
	supportsLapses := snap.Level() >= feature.Lifecycle
	if !r.Config.Headquarters() || !isRecordedTagMissing || !supportsLapses {
		return
	}

	// A tag may lapse only if the registry has a marker, the small image whose loss reveals a wipe. Without it, a
	// wipe would look like the work of a retention rule, so missing tags are only reported.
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
	if servesRecord && !facts.Unkept && !isStoredAsDelivered(facts) {
		return r.Refs.MarkDelivered(facts.wanted, facts.askedAt)
	}
	r.markDone(facts)
	return nil
}

// isStoredAsDelivered reports whether the stored state already has the observed image and the record's revision.
// A state from before a wipe or a restore of the registry does not count.
func isStoredAsDelivered(facts *refFacts) bool {
	if facts.isUnconfirmed {
		return false
	}
	return facts.state.Base == facts.observed && facts.state.BaseRevision == facts.wanted.GetRevision()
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
