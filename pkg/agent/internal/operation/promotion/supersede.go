package promotion

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// With --supersede, a promotion takes its refs away from the rollouts that still have them. Such a rollout may have
// other refs, too. For example, it releases web and db, and a hotfix promotes only web. The option --others decides
// what happens to db:
//
//   - "finish": the old rollout continues with it.
//   - "rollback": the old rollout rolls it back.
//   - not set: the old rollout ends, and db stays as it is in each group.

// ReportSuperseded checks the options --supersede and --others of a promotion. The argument rollouts lists the
// rollouts that the promotion ends or takes refs from. ReportSuperseded adds each of them to resp, with a
// warning. It does not end them.
func (pl *Planner) ReportSuperseded(
	start *catalogv1.StartRollout, rollouts []*catalogv1.Rollout, resp *adminv1.StartRolloutResponse,
) error {
	snap := pl.Node.Catalog()
	resp.Warnings = append(resp.Warnings, stillPausedWarnings(snap.Rollouts(), start.GetRollout().GetItems())...)

	canChooseOthers := snap.Level() >= feature.FlexibleRollouts
	if err := checkOthersOption(start, canChooseOthers); err != nil {
		return err
	}
	if !start.GetSupersede() {
		return nil
	}

	file := start.GetRollout().GetRelease()
	for _, r := range rollouts {
		subject := warningSubject(file, r.GetRelease())
		summary := summarizeSuperseded(r, start.GetRollout().GetItems())
		resp.Superseded = append(resp.Superseded, summary)
		effect := describeSuperseded(r, summary, start.GetOthers(), canChooseOthers)
		resp.Warnings = append(resp.Warnings, subject+" "+effect)
	}
	return nil
}

// checkOthersOption checks the option --others. canChooseOthers is true if the feature level supports it.
func checkOthersOption(start *catalogv1.StartRollout, canChooseOthers bool) error {
	others := start.GetOthers()
	switch {
	case others == "":
		return nil
	case !start.GetSupersede():
		return status.Error(codes.InvalidArgument, "what happens to the other refs can be chosen only with --supersede")
	case others != catalog.OthersFinish && others != catalog.OthersRollback:
		return status.Errorf(codes.InvalidArgument, "--others %q: write %s or %s", others, catalog.OthersFinish,
			catalog.OthersRollback)
	case !canChooseOthers:
		return UpgradeRequired("choose what happens to the other refs")
	}
	return nil
}

// warningSubject returns the words with which the warning about a superseded rollout begins. file and
// supersededFile are the release files of the new and the old rollout. Both may be nil.
func warningSubject(file, supersededFile *catalogv1.ReleaseFile) string {
	if file == nil {
		return "this"
	}

	// Name the option, since "release diff" displays the same warning, although it ends no rollout.
	isSameVersion := file.GetName() == supersededFile.GetName() && file.GetVersion() == supersededFile.GetVersion()
	if isSameVersion && file.GetSha256() != supersededFile.GetSha256() {
		return "with --supersede, this changed file"
	}
	return "with --supersede, this release"
}

// stillPausedWarnings warns of paused rollouts that the promotion of items does not resume. For example, a
// hotfix took a ref from a paused rollout and then failed. A new promotion of that ref replaces only the
// hotfix, so the first rollout stays paused.
func stillPausedWarnings(rollouts []*catalogv1.Rollout, items []*catalogv1.RolloutItem) (warnings []string) {
	for _, r := range rollouts {
		var lost []string
		for _, item := range r.GetItems() {
			if item.GetSupersededBy() != "" && hasRef(items, destinationRef(item)) {
				lost = append(lost, item.GetRepository()+":"+item.GetTag())
			}
		}

		if len(lost) > 0 && r.GetPhase() == catalog.RolloutPaused {
			warnings = append(warnings, fmt.Sprintf("rollout %s, which had %s at first, stays paused: resume it to continue with its "+
				"other refs", r.GetId(), strings.Join(lost, ", ")))
		}
	}
	return warnings
}

// hasRef reports whether one of the items moves a ref.
func hasRef(items []*catalogv1.RolloutItem, ref catalog.Ref) bool {
	return slices.ContainsFunc(items, func(item *catalogv1.RolloutItem) bool { return destinationRef(item) == ref })
}

// isRollingBack reports whether a rollout is rolling back, or will when it is resumed.
func isRollingBack(r *catalogv1.Rollout) bool {
	return r.GetPhase() == catalog.RolloutRollingBack || r.GetResumePhase() == catalog.RolloutRollingBack
}

// UpgradeRequired returns the error for an action that needs a newer version at every member of headquarters.
// action completes a sentence that begins with "to".
func UpgradeRequired(action string) error {
	return status.Error(codes.FailedPrecondition, "to "+action+", upgrade all members of headquarters first")
}

// summarizeSuperseded describes a rollout that loses the refs of some items. In the result, Left lists the
// rollout's other refs, and is empty if it is rolling back. Released counts the groups in which it has begun
// to release.
func summarizeSuperseded(r *catalogv1.Rollout, items []*catalogv1.RolloutItem) *adminv1.SupersededRollout {
	summary := &adminv1.SupersededRollout{Id: r.GetId(), Phase: r.GetPhase(), Groups: uint32(len(r.GetGroups()))}
	for _, item := range r.GetItems() {
		lost := item.GetSupersededBy() != "" || hasRef(items, destinationRef(item))
		if !lost && !isRollingBack(r) {
			summary.Left = append(summary.Left, item.GetRepository()+":"+item.GetTag())
		}
	}

	for _, g := range r.GetGroups() {
		if gotRelease := g.GetAttempts() > 0; gotRelease {
			summary.Released++
		}
	}
	return summary
}

// describeSuperseded describes the effect of a promotion on the rollout r, as a sentence without its subject.
// others is the value of the option --others, and canChooseOthers is true if the feature level supports that
// option.
func describeSuperseded(
	r *catalogv1.Rollout, summary *adminv1.SupersededRollout, others string, canChooseOthers bool,
) string {
	which := identifyRollout(r)
	otherRefs := strings.Join(summary.GetLeft(), ", ")
	hasOtherRefs := otherRefs != ""

	switch {
	case hasOtherRefs && others == catalog.OthersFinish:
		if r.GetPhase() == catalog.RolloutPaused {
			return fmt.Sprintf("takes refs from %s; resume it to continue with %s", which, otherRefs)
		}
		return fmt.Sprintf("takes refs from %s; it continues with %s", which, otherRefs)
	case hasOtherRefs && others == catalog.OthersRollback:
		return fmt.Sprintf("ends %s; it rolls back %s", which, otherRefs)
	case summary.GetReleased() == 0:
		return fmt.Sprintf("ends %s; it has released nothing yet", which)
	case isRollingBack(r) && canChooseOthers:
		// The feature level that added --others also lets a superseded rollback finish in all groups.
		return fmt.Sprintf("ends %s; its groups still go back, until the new waves reach them", which)
	case !hasOtherRefs:
		return fmt.Sprintf("ends %s; what it has released stays until the new waves reach it", which)
	}

	text := fmt.Sprintf("ends %s; %s stay half way, with its release in %d of %d groups", which, otherRefs, summary.GetReleased(),
		summary.GetGroups())
	if canChooseOthers {
		text += ": to complete them, use --others finish, and to undo them, --others rollback"
	}
	return text
}

// identifyRollout names a rollout in a warning, with its progress, its product and who started it.
func identifyRollout(r *catalogv1.Rollout) string {
	phase := r.GetPhase()
	if i := int(r.GetWave()); i < len(r.GetWaves()) {
		phase += fmt.Sprintf(", wave %d of %d %s", i+1, len(r.GetWaves()), r.GetWaves()[i].GetName())
	}
	product := ""
	if f := r.GetRelease(); f != nil {
		product = " of " + f.GetName() + " " + f.GetVersion()
	}
	return fmt.Sprintf("rollout %s (%s)%s, which %s started at %s", r.GetId(), phase, product, r.GetActor(),
		overview.FormatTime(r.GetStarted()))
}
