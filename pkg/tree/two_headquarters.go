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

// This file is how an old headquarters and a restored one learn of each other. internal/rules/recovery has the model.

// contact is where and when another agent was heard.
type contact struct {
	addr string
	at   time.Time
}

// watchOtherHeadquarters runs at the root of headquarters until its term ends.
func (l *leadership) watchOtherHeadquarters() {
	for pause(l.ctx, l.node.cfg.Timeouts.Probe) { // the groups need a moment to find a new root
		var err error
		snap := l.node.Catalog()
		switch state := snap.Recovery(); {
		case recovery.IsReplaced(state):
			return
		case recovery.IsUnfollowed(state) || state.GetFormerAlive() != "":
			err = l.lookForFormer(l.ctx, snap)
		case !recovery.IsPending(state) && l.hasOnlyDetachedGroups(snap):
			err = l.lookForSuccessor(l.ctx, snap)
		}
		if err != nil && l.ctx.Err() == nil {
			l.node.log.Warn("looking for another headquarters", "error", err)
		}
	}
}

// findFormer returns an address at which the saved headquarters answers, or "".
func (n *Node) findFormer(ctx context.Context, snap *catalog.Snapshot, req *treev1.IdentifyRequest) string {
	return n.findLeader(ctx, snap.Recovery().GetFormerAddresses(), req, func(id *treev1.IdentifyResponse) bool {
		return id.Epoch == nil || ancestorOf(snap.Ancestors(), id.GetEpoch()) != nil
	})
}

// lookForFormer suspends a successor that no group follows if the old headquarters answers.
// The request also tells the old headquarters that this successor exists.
func (l *leadership) lookForFormer(ctx context.Context, snap *catalog.Snapshot) error {
	ancestors := snap.Ancestors()
	req := &treev1.IdentifyRequest{Claimant: l.node.cfg.FabricAdvertise, ClaimedEpoch: ancestors[len(ancestors)-1].GetPosition().GetEpoch()}
	if addr := l.node.findFormer(ctx, snap, req); addr != "" {
		return l.yieldToFormer(ctx, addr)
	}
	isAwaited := func(g *catalogv1.Group) bool { return slices.Contains(snap.Recovery().GetAwaitedGroups(), g.GetPath()) }
	awaitsAnyGroup := slices.Contains(snap.Recovery().GetAwaitedGroups(), l.node.cfg.Group)
	if awaitsAnyGroup || slices.ContainsFunc(l.node.expectedGroups(snap), isAwaited) {
		return nil
	}
	return l.stopAwaiting(ctx) // a person has forgotten or revoked them all
}

// yieldToFormer takes back the end of the restore, unless a group has followed meanwhile.
func (l *leadership) yieldToFormer(ctx context.Context, addr string) error {
	return l.changeRecovery(ctx, leaderActor, func(r *catalogv1.Recovery) {
		if recovery.IsUnfollowed(r) {
			r.Phase = catalogv1.Recovery_PHASE_WAITING
			r.FormerAlive = addr
		}
	})
}

func (l *leadership) stopAwaiting(ctx context.Context) error {
	return l.changeRecovery(ctx, leaderActor, func(r *catalogv1.Recovery) {
		if recovery.IsUnfollowed(r) {
			r.AwaitedGroups = nil
			r.FormerAddresses = nil
		}
	})
}

// yieldIfChildHeardFormer suspends a successor that no group follows if a child has heard the old headquarters since the end of the
// restore. The successor itself may have no way there. It comes before the welcome, which the child would follow.
func (l *leadership) yieldIfChildHeardFormer(ctx context.Context, hello *treev1.Hello) error {
	snap := l.node.Catalog()
	isOfFormer := ancestorOf(snap.Ancestors(), hello.GetPosition().GetEpoch()) != nil && hello.GetAccepted() != snap.Position().GetEpoch()
	if !recovery.IsUnfollowed(snap.Recovery()) || !isOfFormer || hello.GetHeardHeadquarters() == nil {
		return nil
	}
	// The hello may have waited for its connection.
	heardAt := l.node.cfg.Env.Now().Add(-hello.GetHeardHeadquarters().AsDuration() - l.node.cfg.Timeouts.Call)
	if heardAt.Before(snap.Recovery().GetFinishedAt().AsTime()) {
		return nil
	}
	return l.yieldToFormer(ctx, cmp.Or(message.Shorten(hello.GetHeadquartersAddress()), hello.GetGroup()))
}

// possibleFollowers returns the groups of which one must follow a finished restore.
func (n *Node) possibleFollowers(snap *catalog.Snapshot, report *treev1.RecoveryReport) []string {
	health := n.Health()
	ancestors := snap.Ancestors()
	mayHaveJoinedDrill := func(group string) bool { return health.Group(group).GetPosition().GetEpoch() == "" }
	provinces := slices.Concat(slices.DeleteFunc(slices.Clone(report.GetAnswered()), mayHaveJoinedDrill), report.GetMissing())
	switch {
	case len(provinces) > 0:
		return provinces
	case ancestors[len(ancestors)-1].GetAdopted(): // it has provinces, but does not know them
		return []string{n.cfg.Group}
	}
	return report.GetAnswered()
}

// awaitsGroup reports whether a successor has no follower yet, and a group would count as one. One that has only joined a
// drill does not.
func awaitsGroup(r *catalogv1.Recovery, group string) bool {
	isWithin := func(province string) bool { return grouppath.Within(group, province) }
	return recovery.IsUnfollowed(r) && slices.ContainsFunc(r.GetAwaitedGroups(), isWithin)
}

// awaitFollower gives the groups a moment to follow, so that the next command finds a headquarters that works.
func (l *leadership) awaitFollower(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, l.node.cfg.Timeouts.Call)
	defer cancel()
	for recovery.IsUnfollowed(l.node.Catalog().Recovery()) && pause(ctx, l.node.cfg.Timeouts.Settle) {
	}
}

// hasOnlyDetachedGroups reports whether this headquarters has groups, and none of them is attached.
func (l *leadership) hasOnlyDetachedGroups(snap *catalog.Snapshot) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for range snap.Groups() {
		return len(l.children) == 0
	}
	return false
}

// lookForSuccessor asks at the addresses of all members. This member's address may be a DNS name that now leads to the
// successor. The provinces then no longer reach the old headquarters to tell it.
func (l *leadership) lookForSuccessor(ctx context.Context, snap *catalog.Snapshot) error {
	if len(l.node.cfg.Trust.Roots) == 0 {
		return nil // nothing could prove one
	}
	var addrs []string
	for _, m := range snap.Members() {
		if !isWildcard(m.GetFabricAddress()) {
			addrs = append(addrs, m.GetFabricAddress())
		}
	}
	var proof atomic.Pointer[treev1.Trust]
	addr := l.node.findLeader(ctx, addrs, nil, func(id *treev1.IdentifyResponse) bool {
		newest, _ := l.node.trust.verifyNewest(id.GetSuccessor())
		return isSuccessorOf(newest, snap.Position().GetEpoch()) && proof.CompareAndSwap(nil, id.GetSuccessor())
	})
	if addr == "" {
		return nil
	}
	return l.noteSuccessor(ctx, proof.Load(), addr)
}

// noteSuccessor stops this headquarters for good, if a signed revision proves that it has a successor.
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

// noteClaimant remembers a restored headquarters that would take the place of this one.
func (n *Node) noteClaimant(snap *catalog.Snapshot, req *treev1.IdentifyRequest) {
	if req.GetClaimedEpoch() == snap.Position().GetEpoch() && req.GetClaimant() != "" && message.ValidText(req.GetClaimant()) {
		n.claimant.Store(&contact{req.GetClaimant(), time.Now()})
	}
}

// successorProof returns the signed revision of a restored headquarters that awaits no follower any more, or nil.
func (n *Node) successorProof(snap *catalog.Snapshot) *treev1.Trust {
	r := snap.Recovery()
	if r.GetPhase() != catalogv1.Recovery_PHASE_UNSPECIFIED || r.GetFinishedAt() == nil || recovery.IsUnfollowed(r) {
		return nil
	}
	return n.trust.current()
}

// SecondHeadquarters returns the address of a restored headquarters that runs beside this one, or "".
func (n *Node) SecondHeadquarters() string {
	if c := n.claimant.Load(); c != nil && time.Since(c.at) < 4*n.cfg.Timeouts.Probe {
		return c.addr
	}
	return ""
}
