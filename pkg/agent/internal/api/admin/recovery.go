package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// FinishRestore completes the restore of headquarters from a backup. It reports the changes that the groups
// have and the backup lacks, takes them back into the catalog, and lets the groups follow the restored
// catalog. With the option "fresh", it starts an empty catalog instead.
func (s *CatalogHandlers) FinishRestore(
	ctx context.Context, req *adminv1.FinishRestoreRequest,
) (*adminv1.FinishRestoreResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.requireHeadquarters("finish a restore"); err != nil {
		return nil, err
	}

	// The restore can't be finished while the agent is still loading the backup from its disk.
	loading, loadErr := s.Boot.Loading()
	if loading && !req.GetFresh() {
		switch {
		case loadErr != nil:
			return nil, status.Errorf(codes.FailedPrecondition,
				"the agent can't load the backup: %v; correct that, or run 'fanoutctl catalog restore FILE'", loadErr)
		case req.GetOrder().GetDryRun():
			return &adminv1.FinishRestoreResponse{Loading: true}, nil
		default:
			return nil, status.Error(codes.Unavailable, "the agent still loads the backup: try again")
		}
	}

	return route.AtLeader(ctx, s.Router, actor, route.Ask, req, adminv1.AdminServiceClient.FinishRestore,
		func(ctx context.Context) (*adminv1.FinishRestoreResponse, error) {
			if req.GetFresh() {
				return &adminv1.FinishRestoreResponse{}, catalogStatus(s.Boot.StartFresh(ctx))
			}
			report, err := s.Node.FinishRestore(ctx, actor, req.GetOrder())
			if err != nil {
				return nil, catalogStatus(err)
			}
			return &adminv1.FinishRestoreResponse{Report: report}, nil
		})
}

// AcceptEpoch lets this group follow a catalog that does not continue the one it has. An epoch is the ID of
// one history of the catalog, and a restore from a backup starts a new one. With the option "move back", the
// group also gives up its tags and settings that are newer than the backup.
func (s *CatalogHandlers) AcceptEpoch(
	ctx context.Context, req *adminv1.AcceptEpochRequest,
) (*adminv1.AcceptEpochResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	return route.AtLeader(ctx, s.Router, actor, route.Ask, req, adminv1.AdminServiceClient.AcceptEpoch,
		func(ctx context.Context) (*adminv1.AcceptEpochResponse, error) {
			resp, err := s.acceptEpoch(ctx, actor, req.GetEpoch())
			if err == nil && req.GetMoveBack() {
				err = s.Node.MoveBack(ctx, actor, resp.GetEpoch())
			}
			if err != nil {
				return nil, catalogStatus(err)
			}
			return resp, nil
		})
}

// acceptEpoch runs at the leader, and accepts the given epoch. An empty epoch means the one that the parent
// offers. In the response, Held and HeldRevision describe the catalog that the group has had so far.
func (s *CatalogHandlers) acceptEpoch(ctx context.Context, actor, epoch string) (*adminv1.AcceptEpochResponse, error) {
	snap := s.Node.Catalog()

	// The group follows its parent unless ForeignEpoch or Detached returns a reason against that.
	followsParent := !s.Config.Headquarters() && s.Node.ForeignEpoch() == "" && s.Node.Detached() == ""

	// The group has a new epoch if its catalog was restored from earlier epochs (Ancestors), or if it is still
	// receiving an epoch (Accepted).
	hasNewEpoch := len(snap.Ancestors()) > 0 || snap.Accepted() != ""
	if epoch == "" && followsParent && hasNewEpoch {
		// The group has already switched to the new epoch, so report success and change nothing. A person, or
		// a script that runs after each restore, may accept the epoch late.
		oldPosition := snap.Position()
		return &adminv1.AcceptEpochResponse{
			Epoch:        cmp.Or(snap.Accepted(), oldPosition.GetEpoch()),
			Held:         oldPosition.GetEpoch(),
			HeldRevision: oldPosition.GetRevision(),
		}, nil
	}

	lossText := s.Node.EpochLoss(epoch)
	epoch, oldPosition, err := s.Node.AcceptEpoch(ctx, actor, epoch)
	if err != nil {
		return nil, err
	}

	s.Events.Normal("EpochAccepted", "",
		fmt.Sprintf("%s accepted epoch %s in place of epoch %s, which was held up to revision %d", actor, epoch,
			oldPosition.GetEpoch(), oldPosition.GetRevision()))
	return &adminv1.AcceptEpochResponse{
		Epoch:        epoch,
		Held:         oldPosition.GetEpoch(),
		HeldRevision: oldPosition.GetRevision(),
		Loses:        lossText,
	}, nil
}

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
