package tree

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/tree/internal/lost"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

// This file finishes a restore at the leader of headquarters. A restored catalog (see restore.go) lacks the
// changes since its backup, but the groups below still have them. They return them with Remind calls (see
// lost_changes.go), and the leader collects these answers. To finish the restore, the leader takes the lost
// changes back into its catalog, and then lets the groups follow its new epoch.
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
	// maxReportedRefs limits each list of refs in a report.
	maxReportedRefs = 200
	// maxHeldRepositories limits the list of repositories whose pushes wait for a policy. Above it, the pushes
	// to all repositories wait.
	maxHeldRepositories = 900
	// maxSuccession limits the succession that a child may report, so that the next number can't overflow.
	maxSuccession = 1 << 20
	// takeBackBatch is the number of records that are taken back in one entry of the log.
	takeBackBatch = 100
	// maxAnswerGraces times Timeouts.Grace is how long a restore that finishes by itself waits for the groups.
	maxAnswerGraces = 3
)

// recoveryAnswers has what the children have returned to this leader for one restored epoch. It is in memory
// only, because the children send everything again to a new leader.
type recoveryAnswers struct {
	epoch string

	// mu guards the fields below.
	mu sync.Mutex
	// records are the verified records that the backup lacks.
	records lost.Records
	// byGroup has the final answer of each child that has returned everything, by the child's path.
	byGroup map[string]*treev1.RecoveryAnswer
	// unverified counts the records that were ignored, because they could not be verified.
	unverified uint32
	// report is set when this leader has finished the restore.
	report *treev1.RecoveryReport
}

// answersFor returns the answers for the epoch of a catalog. It drops the answers for any other epoch.
func (l *leadership) answersFor(snap *catalog.Snapshot) *recoveryAnswers {
	l.mu.Lock()
	defer l.mu.Unlock()

	epoch := snap.Position().GetEpoch()
	if l.recoveryAnswers == nil || l.recoveryAnswers.epoch != epoch {
		l.recoveryAnswers = &recoveryAnswers{
			epoch:   epoch,
			records: lost.NewRecords(),
			byGroup: map[string]*treev1.RecoveryAnswer{},
		}
	}
	return l.recoveryAnswers
}

// add stores the verified records of a child's request. The child's last request also has its final answer,
// which is stored too.
func (a *recoveryAnswers) add(snap *catalog.Snapshot, req *treev1.RemindRequest, verified []*catalogv1.Record) {
	a.mu.Lock()
	defer a.mu.Unlock()

	for _, rec := range verified {
		a.records.Add(recovery.HistoryOf(snap), req.GetGroup(), rec)
	}
	a.unverified += uint32(len(req.GetRecords()) - len(verified))
	if req.GetAnswer() != nil {
		a.byGroup[req.GetGroup()] = req.GetAnswer()
	}
}

// purgeFor returns the change that repeats the purge which a verified record proves, and its author. The change may be nil.
func (a *recoveryAnswers) purgeFor(snap *catalog.Snapshot, rec *catalogv1.Record) (_ *catalogv1.Unpublish, actor string) {
	a.mu.Lock()
	defer a.mu.Unlock()

	return a.records.Purge(snap, rec)
}

// decideLate returns the changes for a part of a child's answer that arrives after the end of the restore.
func (a *recoveryAnswers) decideLate(
	snap *catalog.Snapshot, child string, verified []*catalogv1.Record, tree lost.Tree,
) []*catalogv1.TakeBack {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.records.Clear()
	for _, rec := range verified {
		a.records.Add(recovery.HistoryOf(snap), child, rec)
	}
	return a.records.DecideLate(snap, tree)
}

// missingGroups returns the paths of the groups that are directly below headquarters and have not sent their
// final answer.
func (a *recoveryAnswers) missingGroups(groups []*catalogv1.Group, headquarters string) (paths []string) {
	a.mu.Lock()
	defer a.mu.Unlock()

	for _, g := range groups {
		if grouppath.Parent(g.GetPath()) == headquarters && a.byGroup[g.GetPath()] == nil {
			paths = append(paths, g.GetPath())
		}
	}
	return paths
}

// GroupsHaveAnswered reports whether all groups directly below a restored headquarters have returned their
// changes since the backup to this leader. It returns false if this member is not the leader, or while the
// backup is still being loaded.
func (n *Node) GroupsHaveAnswered() bool {
	l := n.leadership.Load()
	snap := n.Catalog()
	if l == nil || snap.Recovery().GetPhase() == catalogv1.Recovery_PHASE_LOADING {
		return false
	}
	return l.haveAllAnswered(snap)
}

// haveAllAnswered reports whether all expected groups directly below headquarters have sent their final answer.
func (l *leadership) haveAllAnswered(snap *catalog.Snapshot) bool {
	missing := l.answersFor(snap).missingGroups(l.node.expectedGroups(snap), l.node.cfg.Group)
	return len(missing) == 0
}

// expectedGroups returns the groups below headquarters that a restore must take into account. It leaves out a
// group if all its sites are revoked and there is no contact with the group (Lost). A revocation alone is not
// enough, because a revoked site may have joined again.
func (n *Node) expectedGroups(snap *catalog.Snapshot) (groups []*catalogv1.Group) {
	revoked := map[string]bool{}
	for _, r := range snap.Access().GetRevocations() {
		revoked[r.GetId()] = true
	}

	healthView := n.Health()
	for g := range snap.Groups() {
		isGone := areAllSitesRevoked(g, revoked) && healthView.Group(g.GetPath()).GetLost()
		if !isGone {
			groups = append(groups, g)
		}
	}
	return groups
}

// areAllSitesRevoked reports whether a group has sites, and revoked has the ID of each of them.
func areAllSitesRevoked(g *catalogv1.Group, revoked map[string]bool) bool {
	for _, s := range g.GetSites() {
		id := identity.ID{Group: g.GetPath(), Site: s.GetSite()}
		if !revoked[id.String()] {
			return false
		}
	}
	return len(g.GetSites()) > 0
}

// planFinish returns a report of what finishing the restore would do, and the changes that must be committed
// before it is finished. groups are the expected groups, and headquarters is the path of this group.
func (a *recoveryAnswers) planFinish(
	snap *catalog.Snapshot, groups []*catalogv1.Group, headquarters string,
) (*treev1.RecoveryReport, []*catalogv1.Change) {
	report := &treev1.RecoveryReport{
		Missing:    a.missingGroups(groups, headquarters),
		Succession: snap.Recovery().GetSuccession() + 1,
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	a.reportAnswers(report)
	tree := lost.Tree{Headquarters: headquarters, Groups: groups, Absent: report.Missing}
	takenBack, undecided := a.records.Decide(snap, tree)
	changes := takeBackChanges(takenBack)
	reportRefs(report, takenBack, undecided)
	report.LostBudgets = a.lostBudgets(snap)

	// Take back the freeze of headquarters, if the groups have one that ends later than the restored one.
	freeze := a.commonFreeze()
	endsLater := freeze.GetUntil().AsTime().After(snap.Freeze().GetUntil().AsTime())
	if freeze.GetGroup() == headquarters && endsLater {
		report.Settings = append(report.Settings, "the freeze of "+headquarters)
		changes = append(changes, &catalogv1.Change{
			Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{Freeze: freeze}},
		})
	}
	return report, changes
}

// reportAnswers adds to a report which groups have answered, and which rivals they follow. The caller must hold
// a.mu.
func (a *recoveryAnswers) reportAnswers(report *treev1.RecoveryReport) {
	report.Answered = slices.Sorted(maps.Keys(a.byGroup))
	report.Unverified = a.unverified
	for _, group := range report.Answered {
		answer := a.byGroup[group]
		if rival := answer.GetRival(); rival != "" && !slices.Contains(report.Rivals, rival) {
			report.Rivals = append(report.Rivals, rival)
		}
		// The new succession must be higher than that of any headquarters that a group has followed.
		followed := min(answer.GetSuccession(), maxSuccession)
		report.Succession = max(report.Succession, followed+1)
	}
}

// reportRefs adds to a report the refs that are taken back, newest first, and the undecided refs. A ref is
// undecided if a person must choose its image, for example because the groups have different ones. The record
// of such a ref may be taken back too, but the report lists the ref only as undecided.
func reportRefs(report *treev1.RecoveryReport, takenBack []*catalogv1.TakeBack, undecided []*treev1.NewerRef) {
	for _, t := range slices.Backward(takenBack) {
		if t.GetUndecided() || len(t.GetReached()) > 0 {
			continue
		}
		report.TakenTotal++
		if len(report.Taken) < maxReportedRefs {
			report.Taken = append(report.Taken, describeTaken(t.GetRecord()))
		}
	}

	report.UndecidedTotal = uint32(len(undecided))
	report.Undecided = undecided[:min(len(undecided), maxReportedRefs)]
}

// describeTaken describes a record that is taken back, for the report. It lists the image that groups have by
// default, and then each staged image (Releases) with the groups that have it instead. A tombstone, the record
// of a ref that is deleted for all groups, has one entry with an empty digest.
func describeTaken(rec *catalogv1.Record) *treev1.NewerRef {
	out := &treev1.NewerRef{Ref: catalog.RefOf(rec).String()}
	if !rec.GetDeleted() || catalog.Tombstone(rec) {
		out.Images = append(out.Images, &treev1.ShownImage{Digest: catalog.TagDigest(rec)})
	}
	for _, staged := range rec.GetReleases() {
		out.Images = append(out.Images, &treev1.ShownImage{
			Digest: staged.GetTarget().GetDigest(),
			Groups: staged.GetGroups(),
		})
	}
	return out
}

// lostBudgets returns the names of the budgets that some group has, and that the restored catalog lacks or has
// with other values. The caller must hold a.mu.
func (a *recoveryAnswers) lostBudgets(snap *catalog.Snapshot) (names []string) {
	for _, answer := range a.byGroup {
		for _, b := range answer.GetBudgets() {
			isEqual := func(own *catalogv1.Budget) bool { return proto.Equal(own, b) }
			isKept := slices.ContainsFunc(snap.Budgets(), isEqual)
			if !isKept && message.ValidText(b.GetName()) {
				names = append(names, b.GetName())
			}
		}
	}

	names = slices.Compact(slices.Sorted(slices.Values(names)))
	return names[:min(len(names), maxReportedRefs)]
}

// commonFreeze returns the freeze of headquarters that all answers report, or nil if they disagree. A freeze
// is not signed, so it is trusted only if all groups agree. The caller must hold a.mu.
func (a *recoveryAnswers) commonFreeze() (freeze *catalogv1.Freeze) {
	for _, answer := range a.byGroup {
		reported := answer.GetFreeze()
		if reported == nil {
			return nil
		}
		if freeze == nil {
			freeze = reported
		}
		if !proto.Equal(freeze, reported) {
			return nil
		}
	}
	return freeze
}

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

// keepOnlyReport frees the records of a finished restore, and keeps its report for a repeated call.
func (a *recoveryAnswers) keepOnlyReport(report *treev1.RecoveryReport) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.records.Clear()
	a.report = proto.CloneOf(report)
}

// finishedReport returns a copy of the report of a finished restore. If another leader has finished it, the
// report says only that it is finished.
func (a *recoveryAnswers) finishedReport() *treev1.RecoveryReport {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.report == nil {
		return &treev1.RecoveryReport{Finished: true}
	}
	return proto.CloneOf(a.report)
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

// addBlockers adds to a report what still needs a person, even when the restore is finished. Examples are
// repositories whose pushes wait for a policy, undecided refs, and groups that can't follow by themselves.
func (l *leadership) addBlockers(report *treev1.RecoveryReport) {
	snap := l.node.Catalog()
	report.Succession = max(report.GetSuccession(), snap.Recovery().GetSuccession())
	report.Held = snap.AwaitingPolicy()
	// Merged names the kinds of settings that were newer in the groups, and are already taken back.
	report.Settings = append(report.Settings, snap.Access().GetMerged()...)
	if report.GetFinished() && snap.Level() >= feature.UndecidedTags {
		listUndecided(report, snap)
	}
	l.addBlockedGroups(report, snap)
}

// addBlockedGroups adds to a report the groups that can't follow the new epoch by themselves. It also removes
// the groups that already follow it from the missing ones.
func (l *leadership) addBlockedGroups(report *treev1.RecoveryReport, snap *catalog.Snapshot) {
	canSign := l.node.trust.signingKey(snap) != nil
	for _, g := range l.node.Health().Groups {
		epoch := g.GetPosition().GetEpoch()

		// A group that has the new epoch is no longer missing. It may have answered after the restore was finished.
		if report.GetFinished() && epoch == snap.Position().GetEpoch() {
			report.Missing = slices.DeleteFunc(report.Missing, func(group string) bool { return group == g.GetGroup() })
		}

		// Only a group below that has a foreign epoch may need help to follow.
		if g.GetGroup() == l.node.cfg.Group || epoch == "" || !snap.Foreign(g.GetPosition()) {
			continue
		}

		// FollowsSuccessors is absent if the group's agents are too old to follow by themselves, and false if
		// the group has no root key with which to verify this headquarters.
		switch {
		case g.FollowsSuccessors == nil:
			report.TooOld = append(report.TooOld, g.GetGroup())
		case !g.GetFollowsSuccessors() || !canSign:
			report.Unsigned = append(report.Unsigned, g.GetGroup())
		}
	}
}

// listUndecided updates the undecided refs of a report, so that it lists the refs that still wait for a
// person. These are the refs whose restored rollout is paused, and the records that the catalog marks as
// undecided.
func listUndecided(report *treev1.RecoveryReport, snap *catalog.Snapshot) {
	refs := slices.DeleteFunc(report.Undecided, func(ref *treev1.NewerRef) bool {
		return snap.Rollout(ref.GetRollout()).GetPhase() != catalog.RolloutPaused
	})
	for _, rec := range snap.Undecided() {
		refs = append(refs, lost.Describe(snap, rec))
	}

	report.Undecided = refs[:min(len(refs), maxReportedRefs)]
	report.UndecidedTotal = uint32(len(refs))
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
