package admin

import (
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// checkNoLostRelease returns an error if a restore has lost a release that came after the rollout r. r must
// then not be rolled back.
//
// For example, the backup ends with the rollout of shop/web 1.4, and 1.5 was released afterwards. After the
// restore, the rollout of 1.4 looks like the last one. A person who rolls it back really wants to undo 1.5.
func (s *RolloutHandlers) checkNoLostRelease(r *catalogv1.Rollout) error {
	snap := s.Node.Catalog()
	history := recovery.HistoryOf(snap)
	for _, item := range r.GetItems() {
		ref := catalog.Ref{Repository: item.GetRepository(), Tag: item.GetTag()}
		digest := item.GetTarget().GetDigest()
		rec, _ := snap.Get(ref)
		if s.hasLaterRelease(history, r, rec, digest) {
			return status.Errorf(codes.FailedPrecondition, "rollout %s is from the backup of headquarters, and %s has changed "+
				"since; promote the image that you want, such as this rollout's: fanoutctl promote %s@%s --as %s",
				r.GetId(), ref, ref.Repository, digest, ref.Tag)
		}
	}
	return nil
}

// hasLaterRelease reports whether there are signs that a tag got another image between the rollout r and the
// restore. rec is the tag's record, and rolledOut is the digest that r has given it.
func (s *RolloutHandlers) hasLaterRelease(
	history recovery.History, r *catalogv1.Rollout, rec *catalogv1.Record, rolledOut string,
) bool {
	// The restore has found several possible images for the tag, and nobody has chosen one.
	if recovery.IsUndecided(rec) {
		return true
	}

	// The rollout is final, and the tag has another image, which was chosen before the restore.
	current := catalog.TagDigest(rec)
	hasOtherImage := current != "" && current != rolledOut
	if r.GetSettled() && hasOtherImage && history.IsRestored(rec, current) {
		return true
	}

	// The rollout's image was chosen before the restore, and a site has a newer one.
	return history.IsRestored(rec, rolledOut) && s.siteHasNewerImage(rec)
}

// siteHasNewerImage reports whether some site has an image under the record's tag that is newer than the
// backup. An image that the record already contains does not count.
func (s *RolloutHandlers) siteHasNewerImage(rec *catalogv1.Record) bool {
	ref := catalog.RefOf(rec)
	health := s.Node.Health(ref)
	for _, h := range health.Sites {
		// A site that keeps such an image reports the ref as pending, with this cause and the image's digest.
		pending := health.Pending(h.GetSite(), ref)
		if causes.Exact(pending.GetTrouble()) != cause.NewerThanBackup || pending.GetDigest() == "" {
			continue
		}

		isInRecord := slices.ContainsFunc(catalog.Content(rec), func(image catalog.Target) bool {
			return image.Descriptor.GetDigest() == pending.GetDigest()
		})
		if !isInRecord {
			return true
		}
	}
	return false
}
