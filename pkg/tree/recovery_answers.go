package tree

import (
	"sync"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/tree/internal/lost"
)

// This file collects what the groups return to a restored headquarters, and knows which of them are missing.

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
