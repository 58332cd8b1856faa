package tree

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// After a restore from a backup, two headquarters may run at the same time: the "former" one, from which the
// backup was made, and the restored one, its "successor". This file lets each of them find the other, so that
// only one keeps publishing.
//
// The successor has a new epoch. The earlier epochs that it continues are its "ancestors", and the last of
// them is the epoch of the backup. A group "follows" the successor when it switches to the new epoch. The
// first group that does so decides which headquarters stays:
//
//   - Until then, the successor is "unfollowed", and waits for one of its "awaited groups". If it learns that the
//     former headquarters is alive, it suspends itself (yieldToFormer).
//   - After that, the successor can prove its role with its signed newest revision (successorProof). When the
//     former headquarters sees that proof, it stops for good (noteSuccessor). The successor keeps calling the
//     old addresses, and reports those at which the former headquarters still runs (visitPredecessors).
//
// A "province" is a group directly below headquarters. The whole model is in
// internal/rules/recovery/DESIGN.md.

// contact records at which address, and when, another agent was last heard.
type contact struct {
	addr string
	at   time.Time
}

// watchOtherHeadquarters runs at the leader of headquarters until its term ends. A successor that no group
// follows looks for the former headquarters. A headquarters that all its groups have left looks for a
// successor. A successor that groups follow calls its predecessors.
func (l *leadership) watchOtherHeadquarters() {
	// The loop begins with a pause, because the groups need some time to find a new leader.
	for pause(l.ctx, l.node.cfg.Timeouts.Probe) {
		var err error
		snap := l.node.Catalog()
		restore := snap.Recovery()
		switch {
		case recovery.IsReplaced(restore):
			// A successor has replaced this headquarters.
			return
		case recovery.IsUnfollowed(restore) || restore.GetFormerAlive() != "":
			// This is a successor that is unfollowed, or that has suspended itself.
			err = l.lookForFormer(l.ctx, snap)
		case !recovery.IsPending(restore) && l.hasOnlyDetachedGroups(snap):
			// All groups have left this headquarters, perhaps for a successor.
			err = l.lookForSuccessor(l.ctx, snap)
		}

		if err != nil && l.ctx.Err() == nil {
			l.node.log.Warn("looking for another headquarters", "error", err)
		}

		l.visitPredecessors(l.ctx, l.node.Catalog())
	}
}

// findFormer returns an address at which the former headquarters answers and has a leader, or "" if there is
// none. An older agent does not report its epoch, and counts as a member of the former headquarters.
func (n *Node) findFormer(ctx context.Context, snap *catalog.Snapshot, req *treev1.IdentifyRequest) string {
	return n.findLeader(ctx, snap.Recovery().GetFormerAddresses(), req, func(id *treev1.IdentifyResponse) bool {
		return id.Epoch == nil || ancestorOf(snap.Ancestors(), id.GetEpoch()) != nil
	})
}

// lookForFormer runs at a successor that no group follows yet. It suspends the successor if the former
// headquarters answers. Its request also tells the former headquarters that this successor exists.
func (l *leadership) lookForFormer(ctx context.Context, snap *catalog.Snapshot) error {
	ancestors := snap.Ancestors()
	// A successor has at least one ancestor, and the last one is the epoch of the backup.
	req := &treev1.IdentifyRequest{
		Claimant:     l.node.cfg.FabricAdvertise,
		ClaimedEpoch: ancestors[len(ancestors)-1].GetPosition().GetEpoch(),
	}
	if addr := l.node.findFormer(ctx, snap, req); addr != "" {
		return l.yieldToFormer(ctx, addr)
	}

	// Keep waiting while an awaited group may still follow. If the list has the name of headquarters itself,
	// any group is awaited.
	awaited := snap.Recovery().GetAwaitedGroups()
	isAwaited := func(g *catalogv1.Group) bool { return slices.Contains(awaited, g.GetPath()) }
	awaitsAnyGroup := slices.Contains(awaited, l.node.cfg.Group)
	if awaitsAnyGroup || slices.ContainsFunc(l.node.expectedGroups(snap), isAwaited) {
		return nil
	}

	// An operator has forgotten or revoked all awaited groups, so stop waiting for them.
	return l.stopAwaiting(ctx)
}

// yieldToFormer makes the restore unfinished again, because the former headquarters is alive at addr. That
// suspends this successor. It does nothing if a group has followed in the meantime.
func (l *leadership) yieldToFormer(ctx context.Context, addr string) error {
	return l.changeRecovery(ctx, leaderActor, func(r *catalogv1.Recovery) {
		if recovery.IsUnfollowed(r) {
			r.Phase = catalogv1.Recovery_PHASE_WAITING
			r.FormerAlive = addr
		}
	})
}

// noteFirstFollower ends a successor's wait, because an awaited group follows it. The successor then no longer
// yields to the former headquarters. It keeps the addresses of that one for visitPredecessors.
func (l *leadership) noteFirstFollower(ctx context.Context) error {
	return l.changeRecovery(ctx, leaderActor, func(r *catalogv1.Recovery) {
		if recovery.IsUnfollowed(r) {
			r.AwaitedGroups = nil
		}
	})
}

// stopAwaiting ends a successor's wait, because no group is left that could follow it. The successor may be a
// drill, so it never calls the former headquarters again.
func (l *leadership) stopAwaiting(ctx context.Context) error {
	return l.changeRecovery(ctx, leaderActor, func(r *catalogv1.Recovery) {
		if recovery.IsUnfollowed(r) {
			r.AwaitedGroups = nil
			r.FormerAddresses = nil
		}
	})
}

// yieldIfChildHeardFormer suspends a successor that no group follows, if a child's hello shows that the child
// has heard from the former headquarters since the restore was finished. The successor itself may be unable to
// reach the former headquarters.
//
// The hello is the first message of a child that connects, and the welcome is the answer. Call this before the
// welcome is sent, because the welcome would make the child follow.
func (l *leadership) yieldIfChildHeardFormer(ctx context.Context, hello *treev1.Hello) error {
	snap := l.node.Catalog()
	age := hello.GetHeardHeadquarters() // the time since the child's last contact with its headquarters
	if !recovery.IsUnfollowed(snap.Recovery()) || !followsFormer(hello, snap) || age == nil {
		return nil
	}

	// Assume the earliest possible time of that contact. The hello may have been delayed by up to the timeout of
	// a call.
	maxAge := age.AsDuration() + l.node.cfg.Timeouts.Call
	heardAt := l.node.cfg.Env.Now().Add(-maxAge)
	if heardAt.Before(snap.Recovery().GetFinishedAt().AsTime()) {
		return nil // the former headquarters may have been stopped before the restore was finished
	}

	// If the child reports no address, its name at least tells an operator where to ask.
	where := cmp.Or(message.Shorten(hello.GetHeadquartersAddress()), hello.GetGroup())
	return l.yieldToFormer(ctx, where)
}

// followsFormer reports whether the sender of a hello still follows the former headquarters: it has an earlier
// epoch, and its operator has not decided to switch to the epoch of snap.
func followsFormer(hello *treev1.Hello, snap *catalog.Snapshot) bool {
	hasFormerEpoch := ancestorOf(snap.Ancestors(), hello.GetPosition().GetEpoch()) != nil
	hasAcceptedSuccessor := hello.GetAccepted() == snap.Position().GetEpoch()
	return hasFormerEpoch && !hasAcceptedSuccessor
}

// possibleFollowers returns the groups that a successor waits for when its restore is finished. One of them
// must follow it. The name of headquarters itself stands for any group.
func (n *Node) possibleFollowers(snap *catalog.Snapshot, report *treev1.RecoveryReport) []string {
	health := n.Health()
	ancestors := snap.Ancestors()

	// The report divides the provinces into those that have answered the restored headquarters, and the missing
	// ones. Leave out a group that has answered without a catalog. It may have been set up only for a drill, a
	// restore that tests a backup. That such a group follows does not show that the real groups do.
	var provinces []string
	for _, group := range report.GetAnswered() {
		if hasCatalog := health.Group(group).GetPosition().GetEpoch() != ""; hasCatalog {
			provinces = append(provinces, group)
		}
	}
	provinces = append(provinces, report.GetMissing()...)
	if len(provinces) > 0 {
		return provinces
	}

	// If the catalog was adopted from a group below, provinces exist, but their names are unknown. Then wait for
	// any group.
	if backup := ancestors[len(ancestors)-1]; backup.GetAdopted() {
		return []string{n.cfg.Group}
	}

	// Only the groups that have answered without a catalog are left.
	return report.GetAnswered()
}

// awaitsGroup reports whether a successor is still waiting for its first follower, and group would count as
// that follower. A group that has only joined a drill does not count: see possibleFollowers.
func awaitsGroup(r *catalogv1.Recovery, group string) bool {
	isWithin := func(province string) bool { return grouppath.Within(group, province) }
	return recovery.IsUnfollowed(r) && slices.ContainsFunc(r.GetAwaitedGroups(), isWithin)
}

// awaitFollower waits a short time for the first group to follow, so that the operator's next command finds a
// headquarters that works.
func (l *leadership) awaitFollower(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, l.node.cfg.Timeouts.Call)
	defer cancel()

	for recovery.IsUnfollowed(l.node.Catalog().Recovery()) {
		if !pause(ctx, l.node.cfg.Timeouts.Settle) {
			return
		}
	}
}

// hasOnlyDetachedGroups reports whether the catalog has at least one group, and no group is connected to this
// leader.
func (l *leadership) hasOnlyDetachedGroups(snap *catalog.Snapshot) bool {
	hasGroups := false
	for range snap.Groups() {
		hasGroups = true
		break
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	return hasGroups && len(l.children) == 0
}

// lookForSuccessor asks at the addresses of all members for a successor, and stops this headquarters if it
// finds one.
//
// It also asks at this member's own address, which may be a DNS name that now leads to the successor. The
// provinces would then no longer reach this headquarters to notify it.
func (l *leadership) lookForSuccessor(ctx context.Context, snap *catalog.Snapshot) error {
	if len(l.node.cfg.Trust.Roots) == 0 {
		return nil // without root keys, no proof can be verified
	}

	var addrs []string
	for _, m := range snap.Members() {
		if !isWildcard(m.GetFabricAddress()) {
			addrs = append(addrs, m.GetFabricAddress())
		}
	}

	// The function runs concurrently for all addresses. Only the first valid proof matches, so that the proof
	// and the address belong together.
	var proof atomic.Pointer[treev1.Trust]
	addr := l.node.findLeader(ctx, addrs, nil /* req */, func(id *treev1.IdentifyResponse) bool {
		newest, _ := l.node.trust.verifyNewest(id.GetSuccessor()) // nil if the proof is invalid
		if !isSuccessorOf(newest, snap.Position().GetEpoch()) {
			return false
		}
		return proof.CompareAndSwap(nil, id.GetSuccessor())
	})
	if addr == "" {
		return nil
	}

	return l.noteSuccessor(ctx, proof.Load(), addr)
}

// noteSuccessor stops this headquarters for good, if the signed revision in proof shows that the headquarters
// at addr is its successor. Otherwise it returns an error that wraps ErrRefused.
func (l *leadership) noteSuccessor(ctx context.Context, proof *treev1.Trust, addr string) error {
	newest, err := l.node.trust.verifyNewest(proof)
	if err != nil {
		return refused("the proof of a successor: %v", err)
	}
	if !l.node.cfg.isHeadquarters() || !isSuccessorOf(newest, l.node.Catalog().Position().GetEpoch()) {
		return refused("epoch %.40q is no successor of this catalog", newest.Epoch)
	}

	l.node.log.Warn("another headquarters has replaced this one, which publishes nothing more", "address", addr)
	return l.changeRecovery(ctx, leaderActor, func(r *catalogv1.Recovery) {
		r.Phase = catalogv1.Recovery_PHASE_REPLACED
		r.Successor = addr
	})
}

// noteClaimant remembers the sender of req if it is a restored headquarters that claims to take the place of
// this one. SecondHeadquarters reports it.
func (n *Node) noteClaimant(snap *catalog.Snapshot, req *treev1.IdentifyRequest) {
	claimsThisEpoch := req.GetClaimedEpoch() == snap.Position().GetEpoch()
	if claimsThisEpoch && req.GetClaimant() != "" && message.ValidText(req.GetClaimant()) {
		n.claimant.Store(&contact{req.GetClaimant(), time.Now()})
	}
}

// successorProof returns the signed revision with which this headquarters proves that it is a successor. It
// returns nil unless its restore is finished and it no longer waits for a group to follow.
func (n *Node) successorProof(snap *catalog.Snapshot) *treev1.Trust {
	r := snap.Recovery()
	isFinished := r.GetPhase() == catalogv1.Recovery_PHASE_UNSPECIFIED && r.GetFinishedAt() != nil
	if !isFinished || recovery.IsUnfollowed(r) {
		return nil
	}
	return n.trust.current()
}

// SecondHeadquarters returns the address of a restored headquarters that runs beside this one. It returns ""
// if no such headquarters has called recently.
func (n *Node) SecondHeadquarters() string {
	// The restored headquarters calls once in each probe interval.
	const maxMissedProbes = 4
	if c := n.claimant.Load(); c != nil && time.Since(c.at) < maxMissedProbes*n.cfg.Timeouts.Probe {
		return c.addr
	}
	return ""
}
