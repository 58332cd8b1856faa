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
		currentDigest := catalog.TagDigest(rec)

		// A later release is known in three ways:
		//
		//   - r is final (Settled), and the record has another image that was chosen before the restore.
		//   - The record is undecided: the restore has found several possible images, and nobody has chosen one.
		//   - A site has an image that is newer than the backup.
		hasOtherImage := currentDigest != "" && currentDigest != digest
		wasReplacedBeforeRestore := r.GetSettled() && hasOtherImage && history.IsRestored(rec, currentDigest)
		isNewerAtASite := history.IsRestored(rec, digest) && s.siteHasNewerImage(rec)
		if wasReplacedBeforeRestore || recovery.IsUndecided(rec) || isNewerAtASite {
			return status.Errorf(codes.FailedPrecondition, "rollout %s is from the backup of headquarters, and %s has changed "+
				"since; promote the image that you want, such as this rollout's: fanoutctl promote %s@%s --as %s",
				r.GetId(), ref, ref.Repository, digest, ref.Tag)
		}
	}
	return nil
}

// siteHasNewerImage reports whether some site has an image under the record's tag that is newer than the
// backup. An image that the record already contains does not count.
func (s *RolloutHandlers) siteHasNewerImage(rec *catalogv1.Record) bool {
	ref := catalog.RefOf(rec)
	health := s.Node.Health(ref)
	for _, h := range health.Sites {
		pending := health.Pending(h.GetSite(), ref)
		isSitesImage := func(image catalog.Target) bool { return image.Descriptor.GetDigest() == pending.GetDigest() }
		isNewer := causes.Exact(pending.GetTrouble()) == cause.NewerThanBackup && pending.GetDigest() != ""
		if isNewer && !slices.ContainsFunc(catalog.Content(rec), isSitesImage) {
			return true
		}
	}
	return false
}
