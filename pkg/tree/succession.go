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

// This file decides which headquarters a group follows after headquarters was restored from a backup.
//
// A restore starts a new epoch. The restored headquarters is the successor, and the one from before the
// restore is the former headquarters. The successor's proof that it may take over is its signed statement of its
// newest revision (trust.Newest). The statement lists the epochs that the successor continues or replaces. It
// also has the succession: the number of finished restores that have led to the successor. A succession of 0
// means that there was no restore, or that the restore is not finished.
//
// A group learns the parent's epoch from the welcome, the first message on a stream. If the new epoch simply
// continues the group's catalog, checkSuccessor decides. If the group has changes that the backup lacks, the
// welcome calls the epoch foreign, and followSuccessor decides. In both cases, the group stays with its own
// headquarters while that still answers. The whole model is in internal/rules/recovery/DESIGN.md.

// isSuccessorOf reports whether newest comes from a successor of epoch. A successor has finished its restore,
// and continues or replaces epoch. It returns false if newest is nil.
func isSuccessorOf(newest *trust.Newest, epoch string) bool {
	if !isFromFinishedRestore(newest) || newest.Epoch == epoch {
		return false
	}
	// Every revision is at least 0, so this only asks whether epoch is part of the signed history.
	_, isEarlier := newest.Has(epoch, 0)
	return isEarlier || slices.Contains(newest.Replaces, epoch)
}

// isFromFinishedRestore reports whether newest comes from a headquarters that has finished a restore. It returns
// false if newest is nil.
func isFromFinishedRestore(newest *trust.Newest) bool { return newest != nil && newest.Succession > 0 }

// followsSuccessors returns the value of GroupHealth.FollowsSuccessors: whether this group has root keys, with
// which it can verify a successor and then follow it by itself. It returns nil if the group's feature level is
// too low for that.
func (n *Node) followsSuccessors(snap *catalog.Snapshot) *bool {
	if snap.Level() < feature.Recovery {
		return nil
	}
	return new(len(n.cfg.Trust.Roots) > 0)
}

// verifyNewest verifies the signed newest revision in received, and returns it. It uses the newer of two lists
// of signing keys: the received one and this member's own. It stores nothing.
func (s *trustState) verifyNewest(received *treev1.Trust) (*trust.Newest, error) {
	keys := s.newerKeys(received.GetDocument())
	if len(s.cfg.Trust.Roots) == 0 || len(received.GetDocument()) == 0 || keys == nil {
		return nil, trust.ErrUnsigned
	}

	newest, err := keys.OpenNewest(received.GetNewest(), s.cfg.Env.Now())
	if err != nil {
		return nil, fmt.Errorf("by version %d of the keys: %w", keys.Version, err)
	}
	return newest, nil
}

// newerKeys returns the list of signing keys in signed, if a root key has signed it and it is newer than this
// member's own list. Otherwise it returns the member's own list, which may be nil.
func (s *trustState) newerKeys(signed []byte) *trust.Document {
	own, _ := s.keysAndNewest()
	if len(s.cfg.Trust.Roots) == 0 {
		return own
	}

	other, err := trust.OpenDocument(s.cfg.Trust.Roots, signed)
	if err != nil {
		return own
	}
	if own != nil && own.Version >= other.Version {
		return own
	}
	return other
}

// isOtherHeadquarters reports whether a welcome comes from a headquarters other than the one that this group
// follows. That is so if the group has an epoch, and the welcome offers a different one that the group has not
// accepted.
func (a *attachClient) isOtherHeadquarters(welcome *treev1.Welcome) bool {
	snap := a.leader.node.Catalog()
	offered := welcome.GetPosition().GetEpoch()
	own := snap.Position().GetEpoch()

	isFromHeadquarters := grouppath.Parent(welcome.GetGroup()) == "" // only headquarters has no parent
	isOtherEpoch := own != "" && offered != own
	isAccepted := offered != "" && offered == snap.Accepted()
	return isFromHeadquarters && isOtherEpoch && !isAccepted
}

// checkSuccessor checks a welcome from a restored headquarters whose catalog continues that of this group. It
// returns an error if the group must not take its records anyway: because a required signature is not valid,
// or because the group's own headquarters still answers. For any other welcome it returns nil.
func (a *attachClient) checkSuccessor(ctx context.Context, welcome *treev1.Welcome) error {
	if welcome.GetForeignEpoch() {
		return nil // followSuccessor decides
	}
	hasProof := welcome.GetTrust() != nil
	if !hasProof || !a.isOtherHeadquarters(welcome) {
		return nil
	}

	n := a.leader.node
	_, err := n.trust.verifyNewest(welcome.GetTrust())
	if err != nil && n.cfg.Trust.Signed {
		return refused("%s; %s", unprovenSuccessorMessage(err), fixUnprovenSuccessor)
	}
	return a.checkOwnHeadquarters(ctx, welcome)
}

// unprovenSuccessorMessage describes a restored headquarters whose signature failed to verify with err.
func unprovenSuccessorMessage(err error) string {
	return fmt.Sprintf("the restored headquarters has no valid signature (%v)", err)
}

// fixUnprovenSuccessor is the advice that goes with unprovenSuccessorMessage.
const fixUnprovenSuccessor = "give it the current signing key, or repeat 'fanoutctl trust rotate' until its version is higher"

// checkOwnHeadquarters looks for the headquarters that this group follows. If that one still answers, it stores
// the address for the next stream, and returns an error that wraps errAttachAgain to end the current stream.
// If nobody answers, it returns nil, unless ctx has ended. welcome is from the other headquarters.
func (a *attachClient) checkOwnHeadquarters(ctx context.Context, welcome *treev1.Welcome) error {
	n := a.leader.node
	ownEpoch := n.Catalog().Position().GetEpoch()
	parents := n.known.Addresses(known.Parent)

	// An older agent reports no epoch. It counts as the group's own headquarters, if the welcome shows that the
	// other headquarters runs a current version.
	offeredByCurrentAgent := welcome.GetRecovering() || welcome.GetTrust() != nil
	isOwnHeadquarters := func(id *treev1.IdentifyResponse) bool {
		if id.GetEpoch() == ownEpoch {
			return true
		}
		isOlderAgent := id.Epoch == nil
		return isOlderAgent && offeredByCurrentAgent
	}
	addr := n.findLeader(ctx, slices.Concat(parents.Configured, parents.Learned), nil /* req */, isOwnHeadquarters)
	if addr == "" {
		return context.Cause(ctx) // nil, unless the search was cut short and so proves nothing
	}

	a.headquartersContact.Store(&contact{addr, time.Now()})
	a.preferredAddr.Store(&addr)
	return fmt.Errorf("%w: this group's own headquarters answers at %s", errAttachAgain, addr)
}

// findLeader sends Identify to all addresses at once. It returns the first address at which a member of
// headquarters answers that it has a leader, and whose answer satisfies matches. It returns "" if there is
// none. req may be nil, and matches is called concurrently.
func (n *Node) findLeader(
	ctx context.Context, addrs []string, req *treev1.IdentifyRequest, matches func(*treev1.IdentifyResponse) bool,
) string {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.Timeouts.Call)
	defer cancel()

	found := make(chan string, len(addrs))
	var wg sync.WaitGroup
	for _, addr := range addrs {
		wg.Go(func() {
			answer := n.identifyPeer(ctx, addr, req)
			isHeadquarters := answer.GetGroup() == grouppath.Headquarters(n.cfg.Group)
			hasLeader := answer.GetRoot() != ""
			if isHeadquarters && hasLeader && matches(answer) {
				found <- addr
				cancel()
			}
		})
	}

	wg.Wait()
	close(found)
	return <-found // "" if nothing was sent before the close
}

// identifyPeer returns the identity of the agent at a fabric address. It returns nil if the call fails.
func (n *Node) identifyPeer(ctx context.Context, addr string, req *treev1.IdentifyRequest) *treev1.IdentifyResponse {
	conn, err := n.cfg.Dial(ctx, addr)
	if err != nil {
		return nil
	}
	id, _ := treev1.NewTreeServiceClient(conn).Identify(ctx, req)
	return id
}

// followSuccessor accepts the foreign epoch that welcome offers, if the restored headquarters has signed that
// it takes the place of the group's own epoch. received has the keys and the signed revision that the parent
// sent last, and may be nil.
//
// If the group can't follow, followSuccessor returns nil. Where an operator must act, it records the reason
// and the fix.
func (a *attachClient) followSuccessor(ctx context.Context, welcome *treev1.Welcome, received *treev1.Trust) error {
	n := a.leader.node
	snap := n.Catalog()
	offered := welcome.GetPosition().GetEpoch()
	canVerify := received != nil && len(n.cfg.Trust.Roots) > 0
	isStillRestoring := welcome.GetRecovering()
	isAlreadyAccepted := snap.Accepted() == offered
	if !canVerify || isStillRestoring || isAlreadyAccepted {
		return nil
	}

	newest, err := n.trust.verifyNewest(received)
	if err != nil {
		a.noteEpochProblem(unprovenSuccessorMessage(err), fixUnprovenSuccessor)
		return nil
	}

	// The signature must be that of a finished restore, with an epoch that is new to this group.
	ownEpoch := snap.Position().GetEpoch()
	if !isFromFinishedRestore(newest) || newest.Epoch != offered || offered == ownEpoch {
		return nil
	}

	_, followed := n.trust.keysAndNewest()
	if isRivalOf(newest, followed) || !isSuccessorOf(newest, ownEpoch) {
		a.noteEpochProblem("this group follows another headquarters", "stop the wrong one; if that is the group's own, "+
			"run this at the other: fanoutctl restore --finish --replace "+ownEpoch)
		return nil
	}
	if snap.Level() < feature.Recovery {
		a.noteEpochProblem("an older member of this group would move its tags back", "upgrade all agents of "+n.cfg.Group)
		return nil
	}

	if a.isOtherHeadquarters(welcome) {
		if err := a.checkOwnHeadquarters(ctx, welcome); err != nil {
			return err
		}
	}

	n.log.Info("following a restored headquarters", "epoch", offered)
	_, _, err = n.AcceptEpoch(ctx, leaderActor, offered)
	return err
}

// isRivalOf reports whether offered comes from another restore than the headquarters that the group has
// followed, and has no higher succession. The group must not follow such a rival. followed may be nil.
func isRivalOf(offered, followed *trust.Newest) bool {
	if followed == nil || followed.Epoch == offered.Epoch {
		return false
	}
	return offered.Succession <= followed.Succession
}

// watchHeadquarters runs while a stream to the headquarters at streamAddr is open. It has two tasks:
//   - If the stream goes to another headquarters than the group's own, it keeps looking for the group's own
//     headquarters, and ends the stream when that one answers.
//   - If the group has followed a successor, it keeps trying the other addresses of the parent, to notify
//     the former headquarters in case that one returns.
func (a *attachClient) watchHeadquarters(stream *liveStream, welcome *treev1.Welcome, streamAddr string) {
	n := a.leader.node
	formerAddrs := n.possibleFormerAddresses(streamAddr)
	wasRestored := len(welcome.GetAncestors()) > 0

	for {
		interval := n.cfg.Timeouts.Probe
		_, newest := n.trust.keysAndNewest()
		switch {
		case a.isOtherHeadquarters(welcome):
			// The stream may go to the former headquarters itself, so notify it.
			const anySuccessorAddr = "" // notifyFormer chooses one
			a.notifyFormer(stream.ctx, streamAddr, anySuccessorAddr)
			if err := a.checkOwnHeadquarters(stream.ctx, welcome); err != nil {
				stream.cancel(err)
			}
		case !wasRestored || len(formerAddrs) == 0:
			return // nobody is left to notify
		case isFromFinishedRestore(newest):
			// The group follows a successor.
			formerAddrs = a.notifyEachFormer(stream.ctx, formerAddrs, streamAddr)

			// An address may stay silent for years, and the link is metered, so try less often.
			const slowdown = 4
			interval *= slowdown
		}

		if !pause(stream.ctx, interval) {
			return
		}
	}
}

// possibleFormerAddresses returns the addresses, other than except, at which a former headquarters may be: the
// configured addresses of the parent, and those of members that have left the parent group.
func (n *Node) possibleFormerAddresses(except string) []string {
	addrs := slices.Concat(n.cfg.Parents, n.known.Departed())
	slices.Sort(addrs)
	addrs = slices.Compact(addrs)
	return slices.DeleteFunc(addrs, func(addr string) bool { return addr == except })
}

// notifyEachFormer calls notifyFormer for each address, and returns the addresses that need another attempt.
func (a *attachClient) notifyEachFormer(ctx context.Context, addrs []string, successorAddr string) (remaining []string) {
	for _, addr := range addrs {
		if done := a.notifyFormer(ctx, addr, successorAddr); !done {
			remaining = append(remaining, addr)
		}
	}
	return remaining
}

// notifyFormer proves to the agent at addr that this group follows a successor, if that agent belongs to a
// former headquarters. successorAddr is the address of the successor. If it is empty, an address that the
// parent has advertised is sent. The agent's certificate may be revoked.
//
// It reports whether addr needs no further attempt: the agent has accepted the proof, or it belongs to the
// successor itself.
func (a *attachClient) notifyFormer(ctx context.Context, addr, successorAddr string) (done bool) {
	n := a.leader.node
	_, newest := n.trust.keysAndNewest()
	if !isFromFinishedRestore(newest) || newest.Epoch != n.Catalog().Position().GetEpoch() {
		return false // this group does not follow a successor, so it has nothing to prove
	}

	ctx, cancel := context.WithTimeout(ctx, n.cfg.Timeouts.Call)
	defer cancel()
	conn, err := n.cfg.DialFormer(ctx, addr)
	if err != nil {
		return false
	}
	former := treev1.NewTreeServiceClient(conn)

	answer, _ := former.Identify(ctx, &treev1.IdentifyRequest{}) // nil if the call fails
	if !isSuccessorOf(newest, answer.GetEpoch()) {
		// The agent does not answer, or is no former headquarters. Give up only if it belongs to the successor.
		return answer.GetEpoch() == newest.Epoch
	}

	learned := n.known.Addresses(known.Parent).Advertised
	if successorAddr == "" && len(learned) > 0 {
		successorAddr = learned[0]
	}

	_, err = former.Remind(ctx, &treev1.RemindRequest{
		Group:            n.cfg.Group,
		Site:             n.cfg.Site,
		Successor:        n.trust.current(),
		SuccessorAddress: successorAddr,
	})
	return err == nil
}

// formerMemberMessage returns the text that a restored headquarters reports when its old members have elected
// a leader again. site is one of the old members.
func formerMemberMessage(site string) string {
	return fmt.Sprintf("%s belongs to the headquarters from before the restore, and runs again: stop all old members, and let "+
		"them join this one as new members", site)
}

// MoveBack lets this group give up its tags and settings that are newer than those of a restored headquarters.
// epoch is the epoch of that headquarters, which the group must already have, or have accepted.
//
// If it returns ErrNotRoot, nothing was changed.
func (n *Node) MoveBack(ctx context.Context, actor, epoch string) error {
	l := n.leadership.Load()
	if l == nil {
		return ErrNotRoot
	}
	return l.changeRecovery(ctx, actor, func(r *catalogv1.Recovery) { r.MoveBackTo = epoch })
}
