package tree

import (
	"errors"
	"slices"

	"github.com/hashicorp/raft"
)

// CaughtUp reports whether this member has applied everything that was committed before it got its vote. A
// member that joined with an empty disk first replays the group's history, and its catalog is out of date
// until then. A restarted member has caught up when it has replayed its log that far. Once true, the result
// stays true while Run runs.
func (n *Node) CaughtUp() bool {
	if n.caughtUp.Load() {
		return true
	}
	r := n.raft.Load()
	if r == nil {
		return false
	}
	// Raft uses a configuration as soon as it is in the log, which may be long before the entries ahead of it are applied.
	applied := n.fsm.configuration.Load()
	if applied == nil || !n.hasVoteIn(*applied) || !n.hasVoteIn(r.GetConfiguration().Configuration()) {
		return false
	}
	n.caughtUp.Store(true)
	return true
}

func (n *Node) hasVoteIn(conf raft.Configuration) bool {
	return slices.ContainsFunc(conf.Servers, func(s raft.Server) bool { return s.ID == n.id && s.Suffrage == raft.Voter })
}

// LogRead reports whether this member has applied what its log contained when Run began. Until then its
// catalog is older than before the restart, as raft applies entries only when a leader confirms that they are
// committed. Once true, the result stays true while Run runs.
func (n *Node) LogRead() bool {
	if n.fsm.logRead.Load() {
		return true
	}
	r, disk := n.raft.Load(), n.disk.Load()
	if r == nil || disk == nil {
		return false
	}
	reached := n.fsm.reached()
	// The log may have become shorter, if its end was never committed.
	for i := min(n.lastIndexAtStart, r.LastIndex()); i > reached; i-- {
		var entry raft.Log
		if err := disk.GetLog(i, &entry); errors.Is(err, raft.ErrLogNotFound) {
			break // a snapshot has replaced it
		} else if err != nil || entry.Type == raft.LogCommand {
			return false
		}
	}
	n.fsm.logRead.Store(true)
	return true
}
