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

// This file has the code that is specific to a standby: a witness of headquarters that receives the raft log
// over a distant link and never votes. An operator can turn it into headquarters. See "A standby" in
// DESIGN.md.

// maxStandbyLag is how long a standby may lack an entry of the leader's log before it reports a problem.
const maxStandbyLag = time.Minute

// followerTiming returns the interval of heartbeats between a member and its leader, and how long either side
// may be silent.
//
// A standby is far away, so it gets t.Silence, the long limit for links between groups, with three heartbeats
// in that time. Any other member gets t.memberSilence(), the short limit within a group.
func (t Timeouts) followerTiming(isStandby bool) (interval, silence time.Duration) {
	if isStandby {
		return t.Silence / 3, t.Silence
	}
	return t.Stream, t.memberSilence()
}

// isNonvoter reports whether raft's configuration lists the server without a vote. It returns false if raft is
// not running.
func (n *Node) isNonvoter(id raft.ServerID) bool {
	r := n.raft.Load()
	if r == nil {
		return false
	}

	servers := r.GetConfiguration().Configuration().Servers
	return slices.ContainsFunc(servers, func(s raft.Server) bool {
		return s.ID == id && s.Suffrage != raft.Voter
	})
}

// isStandby reports whether a server is a standby. A server that has a vote is not a standby, even if it has
// announced itself as one.
func (n *Node) isStandby(id raft.ServerID) bool {
	site, _ := splitID(id)
	return n.isNonvoter(id) && n.Catalog().Member(site).GetStandby()
}

// closeNonvoters closes the connections to servers without a vote. A transfer to such a server may take
// minutes, and raft's shutdown would wait for it.
func (l *raftListener) closeNonvoters() {
	l.mu.Lock()
	conns := slices.Collect(maps.Keys(l.conns))
	l.mu.Unlock()

	for _, conn := range conns {
		// Dial wraps exactly the connections to servers without a vote in a SlowConn.
		tracked := conn.(*trackedConn)
		if _, isToNonvoter := tracked.Conn.(*raftio.SlowConn); isToNonvoter {
			_ = conn.Close()
		}
	}
}

// differingStandbys returns, by site, the checksums of the standbys whose state differs from that of this
// leader. own has the leader's checksums. The caller must hold l.mu.
func (l *leadership) differingStandbys(own *treev1.Checksums) map[string]*treev1.Checksums {
	found := map[string]*treev1.Checksums{}
	for site, f := range l.followers {
		if f.member.GetStandby() && len(differingParts(f.checksums, own)) > 0 {
			found[site] = f.checksums
		}
	}
	return found
}

// standbyLag measures how far a standby is behind its leader. It remembers one index of the leader's log, and
// when the standby learned of it, until the standby's own log has reached that index.
type standbyLag struct {
	mu           sync.Mutex
	awaitedIndex uint64
	since        time.Time
}

// update compares the last indexes of the leader's log and of the standby's log. If the standby has reached
// the awaited index, it begins to wait for the leader's current one.
func (s *standbyLag) update(leaderIndex, ownIndex uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// Also begin again if the leader's log ends before the awaited index. That can happen with a new leader, and
	// the standby might then never reach that index.
	if ownIndex >= s.awaitedIndex || leaderIndex < s.awaitedIndex {
		s.awaitedIndex = leaderIndex
		s.since = time.Now()
	}
}

// isTooLong reports whether the standby, whose log ends at ownIndex, has lacked the awaited index for longer
// than maxStandbyLag.
func (s *standbyLag) isTooLong(ownIndex uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return ownIndex < s.awaitedIndex && time.Since(s.since) > maxStandbyLag
}

// StandbyProblem returns why this standby is not ready to replace headquarters. It returns nil if the standby
// is ready, or if this member is not a standby.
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

// hasCurrentKey reports whether this member's key file (trust.key) has the list of signing keys that
// headquarters announces, or a newer one. It also returns true if headquarters signs nothing, since no key is
// needed then.
func (s *trustState) hasCurrentKey() bool {
	announced, _ := s.keysAndNewest()
	if announced == nil {
		return true
	}

	// Trust.Signing reads the key file. It returns the list in its signed, encoded form.
	if s.cfg.Trust.Signing == nil {
		return false
	}
	_, encodedInFile, err := s.cfg.Trust.Signing()
	if err != nil {
		return false
	}
	encodedAnnounced := s.current().GetDocument()
	if bytes.Equal(encodedInFile, encodedAnnounced) {
		return true
	}

	inFile, err := trust.OpenDocument(s.cfg.Trust.Roots, encodedInFile)
	return err == nil && inFile.Version > announced.Version
}

// FindHeadquarters returns the fabric address of another member of this headquarters that has a leader and a
// catalog. It returns "" if no such member answers. It also works while this member has no leader.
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

	hasCatalog := func(id *treev1.IdentifyResponse) bool { return id.GetEpoch() != "" }
	found := n.findLeader(ctx, addrs, nil /* req */, hasCatalog)
	return found, ctx.Err()
}
