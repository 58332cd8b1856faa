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

// The members of a group have the same state, unless a bug or damaged data has changed the state of a member.
// They compare their states like this:
//
//   - The leader commits a log entry that requests checksums. Each member takes a snapshot when it applies
//     that entry, computes the checksums in the background, and reports them to the leader.
//   - The leader puts the checksums of the majority into the roster, its regular message to all members. A member
//     with different checksums stops for good, even if it is the leader. The majority is connected, so the
//     group continues without that member.
//   - Without a majority, as in a group of two, the leader reports the members that differ, and none stops.
//
// Different versions of fanout may encode the same state differently, so members are compared only while all
// members that report run the same version. An agent of the first version applies the entry, which changes
// nothing, and reports no checksums. A build without a version reports none either.

// divergedFile is the name of a file in the directory of the raft log. It contains the reason why the member
// has stopped. While the file exists, the member doesn't start, because it would take part with a wrong state
// until the next comparison.
const divergedFile = "diverged"

// checksumRequest is a request for the checksums of the state after one log entry.
type checksumRequest struct {
	// id is the random ID in that entry, and index is its raft index.
	id    string
	index uint64
	snap  *catalog.Snapshot
}

// queueChecksumRequest hands a request to compareState without blocking. It replaces a request that is still
// waiting. The caller must hold f.mu.
func (f *fsm) queueChecksumRequest(req checksumRequest) {
	// Empty the channel first. Only the holder of f.mu sends, so the send below then can't block.
	select {
	case <-f.checksumRequests:
	default:
	}
	f.checksumRequests <- req
}

// requestChecksums commits a log entry that requests checksums at intervals, until the term ends. It commits
// none while the group has only one member.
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
		_, err := l.apply(&catalogv1.Command{Actor: leaderActor, Checksum: randomID()})
		if err != nil && l.ctx.Err() == nil {
			l.node.log.Debug("requesting the members' checksums failed", "error", err)
		}
	}
}

// compareState computes this member's checksums on request, and stops the member if they differ from the
// checksums of the majority. It returns when ctx ends or the member stops.
func (n *Node) compareState(ctx context.Context) {
	changed, stop := n.rosterChanged.Watch()
	defer stop()

	// lastAgreedIndex is the last raft index at which this member agreed with the majority.
	var lastAgreedIndex uint64
	for {
		select {
		case <-ctx.Done():
			return
		case req := <-n.fsm.checksumRequests:
			// Two builds without a version may differ, so such a build computes no checksums.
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
		// No difference means agreement only if both checksums answer the same request.
		if own.GetId() == majority.GetId() {
			lastAgreedIndex = own.GetIndex()
		}
	}
}

// stopDiverged stops this member because its state differs from the majority's. It makes Run return
// ErrDiverged, and writes divergedFile, so that New fails too.
func (n *Node) stopDiverged(reason string) {
	reason += fmt.Sprintf("; the others continue. To get their state, stop this agent, move 'raft' and 'store' out of %s "+
		"and start it again", n.cfg.DataDir)
	path := filepath.Join(n.cfg.DataDir, "raft", divergedFile)
	if err := os.WriteFile(path, []byte(reason), 0o600); err != nil {
		n.log.Error("this member may start again with a state that differs from that of the others",
			"error", err)
	}

	n.fsm.mu.Lock()
	defer n.fsm.mu.Unlock()
	_ = n.fsm.fail(fmt.Errorf("%w: %s", ErrDiverged, reason)) // Run returns it
}

// divergedReason is the reason that the leader puts into the health of a member that has stopped because of
// its state. Older agents compare the text, so it must not change.
const divergedReason = "its agent has stopped, as its state differs from that of the other members: its log " +
	"says what to do"

// Diverged reports whether a site's agent has stopped because its state differs from that of the other members.
func Diverged(h *treev1.SiteHealth) bool { return h.GetDiverged() || isDivergedReason(h.GetReason()) }

// isDivergedReason recognizes a diverged member by the reason in its health. A leader of version 0.3.0 or
// earlier does not set the field SiteHealth.Diverged.
func isDivergedReason(reason string) bool { return reason == divergedReason }

// checkDiverged returns ErrDiverged with the reason if it can read a divergedFile in the data directory, and
// nil otherwise.
func checkDiverged(dataDir string) error {
	reason, err := os.ReadFile(filepath.Join(dataDir, "raft", divergedFile))
	if err != nil {
		return nil
	}
	return fmt.Errorf("%w: %s", ErrDiverged, reason)
}

// differingParts returns the sorted names of the parts of the state whose checksums differ. It returns nil if
// the checksums can't be compared, because they belong to different requests or versions.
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

// majorityChecksums returns the checksums on which a majority of the voters agrees. If there is no such
// majority and some members differ from this leader, split is a text that names them.
//
// While some members are still computing their checksums, it returns the results in the last roster. Both
// results are empty if the members run different versions.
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

		site, sums := l.checksumsOf(server.ID, own)
		switch {
		case sums == nil:
			// The voter is not connected, or has not reported.
		case sums.Id != own.Id:
			// The voter is still computing, so keep the last result.
			return lastRoster.GetChecksums(), lastRoster.GetSplit()
		case sums.Version != own.Version:
			// The checksums of different versions can't be compared.
			return nil, ""
		default:
			bySite[site] = sums
		}
	}

	if shared := sharedByMajority(bySite, voters); shared != nil {
		return shared, ""
	}
	return nil, l.describeSplit(bySite, own)
}

// checksumsOf returns the site of a raft server, and the checksums that it has last reported, or nil. own has this
// leader's checksums. The caller must hold l.mu.
func (l *leadership) checksumsOf(id raft.ServerID, own *treev1.Checksums) (site string, _ *treev1.Checksums) {
	site, incarnation := splitID(id)
	if id == l.node.id {
		return site, own
	}

	// The incarnation is the ID of a member's data directory. A report from another incarnation is not about this
	// raft server.
	f := l.followers[site]
	if f == nil || f.member.GetIncarnation() != incarnation {
		return site, nil
	}
	return site, f.checksums
}

// sharedByMajority returns the checksums that more than half of the voters share, and at least two. It returns nil
// if there are none.
func sharedByMajority(bySite map[string]*treev1.Checksums, voters int) *treev1.Checksums {
	for _, site := range slices.Sorted(maps.Keys(bySite)) {
		candidate := bySite[site]
		agreeing := 0
		for _, sums := range bySite {
			if len(differingParts(candidate, sums)) == 0 {
				agreeing++
			}
		}
		if agreeing >= 2 && agreeing > voters/2 {
			return candidate
		}
	}
	return nil
}

// describeSplit names the members whose checksums differ from own, those of this leader. It returns "" if there are
// none. It compares the voters in bySite, and the standbys, which do not vote. The caller must hold l.mu.
func (l *leadership) describeSplit(bySite map[string]*treev1.Checksums, own *treev1.Checksums) string {
	differing := l.differingStandbys(own)
	for site, sums := range bySite {
		if len(differingParts(sums, own)) > 0 {
			differing[site] = sums
		}
	}
	if len(differing) == 0 {
		return ""
	}

	sites := slices.Sorted(maps.Keys(differing))
	partsOfFirst := differingParts(differing[sites[0]], own)
	return fmt.Sprintf("the state of %s differs from that of %s at raft index %d (%s), and no majority "+
		"says which is right",
		strings.Join(sites, ", "), l.node.cfg.Site, own.Index, strings.Join(partsOfFirst, ", "))
}
