package promotion

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A release file lists the images that a product should have. Its name is that of the product, and stays the
// same from version to version. For each file that was applied, the catalog remembers a catalogv1.Released,
// with the file's SHA-256 and its rollout. These entries show whether a file is applied for the first time.

// FindReleased recognizes a release file that was applied before. There are three cases:
//   - The file is the one that was applied last. FindReleased returns a response with its rollout.
//   - The file was applied before the last one. FindReleased refuses it, or else a pipeline that applies all its
//     files would bring back an old release.
//   - The file is new, the request has no file, or it has the option --again. FindReleased returns nil, and the
//     caller plans the request as usual.
func (pl *Planner) FindReleased(
	ctx context.Context, req *adminv1.StartRolloutRequest,
) (*adminv1.StartRolloutResponse, error) {
	file := req.GetRelease()
	if file == nil {
		return nil, nil
	}
	if !pl.Node.WaitForLevel(ctx, feature.Plans) {
		return nil, status.Errorf(codes.FailedPrecondition, "release files can't be used yet: upgrade all members of %s first",
			pl.Config.Group)
	}

	snap := pl.Node.Catalog()
	appliedFiles := snap.Released(file.GetName())
	if req.GetAgain() || len(appliedFiles) == 0 {
		return nil, nil
	}

	lastApplied := lastReleased(appliedFiles, file.GetSha256())
	if lastApplied.GetRelease().GetSha256() == file.GetSha256() {
		return pl.existingResponse(ctx, snap, lastApplied, req.GetDryRun()), nil
	}

	for _, earlier := range slices.Backward(appliedFiles) {
		if earlier.GetRelease().GetSha256() != file.GetSha256() {
			continue
		}

		advice := "to go back to it, add --again"
		if rollbackReturnsTo(snap, appliedFiles, lastApplied, file.GetSha256()) {
			advice = "to go back, roll back " + lastApplied.GetRollout() + ", or add --again"
		}
		return nil, status.Errorf(codes.FailedPrecondition, "this file was released before, with rollout %s at %s, and %s "+
			"%s followed with rollout %s; %s", earlier.GetRollout(), overview.FormatTime(earlier.GetAt()), file.GetName(),
			lastApplied.GetRelease().GetVersion(), lastApplied.GetRollout(), advice)
	}
	return nil, nil
}

// existingResponse returns the response to a request that repeats the last applied release file. It returns nil
// for a dry run whose rollout is no longer kept, so that the dry run is planned as usual.
func (pl *Planner) existingResponse(
	ctx context.Context, snap *catalog.Snapshot, lastApplied *catalogv1.Released, isDryRun bool,
) *adminv1.StartRolloutResponse {
	if r, _ := snap.FindRollout(lastApplied.GetRollout()); r != nil {
		resp := &adminv1.StartRolloutResponse{Rollout: r, Existing: true}
		if isDryRun {
			resp.Versions = pl.Versions(ctx, r)
		}
		return resp
	}

	// The rollout is no longer kept. The catalog remembers only a summary.
	if isDryRun {
		return nil
	}
	summary := &catalogv1.Rollout{
		Id:      lastApplied.GetRollout(),
		Phase:   lastApplied.GetPhase(),
		Started: lastApplied.GetAt(),
		Release: lastApplied.GetRelease(),
	}
	return &adminv1.StartRolloutResponse{Rollout: summary, Existing: true}
}

// lastReleased returns the release that counts as the last one, for a request whose file has the hash fileHash.
// It skips releases that were rolled back, since the groups have returned to an earlier one. But it never skips
// the requested file itself, so a repeated request finds that file's rollout. If all releases are skipped, it
// returns the newest one.
//
// appliedFiles is ordered from old to new, and must not be empty.
func lastReleased(appliedFiles []*catalogv1.Released, fileHash string) *catalogv1.Released {
	for _, released := range slices.Backward(appliedFiles) {
		if released.GetRelease().GetSha256() == fileHash || isInEffect(released) {
			return released
		}
	}
	return appliedFiles[len(appliedFiles)-1]
}

// isInEffect reports whether a release was not rolled back, and is not rolling back now.
func isInEffect(released *catalogv1.Released) bool {
	return released.GetPhase() != catalog.RolloutRolledBack && released.GetPhase() != catalog.RolloutRollingBack
}

// rollbackReturnsTo reports whether the release last can be rolled back, and the groups would then have the file
// with the given hash. last must be an element of appliedFiles, which is ordered from old to new.
func rollbackReturnsTo(
	snap *catalog.Snapshot, appliedFiles []*catalogv1.Released, last *catalogv1.Released, fileHash string,
) bool {
	// A rollout is settled once its result is final.
	if r := snap.Rollout(last.GetRollout()); r == nil || r.GetSettled() {
		return false
	}

	// A rollback returns to the release that was in effect before.
	earlierFiles := appliedFiles[:slices.Index(appliedFiles, last)]
	for _, released := range slices.Backward(earlierFiles) {
		if isInEffect(released) {
			return released.GetRelease().GetSha256() == fileHash && released.GetPhase() == catalog.RolloutSucceeded
		}
	}
	return false
}

// CheckUnderWay refuses a release while another release of the same product is under way, unless the request
// has the option --supersede. The catalog alone would let both run if they have different tags.
func (pl *Planner) CheckUnderWay(req *adminv1.StartRolloutRequest) error {
	running := runningRolloutsOf(pl.Node.Catalog(), req.GetRelease())
	if len(running) == 0 || req.GetSupersede() {
		return nil
	}
	r := running[0]
	return status.Errorf(codes.FailedPrecondition, "%s %s is under way with rollout %s, which is %s: wait for its end, "+
		"or replace it with --supersede", r.GetRelease().GetName(), r.GetRelease().GetVersion(), r.GetId(), r.GetPhase())
}

// runningRolloutsOf returns the running rollouts whose release files have the same name as file. It returns
// none if file is nil.
func runningRolloutsOf(snap *catalog.Snapshot, file *catalogv1.ReleaseFile) []*catalogv1.Rollout {
	if file == nil {
		return nil
	}
	var rollouts []*catalogv1.Rollout
	for _, r := range snap.Rollouts() {
		if r.GetRelease().GetName() == file.GetName() && !catalog.Ended(r) {
			rollouts = append(rollouts, r)
		}
	}
	return rollouts
}

// SupersededRollouts returns the rollouts that a promotion of some items ends or takes refs from. These
// rollouts may have other refs, too. It returns nil unless the request has the option --supersede.
func (pl *Planner) SupersededRollouts(
	req *adminv1.StartRolloutRequest, items []*catalogv1.RolloutItem,
) (out []*catalogv1.Rollout) {
	if !req.GetSupersede() {
		return nil
	}

	snap := pl.Node.Catalog()
	var affected []*catalogv1.Rollout
	for _, item := range items {
		if r := snap.ActiveRollout(destinationRef(item)); r != nil {
			affected = append(affected, r)
		}
	}
	affected = append(affected, endedByRelease(snap, req.GetRelease(), req.GetOthers())...)

	seen := map[string]bool{}
	for _, r := range affected {
		if !seen[r.GetId()] {
			seen[r.GetId()] = true
			out = append(out, r)
		}
	}
	return out
}

// endedByRelease returns the rollouts that a new release file ends: the running rollouts of the same product,
// whatever their refs, except those that are rolling back. others is the value of the option --others.
func endedByRelease(snap *catalog.Snapshot, file *catalogv1.ReleaseFile, others string) []*catalogv1.Rollout {
	if others == catalog.OthersFinish {
		return nil // the user lets them continue
	}
	return slices.DeleteFunc(runningRolloutsOf(snap, file), isRollingBack)
}

// EndReplaced ends the other rollouts of successor's product that are still running. The catalog has already
// ended those that share a ref with successor, so only rollouts with different refs are left.
//
// others is the value of the option --others. It chooses whether the replaced rollouts are aborted, are rolled
// back, or continue. EndReplaced returns a warning for each rollout that it fails to end.
func (pl *Planner) EndReplaced(
	ctx context.Context, successor *catalogv1.Rollout, others, user string,
) (warnings []string) {
	for _, r := range endedByRelease(pl.Node.Catalog(), successor.GetRelease(), others) {
		if r.GetId() == successor.GetId() {
			continue
		}

		verb := catalog.SteerAbort
		if others == catalog.OthersRollback {
			verb = catalog.SteerRollback
		}
		steer := &catalogv1.SteerRollout{
			Id:     r.GetId(),
			Verb:   verb,
			Reason: fmt.Sprintf("replaced by %s %s", successor.GetRelease().GetName(), successor.GetRelease().GetVersion()),
		}
		change := &catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: steer}}
		if err := pl.Node.Change(ctx, user, change); err != nil {
			warnings = append(warnings, fmt.Sprintf("rollout %s continues: %s", r.GetId(), pl.Explainer.Summarize(err)))
		}
	}
	return warnings
}
