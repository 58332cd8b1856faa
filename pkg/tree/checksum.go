package tree

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// The members of a group have the same state, unless one of them has a fault. They compare it like this:
//
//   - The root commits an entry that requests checksums. Each member takes a snapshot when it applies that
//     entry, computes the checksums in the background, and reports them to the root.
//   - The root puts the checksums of the majority into the roster. A member with different ones stops for
//     good, even if it is the root. The majority is connected, so the group continues without it.
//   - Without a majority, as in a group of two, the root reports the members that differ, and none stops.
//
// Versions may encode the same state differently, so members are compared only while all that report run the
// same one. The first release applies the entry, which changes nothing, and reports nothing. A build without
// a version reports nothing either.

// divergedFile, in the directory of the raft log, contains the reason why a member stopped. While it exists
// the member doesn't start: it would take part with a wrong state until the next comparison.
const divergedFile = "diverged"

// checksumRequest is a state whose checksums were requested.
type checksumRequest struct {
	id    string
	index uint64
	snap  *catalog.Snapshot
}

// requestChecksums replaces the pending request, if there is one. f.mu is held.
func (f *fsm) requestChecksums(req checksumRequest) {
	select {
	case <-f.checksumRequests:
	default:
	}
	f.checksumRequests <- req
}

// requestChecksums commits, at intervals, the entry that requests checksums.
func (l *leadership) requestChecksums() {
	tick := time.NewTicker(l.node.cfg.Timeouts.Checksum)
	defer tick.Stop()
	for {
		select {
		case <-l.ctx.Done():
			return
		case <-tick.C:
		}
		if servers, _, err := l.countServers(); err != nil || servers < 2 {
			continue
		}
		if _, err := l.apply(&catalogv1.Command{Actor: leaderActor, Checksum: randomID()}); err != nil &&
			l.ctx.Err() == nil {
			l.node.log.Debug("requesting the members' checksums failed", "error", err)
		}
	}
}

// compareState computes this member's checksums on request, and stops the member if those of most others
// differ.
func (n *Node) compareState(ctx context.Context) {
	changed, stop := n.rosterChanged.Watch()
	defer stop()
	var lastAgreedIndex uint64 // the last index at which the state agreed
	for {
		select {
		case <-ctx.Done():
			return
		case req := <-n.fsm.checksumRequests:
			if strings.HasSuffix(n.cfg.Version, Unversioned) {
				continue
			}
			n.checksums.Store(&treev1.Checksums{
				Id:      req.id,
				Index:   req.index,
				Version: n.cfg.Version,
				Parts:   req.snap.Checksums(),
			})
		case <-changed:
		}
		own := n.checksums.Load()
		majority := n.currentRoster().GetChecksums()
		if parts := differingParts(own, majority); len(parts) > 0 {
			reason := fmt.Sprintf("in %s, at raft index %d", strings.Join(parts, ", "), own.Index)
			if lastAgreedIndex > 0 {
				reason += fmt.Sprintf(" and not yet at %d", lastAgreedIndex)
			}
			n.stopDiverged(reason)
			return
		}
		if own.GetId() == majority.GetId() {
			lastAgreedIndex = own.GetIndex()
		}
	}
}

// stopDiverged makes Run end, and New fail while the file exists.
func (n *Node) stopDiverged(reason string) {
	reason += fmt.Sprintf("; the others continue. To get their state, stop this agent, move 'raft' and 'store' out of %s "+
		"and start it again", n.cfg.DataDir)
	if err := os.WriteFile(filepath.Join(n.cfg.DataDir, "raft", divergedFile), []byte(reason), 0o600); err != nil {
		n.log.Error("this member may start again with a state that differs from that of the others",
			"error", err)
	}
	n.fsm.mu.Lock()
	defer n.fsm.mu.Unlock()
	_ = n.fsm.fail(fmt.Errorf("%w: %s", ErrDiverged, reason)) // Run returns it
}

// divergedReason is the root's reason for a member that stopped because of its state. Older agents compare
// the text, so it must not change.
const divergedReason = "its agent has stopped, as its state differs from that of the other members: its log " +
	"says what to do"

// Diverged reports whether a site's agent has stopped because its state differs from that of the other members.
func Diverged(h *treev1.SiteHealth) bool { return h.GetDiverged() || divergedFromText(h.GetReason()) }

// divergedFromText reads the reason from a root of a release up to 0.3.0, which does not set the field.
func divergedFromText(reason string) bool { return reason == divergedReason }

// checkDiverged returns why this member has stopped; nil if it has not.
func checkDiverged(dataDir string) error {
	reason, err := os.ReadFile(filepath.Join(dataDir, "raft", divergedFile))
	if err != nil {
		return nil
	}
	return fmt.Errorf("%w: %s", ErrDiverged, reason)
}

// differingParts returns the parts in which two states differ; none if they can't be compared.
func differingParts(a, b *treev1.Checksums) (parts []string) {
	if a.GetId() != b.GetId() || a.GetVersion() != b.GetVersion() {
		return nil
	}
	for part, sum := range a.GetParts() {
		if other, ok := b.GetParts()[part]; !ok || other != sum {
			parts = append(parts, part)
		}
	}
	for part := range b.GetParts() {
		if _, ok := a.GetParts()[part]; !ok {
			parts = append(parts, part)
		}
	}
	slices.Sort(parts)
	return parts
}

// majorityChecksums returns the checksums of the majority of voters. Without a majority, split names the
// members that differ. While some members are still computing theirs, both are as before.
func (l *leadership) majorityChecksums() (majority *treev1.Checksums, split string) {
	lastRoster := l.roster.Load()
	own := l.node.checksums.Load()
	servers, err := l.servers()
	if err != nil || own == nil {
		return nil, ""
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	voters := 0
	bySite := map[string]*treev1.Checksums{}
	for _, server := range servers {
		if server.Suffrage != raft.Voter {
			continue
		}
		voters++
		site, incarnation := splitID(server.ID)
		sums := own
		if server.ID != l.node.id {
			f := l.followers[site]
			if f == nil || f.checksums == nil || f.member.GetIncarnation() != incarnation {
				continue
			}
			sums = f.checksums
		}
		switch {
		case sums.Id != own.Id:
			return lastRoster.GetChecksums(), lastRoster.GetSplit()
		case sums.Version != own.Version:
			return nil, ""
		}
		bySite[site] = sums
	}
	differing := l.differingStandbys(own)
	for _, site := range slices.Sorted(maps.Keys(bySite)) {
		agreeing := 0
		for _, sums := range bySite {
			if len(differingParts(bySite[site], sums)) == 0 {
				agreeing++
			}
		}
		if agreeing > max(1, voters/2) {
			return bySite[site], ""
		}
		if len(differingParts(bySite[site], own)) > 0 {
			differing[site] = bySite[site]
		}
	}
	if len(differing) == 0 {
		return nil, ""
	}
	sites := slices.Sorted(maps.Keys(differing))
	return nil, fmt.Sprintf("the state of %s differs from that of %s at raft index %d (%s), and no majority "+
		"says which is right",
		strings.Join(sites, ", "), l.node.cfg.Site, own.Index,
		strings.Join(differingParts(differing[sites[0]], own), ", "))
}
