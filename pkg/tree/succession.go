package tree

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
)

// This file decides which headquarters a group follows after a restore. internal/rules/recovery has the model.

// succeeds reports whether a signed revision comes from a finished restore that takes the place of an epoch.
func succeeds(newest *trust.Newest, epoch string) bool {
	if newest == nil || newest.Succession == 0 || newest.Epoch == epoch {
		return false
	}
	_, isEarlier := newest.Has(epoch, 0)
	return isEarlier || slices.Contains(newest.Replaces, epoch)
}

// followsSuccessors returns the value of that field in the group's health.
func (n *Node) followsSuccessors(snap *catalog.Snapshot) *bool {
	if snap.Level() < feature.Recovery {
		return nil
	}
	return new(len(n.cfg.Trust.Roots) > 0)
}

// open verifies a signed revision by the newest list of keys, which may be this member's own. It stores nothing.
func (s *trustState) open(t *treev1.Trust) (*trust.Newest, error) {
	keys := s.newerKeys(t.GetDocument())
	if len(s.cfg.Trust.Roots) == 0 || len(t.GetDocument()) == 0 || keys == nil {
		return nil, trust.ErrUnsigned
	}
	newest, err := keys.OpenNewest(t.GetNewest(), s.cfg.Env.Now())
	if err != nil {
		return nil, fmt.Errorf("by version %d of the keys: %w", keys.Version, err)
	}
	return newest, nil
}

// newerKeys returns a list of keys if a root key has signed it and it is newer than this member's own, or else that one.
func (s *trustState) newerKeys(signed []byte) *trust.Document {
	own, _ := s.known()
	if len(s.cfg.Trust.Roots) == 0 {
		return own
	}
	other, err := trust.OpenDocument(s.cfg.Trust.Roots, signed)
	if err != nil || own != nil && own.Version >= other.Version {
		return own
	}
	return other
}

// isOtherHeadquarters reports whether a welcome comes from a headquarters whose epoch this group neither has nor has accepted.
func (a *attachClient) isOtherHeadquarters(w *treev1.Welcome) bool {
	snap := a.l.node.Catalog()
	offered := w.GetPosition().GetEpoch()
	own := snap.Position().GetEpoch()
	isAccepted := offered != "" && offered == snap.Accepted()
	return grouppath.Parent(w.GetGroup()) == "" && own != "" && offered != own && !isAccepted
}

// checkSuccessor returns an error if the group must not take the records of a restored headquarters, although they
// continue its own.
func (a *attachClient) checkSuccessor(ctx context.Context, w *treev1.Welcome) error {
	if w.GetForeignEpoch() || w.GetTrust() == nil || !a.isOtherHeadquarters(w) {
		return nil
	}
	if _, err := a.l.node.trust.open(w.GetTrust()); err != nil && a.l.node.cfg.Trust.Signed {
		return refused("%s; %s", unprovenSuccessor(err), fixUnprovenSuccessor)
	}
	return a.checkOwnHeadquarters(ctx, w)
}

func unprovenSuccessor(err error) string {
	return fmt.Sprintf("the restored headquarters has no valid signature (%v)", err)
}

const fixUnprovenSuccessor = "give it the current signing key, or repeat 'fanoutctl trust rotate' until its version is higher"

// checkOwnHeadquarters returns an error if the headquarters that this group follows still answers. The next stream then
// goes there.
func (a *attachClient) checkOwnHeadquarters(ctx context.Context, w *treev1.Welcome) error {
	n := a.l.node
	own := n.Catalog().Position().GetEpoch()
	parents := n.known.Addresses(known.Parent)
	offeredByCurrentAgent := w.GetRecovering() || w.GetTrust() != nil
	addr := n.findLeader(ctx, slices.Concat(parents.Configured, parents.Learned), nil, func(id *treev1.IdentifyResponse) bool {
		return id.GetEpoch() == own || id.Epoch == nil && offeredByCurrentAgent
	})
	if addr == "" {
		return context.Cause(ctx) // a search that was cut short proves nothing
	}
	a.heard.Store(&contact{addr, time.Now()})
	a.preferred.Store(&addr)
	return fmt.Errorf("%w: this group's own headquarters answers at %s", errAgain, addr)
}

// findLeader returns one of the addresses at which a matching member of headquarters answers that it has a leader, or "".
// req may be nil.
func (n *Node) findLeader(
	ctx context.Context, addrs []string, req *treev1.IdentifyRequest, matches func(*treev1.IdentifyResponse) bool,
) string {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.Timeouts.Call)
	defer cancel()
	found := make(chan string, len(addrs))
	var asking sync.WaitGroup
	for _, addr := range addrs {
		asking.Go(func() {
			id := n.identifyPeer(ctx, addr, req)
			if id.GetGroup() == grouppath.Headquarters(n.cfg.Group) && id.GetRoot() != "" && matches(id) {
				found <- addr
				cancel()
			}
		})
	}
	asking.Wait()
	close(found)
	return <-found
}

// identifyPeer returns who answers at a fabric address, or nil.
func (n *Node) identifyPeer(ctx context.Context, addr string, req *treev1.IdentifyRequest) *treev1.IdentifyResponse {
	conn, err := n.cfg.Dial(ctx, addr)
	if err != nil {
		return nil
	}
	id, _ := treev1.NewTreeServiceClient(conn).Identify(ctx, req)
	return id
}

// followSuccessor accepts a foreign epoch if headquarters has signed that it takes the place of the group's own. told is
// what the parent has sent last.
func (a *attachClient) followSuccessor(ctx context.Context, w *treev1.Welcome, received *treev1.Trust) error {
	n := a.l.node
	snap := n.Catalog()
	offered := w.GetPosition().GetEpoch()
	if received == nil || w.GetRecovering() || len(n.cfg.Trust.Roots) == 0 || snap.Accepted() == offered {
		return nil
	}
	newest, err := n.trust.open(received)
	_, own := n.trust.known()
	isRival := err == nil && own != nil && own.Epoch != offered && own.Succession >= newest.Succession
	switch {
	case err != nil:
		a.explainForeignEpoch(unprovenSuccessor(err), fixUnprovenSuccessor)
		return nil
	case newest.Epoch != offered || newest.Succession == 0 || offered == snap.Position().GetEpoch():
		return nil
	case isRival || !succeeds(newest, snap.Position().GetEpoch()):
		a.explainForeignEpoch("this group follows another headquarters", "stop the wrong one; if that is the group's own, "+
			"run this at the other: fanoutctl restore --finish --replace "+snap.Position().GetEpoch())
		return nil
	case snap.Level() < feature.Recovery:
		a.explainForeignEpoch("an older member of this group would move its tags back", "upgrade all agents of "+n.cfg.Group)
		return nil
	}
	if a.isOtherHeadquarters(w) {
		if err := a.checkOwnHeadquarters(ctx, w); err != nil {
			return err
		}
	}
	n.log.Info("following a restored headquarters", "epoch", offered)
	_, _, err = n.AcceptEpoch(ctx, leaderActor, offered)
	return err
}

// watchHeadquarters runs beside a stream to headquarters. While that is not the group's own, it looks for the right one.
// After the group has followed a successor, it tells the former headquarters if that returns.
func (a *attachClient) watchHeadquarters(h *liveStream, w *treev1.Welcome, addr string) {
	n := a.l.node
	others := slices.Compact(slices.Sorted(slices.Values(slices.Concat(n.cfg.Parents, n.known.Departed()))))
	others = slices.DeleteFunc(others, func(other string) bool { return other == addr })
	for {
		every := n.cfg.Timeouts.Probe
		_, newest := n.trust.known()
		switch {
		case a.isOtherHeadquarters(w):
			a.notifyFormer(h.ctx, addr, "")
			if err := a.checkOwnHeadquarters(h.ctx, w); err != nil {
				h.cancel(err)
			}
		case len(w.GetAncestors()) == 0 || len(others) == 0:
			return
		case newest != nil && newest.Succession > 0:
			others = slices.DeleteFunc(others, func(other string) bool { return a.notifyFormer(h.ctx, other, addr) })
			every *= 4 // the address may stay silent for years, and the link is metered
		}
		if !pause(h.ctx, every) {
			return
		}
	}
}

// notifyFormer proves to the agent at an address that this group follows a successor, if that agent belongs to a former
// headquarters. It reports whether nothing is left to tell there.
func (a *attachClient) notifyFormer(ctx context.Context, addr, successor string) (done bool) {
	n := a.l.node
	_, newest := n.trust.known()
	if newest == nil || newest.Succession == 0 || newest.Epoch != n.Catalog().Position().GetEpoch() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, n.cfg.Timeouts.Call)
	defer cancel()
	id := n.identifyPeer(ctx, addr, &treev1.IdentifyRequest{})
	if !succeeds(newest, id.GetEpoch()) {
		return id.GetEpoch() == newest.Epoch
	}
	if learned := n.known.Addresses(known.Parent).Advertised; successor == "" && len(learned) > 0 {
		successor = learned[0]
	}
	conn, err := n.cfg.Dial(ctx, addr)
	if err != nil {
		return false
	}
	_, err = treev1.NewTreeServiceClient(conn).Remind(ctx, &treev1.RemindRequest{
		Group:            n.cfg.Group,
		Site:             n.cfg.Site,
		Successor:        n.trust.current(),
		SuccessorAddress: successor,
	})
	return err == nil
}

// formerMemberRuns is the problem of a restored headquarters whose old members have elected a leader again.
func formerMemberRuns(site string) string {
	return fmt.Sprintf("%s belongs to the headquarters from before the restore, and runs again: stop all old members, and let "+
		"them join this one as new members", site)
}

// MoveBack gives up this group's tags and settings that are newer than those of an epoch. It is for the epoch that the
// group has, or has accepted.
//
// After ErrNotRoot nothing was done.
func (n *Node) MoveBack(ctx context.Context, actor, epoch string) error {
	l := n.leadership.Load()
	if l == nil {
		return ErrNotRoot
	}
	return l.changeRecovery(ctx, actor, func(r *catalogv1.Recovery) { r.MoveBackTo = epoch })
}
