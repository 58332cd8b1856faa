package tree

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A predecessor is a member of the former headquarters, once groups follow the successor. Its certificate may be
// revoked, and the successor then refuses all its calls. So the successor calls the predecessor. The request has
// only the successor's proof, and the answer decides only what Predecessors reports.

// visitPredecessors runs at the leader of headquarters. If that is a successor which groups follow, it sends its
// proof to the old addresses, and notes at which of them a predecessor runs.
func (l *leadership) visitPredecessors(ctx context.Context, snap *catalog.Snapshot) {
	n := l.node
	addrs := predecessorAddresses(snap)
	if len(addrs) == 0 {
		l.predecessors.Store(nil)
		return
	}

	ctx, cancel := context.WithTimeout(ctx, n.cfg.Timeouts.Call)
	defer cancel()

	req := &treev1.IdentifyRequest{Successor: n.successorProof(snap)}
	answers := make([]*treev1.IdentifyResponse, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() {
			if conn, err := n.cfg.DialFormer(ctx, addr); err == nil {
				answers[i], _ = treev1.NewTreeServiceClient(conn).Identify(ctx, req) // nil if the call fails
			}
		})
	}
	wg.Wait()

	var running []string
	for i, answer := range answers {
		if answer.GetGroup() == n.cfg.Group && isPredecessor(snap, answer) {
			running = append(running, addrs[i])
		}
	}
	l.predecessors.Store(&running)
}

// predecessorAddresses returns the addresses of the former headquarters that no member of its successor has taken.
// It returns nil unless snap is the catalog of a successor that groups follow.
func predecessorAddresses(snap *catalog.Snapshot) []string {
	r := snap.Recovery()
	if r.GetPhase() != catalogv1.Recovery_PHASE_UNSPECIFIED || recovery.IsUnfollowed(r) {
		return nil
	}

	addrs := slices.Clone(r.GetFormerAddresses())
	for _, m := range snap.Members() {
		if !m.GetRemoved() {
			addrs = slices.DeleteFunc(addrs, func(addr string) bool { return addr == m.GetFabricAddress() })
		}
	}
	return addrs
}

// isPredecessor reports whether an agent of headquarters, which has answered with id, belongs to a headquarters
// from before the restore of snap.
func isPredecessor(snap *catalog.Snapshot, id *treev1.IdentifyResponse) bool {
	if id.GetEpoch() != "" {
		return ancestorOf(snap.Ancestors(), id.GetEpoch()) != nil
	}

	// An agent that knows that it was replaced reports no epoch. Nor does an old machine that is joining the
	// successor, but that one has no raft state until it is a member.
	isMember := snap.Member(id.GetSite()).GetIncarnation() == id.GetIncarnation()
	return !id.GetEmpty() && !isMember
}

// noteTakeover stops this headquarters for good, if site is its standby and proves that it has taken over. proof
// may be nil. This replaces the answer for which lookForSuccessor asks in vain if the members are revoked.
//
// So the same limits apply: all groups must have left, and only a known member is believed. A headquarters that
// was restored from a backup may be a drill, and only its groups can prove otherwise.
func (n *Node) noteTakeover(ctx context.Context, snap *catalog.Snapshot, site string, proof *treev1.Trust) {
	l := n.leadership.Load()
	if l == nil || proof == nil || recovery.IsReplaced(snap.Recovery()) {
		return
	}

	caller := snap.Member(site)
	isStandby := caller.GetStandby() && !caller.GetRemoved()
	groupsHadTime := time.Since(l.began) >= n.cfg.Timeouts.Probe // They must first find a new leader.
	if !isStandby || !groupsHadTime || !l.hasOnlyDetachedGroups(snap) {
		return
	}

	if err := l.noteSuccessor(ctx, proof, caller.GetFabricAddress()); err != nil {
		n.log.Warn("the standby claims to have taken over", "member", site, "error", err)
	}
}

// Predecessors returns the addresses at which members of the headquarters from before a restore still run. It
// returns nil if this member is not the leader.
func (n *Node) Predecessors() []string {
	l := n.leadership.Load()
	if l == nil {
		return nil
	}
	if addrs := l.predecessors.Load(); addrs != nil {
		return slices.Clone(*addrs)
	}
	return nil
}
