package tree

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/lost"
)

// This file finishes a restore at the leader of headquarters. A restored catalog (see restore.go) lacks the
// changes since its backup, but the groups below still have them. They return them with Remind calls (see
// lost_changes.go), and the leader collects these answers (see recovery_answers.go). To finish the restore, the
// leader takes the lost changes back into its catalog, and then lets the groups follow its new epoch.
//
// The catalog stores the progress in a Recovery message. Its phase is one of these:
//
//	LOADING      the backup is still being written to the raft log
//	WAITING      the groups answer, until a person calls FinishRestore with an order (the options of the command)
//	FINISHING    the groups answer, and the leader then finishes by itself (finishAutomatically)
//	UNSPECIFIED  the restore is finished; only now does headquarters publish and serve its groups
//	REPLACED     a group has followed a successor of this headquarters
//
// The restored headquarters is the successor of the former one, and its succession is the number of finished
// restores that have led to it. A rival is another successor that some groups follow. The whole model is in
// internal/rules/recovery/DESIGN.md.
//
// FinishRestore is the entry point. It calls applyRecoveryOrder, whose main step is finishRestoreLocked: plan
// (planFinish), look for reasons to refuse (checkFinish), commit the lost changes (takeBack), and end the phase.

const (
	// maxHeldRepositories limits the list of repositories whose pushes wait for a policy. Above it, the pushes
	// to all repositories wait.
	maxHeldRepositories = 900
	// takeBackBatch is the number of records that are taken back in one entry of the log.
	takeBackBatch = 100
	// maxAnswerGraces times Timeouts.Grace is how long a restore that finishes by itself waits for the groups.
	maxAnswerGraces = 3
)

// FinishRestore reports what the groups have beyond the backup from which this headquarters was restored.
// Unless order is a dry run, it also takes those changes back into the catalog, and lets the groups follow the
// new epoch. It may be repeated after any error, and also after it has succeeded.
//
// After [ErrNotRoot], nothing was done. An [ErrRefused] gives the reason why the restore can't be finished.
func (n *Node) FinishRestore(
	ctx context.Context, actor string, order *treev1.RecoveryOrder,
) (*treev1.RecoveryReport, error) {
	l := n.leadership.Load()
	if l == nil {
		return nil, ErrNotRoot
	}

	report, err := l.applyRecoveryOrder(ctx, actor, order)
	if err != nil {
		return nil, err
	}
	l.addBlockers(report)

	// Wait until the first group follows the new epoch, if some group that has answered can follow by itself.
	// The groups in Unsigned need a person, because they can't verify this headquarters.
	followsSoon := func(group string) bool { return !slices.Contains(report.Unsigned, group) }
	if !order.GetDryRun() && slices.ContainsFunc(report.GetAnswered(), followsSoon) {
		l.awaitFollower(ctx)
	}
	report.Unfollowed = recovery.IsUnfollowed(n.Catalog().Recovery())
	return report, nil
}

// applyRecoveryOrder checks that there is a restore to finish, and carries out an order. The returned report
// does not have the blockers yet: see addBlockers.
func (l *leadership) applyRecoveryOrder(
	ctx context.Context, actor string, order *treev1.RecoveryOrder,
) (*treev1.RecoveryReport, error) {
	n := l.node
	if err := l.restoreLock.Lock(ctx); err != nil {
		return nil, err
	}
	defer l.restoreLock.Unlock()

	snap := n.Catalog()
	state := snap.Recovery()
	switch {
	case recovery.IsReplaced(state):
		return nil, checkNotReplaced(snap)
	case state == nil || !n.cfg.isHeadquarters():
		return nil, refused("no catalog was restored at %s; run 'fanoutctl restore FILE' on the new machine first",
			n.cfg.Site)
	case state.GetPhase() == catalogv1.Recovery_PHASE_LOADING:
		return nil, refused("the restore was interrupted; run 'fanoutctl catalog restore FILE' again")
	}

	report, err := l.finishRestoreLocked(ctx, actor, snap, order)
	if err != nil {
		return nil, err
	}
	if !order.GetDryRun() {
		if err := l.amendRecovery(ctx, actor, order); err != nil {
			return nil, err
		}
	}
	return report, nil
}

// finishRestoreLocked takes the lost changes back and ends the restore. For a dry run, it only returns the
// report. If the restore is already finished, it returns the earlier report, as far as this leader has it. The
// caller must hold restoreLock.
func (l *leadership) finishRestoreLocked(
	ctx context.Context, actor string, snap *catalog.Snapshot, order *treev1.RecoveryOrder,
) (*treev1.RecoveryReport, error) {
	answers := l.answersFor(snap)
	if !recovery.IsPending(snap.Recovery()) {
		return answers.finishedReport(), nil
	}

	// Look for the former headquarters, because the restore must not end while that one still answers. former
	// is its address, or empty if it does not answer.
	former := l.node.findFormer(ctx, snap, &treev1.IdentifyRequest{})
	if ctx.Err() != nil { // the search was cut short
		return nil, context.Cause(ctx)
	}
	// Read the catalog again, because more purges and groups may have arrived during the search.
	snap = l.node.Catalog()
	report, changes := answers.planFinish(snap, l.node.expectedGroups(snap), l.node.cfg.Group)
	report.Former = former
	if order.GetDryRun() {
		return report, nil
	}
	if err := checkFinish(report, order); err != nil {
		return nil, err
	}

	// Some groups may have followed another restore of the same backup. Leave its revisions behind before any record
	// is taken back.
	followed := func(r *catalogv1.Recovery) { r.Succession = report.GetSuccession() - 1 }
	if err := l.changeRecovery(ctx, actor, followed); err != nil {
		return nil, err
	}

	// The phase changes last, so the next leader can repeat all of this after a crash.
	if err := l.takeBack(ctx, actor, changes); err != nil {
		return nil, err
	}
	if err := l.markRestoreFinished(ctx, actor, snap, report); err != nil {
		return nil, err
	}

	report.Finished = true
	answers.keepOnlyReport(report)
	return report, nil
}

// markRestoreFinished commits the end of the restore, with the succession and the rivals of report.
func (l *leadership) markRestoreFinished(
	ctx context.Context, actor string, snap *catalog.Snapshot, report *treev1.RecoveryReport,
) error {
	return l.changeRecovery(ctx, actor, func(r *catalogv1.Recovery) {
		r.Phase = catalogv1.Recovery_PHASE_UNSPECIFIED
		r.FormerAlive = ""
		if snap.Level() >= feature.UndecidedTags {
			r.AwaitedGroups = l.node.possibleFollowers(snap, report)
			r.FinishedAt = timestamppb.New(l.node.cfg.Env.Now())
		}
		// The former headquarters is probed only if a group may follow this one.
		if len(r.AwaitedGroups) == 0 {
			r.FormerAddresses = nil
		}
		r.Succession = report.GetSuccession()
		r.Replaces = report.GetRivals()
	})
}

// takeBackChanges wraps each TakeBack in a change of the catalog.
func takeBackChanges(taken []*catalogv1.TakeBack) (changes []*catalogv1.Change) {
	for _, t := range taken {
		changes = append(changes, &catalogv1.Change{Kind: &catalogv1.Change_TakeBack{TakeBack: t}})
	}
	return changes
}

// takeBack commits changes that the backup lacked, in batches. If the catalog refuses a change, that is only
// logged, because the sites then keep their tags. But if the record of a late answer has changed since the decision, it
// returns errAttachAgain, so that the child repeats its answer.
func (l *leadership) takeBack(ctx context.Context, actor string, changes []*catalogv1.Change) error {
	for batch := range slices.Chunk(changes, takeBackBatch) {
		results, err := l.propose(ctx, actor, batch)
		if err != nil {
			return err
		}

		for _, r := range results {
			if errors.Is(r.Err, catalog.ErrConflict) {
				return errAttachAgain
			}
			if r.Err != nil {
				l.node.log.Warn("a change since the backup is not taken back", "error", r.Err)
			}
		}
	}
	return nil
}

// checkFinish returns an error if the report has a reason not to finish the restore, and order does not
// override that reason.
func checkFinish(report *treev1.RecoveryReport, order *treev1.RecoveryOrder) error {
	if report.GetFormer() != "" {
		return refused("the old headquarters still answers at %s; if this is no drill, stop its agents first",
			report.GetFormer())
	}

	for _, rival := range report.GetRivals() {
		if !slices.Contains(order.GetReplace(), rival) {
			return refused("some groups follow another restored headquarters; to replace that one, stop it and run "+
				"'fanoutctl restore --finish --replace %s'", rival)
		}
	}

	if len(report.GetMissing()) > 0 && !order.GetSkipOffline() {
		return refused("there is no answer yet from %s; wait, upgrade older agents there, or add --skip-offline",
			phrase.List(report.GetMissing(), maxNamedLosses))
	}
	return nil
}

// amendRecovery stores the decisions of an order that a person can also make after the restore is finished:
// that no policy is missing, and which rivals this headquarters replaces.
func (l *leadership) amendRecovery(ctx context.Context, actor string, order *treev1.RecoveryOrder) error {
	return l.changeRecovery(ctx, actor, func(r *catalogv1.Recovery) {
		if order.GetWithoutPolicies() {
			r.Held = nil
			r.LostVerifiers = nil
			r.WithoutPolicies = true
		}
		for _, rival := range order.GetReplace() {
			if !slices.Contains(r.Replaces, rival) {
				r.Replaces = append(r.Replaces, rival)

				// Each replaced rival raises the succession, so that its groups follow this headquarters.
				r.Succession++
			}
		}
	})
}

func hasPolicy(snap *catalog.Snapshot, repository string) bool {
	return snap.PolicyFor(repository) != nil
}

// holdRepository adds the repository of rec to state.Held, if rec suggests that the repository has lost its
// policy in the restore. Pushes to a held repository wait until it has a policy again, or until a person
// confirms that no policy is missing (WithoutPolicies).
//
// rec comes from a group below. It needs no signature, because at worst pushes wait for a person.
func holdRepository(state *catalogv1.Recovery, snap *catalog.Snapshot, rec *catalogv1.Record) {
	repo := rec.GetRepository()
	if state.GetWithoutPolicies() || !lost.SuggestsPolicy(rec) {
		return
	}
	if hasPolicy(snap, repo) || catalog.MatchPatterns(state.Held, nil /* exclude */, repo) {
		return
	}

	state.Held = append(state.Held, repo)
	if len(state.Held) > maxHeldRepositories {
		state.Held = []string{"**"} // the pattern for all repositories
	}
}

// changeRecovery calls change on a copy of the group's Recovery, and commits the result if it differs. If the
// stored value has changed in the meantime, it starts again, so change may be called several times.
func (l *leadership) changeRecovery(ctx context.Context, actor string, change func(*catalogv1.Recovery)) error {
	for {
		stored := l.node.Catalog().Recovery()
		before := cmp.Or(stored, &catalogv1.Recovery{})
		next := proto.CloneOf(before)
		change(next)
		if proto.Equal(before, next) {
			return nil
		}

		set := &catalogv1.SetRecovery{Expect: stored, Recovery: next}
		results, err := l.propose(ctx, actor, []*catalogv1.Change{
			{Kind: &catalogv1.Change_SetRecovery{SetRecovery: set}},
		})
		if err != nil {
			return err
		}
		if !errors.Is(results[0].Err, catalog.ErrConflict) {
			return results[0].Err
		}
	}
}

// finishWhenAnswered finishes a restore that is meant to finish without a person (PHASE_FINISHING). It first
// waits until all groups have answered, or have had enough time to answer. If there is no such restore, it
// returns nil at once.
func (l *leadership) finishWhenAnswered(ctx context.Context) error {
	n := l.node
	began := time.Now()
	for ready := false; !ready; {
		snap := n.Catalog()
		if !finishesByItself(snap) {
			return nil
		}
		ready = l.hasWaitedEnough(snap, time.Since(began))

		// Pause even when ready, so that the last child can report the groups below it.
		if !pause(ctx, n.cfg.Timeouts.Stream) {
			return context.Cause(ctx)
		}
	}
	// The phase may have changed during the last pause.
	if !finishesByItself(n.Catalog()) {
		return nil
	}

	_, err := n.FinishRestore(ctx, leaderActor, &treev1.RecoveryOrder{SkipOffline: true})
	if !errors.Is(err, ErrRefused) {
		return err
	}

	// After a refusal, only a person may finish the restore. This restore may be a drill (a rehearsal beside
	// the real headquarters), which must not finish by itself later, when the real one has a short outage.
	n.log.Warn("the restore waits for 'fanoutctl restore --finish'", "error", err)
	return l.changeRecovery(ctx, leaderActor, func(r *catalogv1.Recovery) {
		if r.Phase == catalogv1.Recovery_PHASE_FINISHING {
			r.Phase = catalogv1.Recovery_PHASE_WAITING
		}
	})
}

// finishesByItself reports whether the catalog has a restore that is meant to finish without a person.
func finishesByItself(snap *catalog.Snapshot) bool {
	return snap.Recovery().GetPhase() == catalogv1.Recovery_PHASE_FINISHING
}

// hasWaitedEnough reports whether a restore that has waited for the groups for some time may finish.
func (l *leadership) hasWaitedEnough(snap *catalog.Snapshot, waited time.Duration) bool {
	grace := l.node.cfg.Timeouts.Grace
	if !l.haveAllAnswered(snap) {
		return waited > maxAnswerGraces*grace
	}

	// Every restored catalog has at least one ancestor, and the last one is the saved epoch.
	ancestors := snap.Ancestors()
	saved := ancestors[len(ancestors)-1]
	// An adopted catalog comes from a group below, and does not list the other groups. Give them time to attach.
	if saved.GetAdopted() {
		return waited > grace
	}
	return true
}

// finishAutomatically repeats finishWhenAnswered until it succeeds or the term ends. In the latter case, the
// next leader continues.
func (l *leadership) finishAutomatically() {
	for {
		err := l.finishWhenAnswered(l.ctx)
		if err == nil || !pause(l.ctx, l.node.cfg.Timeouts.Backoff) {
			return
		}
		l.node.log.Warn("finishing the restore", "error", err)
	}
}
