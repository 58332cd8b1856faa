package tree

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/tree/internal/raftio"
	"github.com/fanout-io/fanout/pkg/trust"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file has what is special about a standby. DESIGN.md has the model.

// maxStandbyLag is how long a standby may lack an entry of the log before that is a problem.
const maxStandbyLag = time.Minute

// followerTiming returns the interval of heartbeats between a member and its root, and how long either may be silent. The
// link of a standby is like one between groups.
func (t Timeouts) followerTiming(isStandby bool) (interval, silence time.Duration) {
	if isStandby {
		return t.Silence / 3, t.Silence
	}
	return t.Stream, t.silence()
}

func (n *Node) isNonvoter(id raft.ServerID) bool {
	r := n.raft.Load()
	return r != nil && slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(s raft.Server) bool {
		return s.ID == id && s.Suffrage != raft.Voter
	})
}

// isStandby reports whether a server is a standby. One with a vote is not, whatever it says.
func (n *Node) isStandby(id raft.ServerID) bool {
	site, _ := splitID(id)
	return n.isNonvoter(id) && n.Catalog().Member(site).GetStandby()
}

// closeNonvoters ends the transfers to servers without a vote. They may take minutes, and raft's shutdown would wait.
func (l *raftListener) closeNonvoters() {
	l.mu.Lock()
	conns := slices.Collect(maps.Keys(l.conns))
	l.mu.Unlock()
	for _, conn := range conns {
		if _, isSlow := conn.(*trackedConn).Conn.(*raftio.SlowConn); isSlow {
			_ = conn.Close()
		}
	}
}

// differingStandbys returns the checksums of the standbys whose state is not that of this root, by site. l.mu is held.
func (l *leadership) differingStandbys(own *treev1.Checksums) map[string]*treev1.Checksums {
	found := map[string]*treev1.Checksums{}
	for site, f := range l.followers {
		if f.member.GetStandby() && len(differingParts(f.checksums, own)) > 0 {
			found[site] = f.checksums
		}
	}
	return found
}

// standbyLag remembers an index of the root's log until the standby has it.
type standbyLag struct {
	mu           sync.Mutex
	awaitedIndex uint64
	since        time.Time
}

// update takes the last indexes of the root's log and of the standby's own.
func (s *standbyLag) update(leaderIndex, ownIndex uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ownIndex >= s.awaitedIndex || leaderIndex < s.awaitedIndex { // the log of a new root may be shorter
		s.awaitedIndex = leaderIndex
		s.since = time.Now()
	}
}

func (s *standbyLag) isTooLong(ownIndex uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return ownIndex < s.awaitedIndex && time.Since(s.since) > maxStandbyLag
}

// StandbyProblem returns why this standby is not ready to replace headquarters. It returns nil if it is, and at other
// members.
func (n *Node) StandbyProblem() *treev1.Sentence {
	r := n.raft.Load()
	switch {
	case !n.cfg.Standby || r == nil:
		return nil
	case n.CaughtUp() && !n.isNonvoter(n.id):
		return sentence.New("standby-votes", "raft.standby is set, but this member has a vote; remove it from the group, and let it join again")
	case !n.trust.hasCurrentKey():
		return sentence.New("standby-key", "the standby lacks the current signing key; copy the file of trust.key to it from headquarters")
	case n.lag.isTooLong(r.LastIndex()):
		return sentence.New("standby-lags", "the standby is more than a minute behind; check the link from headquarters to its raft address")
	}
	return nil
}

// hasCurrentKey reports whether this member's file has the newest list of signing keys, or headquarters signs nothing.
func (s *trustState) hasCurrentKey() bool {
	current, _ := s.keysAndNewest()
	if current == nil {
		return true
	}
	if s.cfg.Trust.Signing == nil {
		return false
	}
	_, signed, err := s.cfg.Trust.Signing()
	if err != nil {
		return false
	}
	if bytes.Equal(signed, s.current().GetDocument()) {
		return true
	}
	own, err := trust.OpenDocument(s.cfg.Trust.Roots, signed)
	return err == nil && own.Version > current.Version
}

// FindHeadquarters returns the fabric address of another member of this headquarters that has a leader and a catalog, or
// "" if none answers. This member needs no leader.
func (n *Node) FindHeadquarters(ctx context.Context) (string, error) {
	snap, err := n.CatalogToSave()
	if err != nil {
		return "", err
	}
	var addrs []string
	for _, m := range snap.Members() {
		if m.GetSite() != n.cfg.Site && !isWildcard(m.GetFabricAddress()) {
			addrs = append(addrs, m.GetFabricAddress())
		}
	}
	found := n.findLeader(ctx, addrs, nil, func(id *treev1.IdentifyResponse) bool { return id.GetEpoch() != "" })
	return found, ctx.Err()
}
