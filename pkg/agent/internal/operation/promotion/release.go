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

// A release file says what a product should be. Its name stays the same from version to version, so the last rollout
// of that name tells whether a file is applied for the first time.

// FindReleased returns the answer to a request whose release file was applied before; nil if a rollout has to start. An
// old file does not come back without again: a pipeline may apply all the files that it finds.
func (pl *Planner) FindReleased(ctx context.Context, req *adminv1.StartRolloutRequest) (*adminv1.StartRolloutResponse, error) {
	file := req.GetRelease()
	if file == nil {
		return nil, nil
	}
	if !pl.Node.WaitForLevel(ctx, feature.Plans) {
		return nil, status.Errorf(codes.FailedPrecondition, "release files can't be used yet: upgrade all members of %s first",
			pl.Config.Group)
	}
	snap := pl.Node.Catalog()
	past := snap.Released(file.GetName())
	if req.GetAgain() || len(past) == 0 {
		return nil, nil
	}
	last := lastReleased(past, file.GetSha256())
	if last.GetRelease().GetSha256() == file.GetSha256() {
		r, _ := snap.FindRollout(last.GetRollout()) // else it is shown as it is remembered
		resp := &adminv1.StartRolloutResponse{Rollout: r, Existing: true}
		switch {
		case resp.GetRollout() != nil && req.GetDryRun():
			resp.Versions = pl.Versions(ctx, resp.GetRollout())
		case req.GetDryRun():
			return nil, nil // compare the file, since the rollout is no longer kept
		case resp.GetRollout() == nil:
			resp.Rollout = &catalogv1.Rollout{
				Id:      last.GetRollout(),
				Phase:   last.GetPhase(),
				Started: last.GetAt(),
				Release: last.GetRelease(),
			}
		}
		return resp, nil
	}
	for _, earlier := range slices.Backward(past) {
		if earlier.GetRelease().GetSha256() == file.GetSha256() {
			advice := "to go back to it, add --again"
			if r := snap.Rollout(last.GetRollout()); r != nil && !r.GetSettled() && directlyFollows(past, last, file.GetSha256()) {
				advice = "to go back, roll back " + last.GetRollout() + ", or add --again"
			}
			return nil, status.Errorf(codes.FailedPrecondition, "this file was released before, with rollout %s at %s, and %s "+
				"%s followed with rollout %s; %s", earlier.GetRollout(), overview.FormatTime(earlier.GetAt()), file.GetName(),
				last.GetRelease().GetVersion(), last.GetRollout(), advice)
		}
	}
	return nil, nil
}

// lastReleased returns the last release, which says what the groups show. What was rolled back since a file was released
// does not count: the groups show that again.
func lastReleased(past []*catalogv1.Released, fileHash string) *catalogv1.Released {
	for _, released := range slices.Backward(past) {
		if released.GetRelease().GetSha256() == fileHash || isInEffect(released) {
			return released
		}
	}
	return past[len(past)-1]
}

// isInEffect reports whether a release was not rolled back.
func isInEffect(released *catalogv1.Released) bool {
	return released.GetPhase() != catalog.RolloutRolledBack && released.GetPhase() != catalog.RolloutRollingBack
}

// directlyFollows reports whether the groups had a file just before a release, so that they return to it when that is rolled back.
func directlyFollows(past []*catalogv1.Released, next *catalogv1.Released, fileHash string) bool {
	for _, released := range slices.Backward(past[:slices.Index(past, next)]) {
		if isInEffect(released) {
			return released.GetRelease().GetSha256() == fileHash && released.GetPhase() == catalog.RolloutSucceeded
		}
	}
	return false
}

// CheckUnderWay refuses a release while another one of the same product is under way, unless it may replace that. They
// may have different tags, and then the catalog would let both go on.
func (pl *Planner) CheckUnderWay(req *adminv1.StartRolloutRequest) error {
	for _, r := range runningRolloutsOf(pl.Node.Catalog(), req.GetRelease()) {
		if !req.GetSupersede() {
			return status.Errorf(codes.FailedPrecondition, "%s %s is under way with rollout %s, which is %s: wait for its end, "+
				"or replace it with --supersede", r.GetRelease().GetName(), r.GetRelease().GetVersion(), r.GetId(), r.GetPhase())
		}
	}
	return nil
}

// runningRolloutsOf returns the running rollouts of other files of a release.
func runningRolloutsOf(snap *catalog.Snapshot, file *catalogv1.ReleaseFile) []*catalogv1.Rollout {
	return slices.DeleteFunc(snap.Rollouts(), func(r *catalogv1.Rollout) bool {
		return file == nil || r.GetRelease().GetName() != file.GetName() || catalog.Ended(r)
	})
}

// SupersededRollouts returns the rollouts that a promotion of some items ends or takes refs from. They may have other refs, too.
func (pl *Planner) SupersededRollouts(req *adminv1.StartRolloutRequest, items []*catalogv1.RolloutItem) (out []*catalogv1.Rollout) {
	if !req.GetSupersede() {
		return nil
	}
	snap := pl.Node.Catalog()
	add := func(r *catalogv1.Rollout) {
		if r != nil && !slices.ContainsFunc(out, func(x *catalogv1.Rollout) bool { return x.GetId() == r.GetId() }) {
			out = append(out, r)
		}
	}
	for _, it := range items {
		add(snap.ActiveRollout(catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}))
	}
	for _, r := range endedByRelease(snap, req.GetRelease(), req.GetOthers()) {
		add(r)
	}
	return out
}

// endedByRelease returns the rollouts that a release ends even if it has none of their refs. Those that are rolling back
// continue.
func endedByRelease(snap *catalog.Snapshot, file *catalogv1.ReleaseFile, others string) []*catalogv1.Rollout {
	if others == catalog.OthersFinish {
		return nil
	}
	return slices.DeleteFunc(runningRolloutsOf(snap, file), isRollingBack)
}

// EndReplaced ends the rollouts that a new one replaces although they have none of its refs. The catalog has ended the
// others. others is as in the request: what they have released stays, goes back, or goes on.
func (pl *Planner) EndReplaced(ctx context.Context, successor *catalogv1.Rollout, others, user string) (warnings []string) {
	for _, r := range endedByRelease(pl.Node.Catalog(), successor.GetRelease(), others) {
		if r.GetId() == successor.GetId() {
			continue
		}
		verb := catalog.SteerAbort
		if others == catalog.OthersRollback {
			verb = catalog.SteerRollback
		}
		if err := pl.Node.Change(ctx, user, &catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{
			Id:     r.GetId(),
			Verb:   verb,
			Reason: fmt.Sprintf("replaced by %s %s", successor.GetRelease().GetName(), successor.GetRelease().GetVersion()),
		}}}); err != nil {
			warnings = append(warnings, fmt.Sprintf("rollout %s continues: %s", r.GetId(), pl.Explainer.Summarize(err)))
		}
	}
	return warnings
}
