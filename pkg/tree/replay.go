package tree

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// After a start, a member's catalog is out of date until raft has applied the log. Three methods tell how far
// that has come, and the last one is the strongest:
//
//   - CaughtUp: the catalog has everything from before this member joined.
//   - LogRead: the catalog has everything that this member's log had before the restart.
//   - Sync: the catalog has everything that the group has committed so far.

// CaughtUp reports whether this member has applied everything that was committed before it got its vote. A
// member that has joined with an empty disk first replays the group's history, and its catalog is out of date
// until then. A restarted member has caught up when it has replayed its own log up to that point. Once the
// result is true, it stays true while Run runs.
func (n *Node) CaughtUp() bool {
	if n.caughtUp.Load() {
		return true
	}
	r := n.raft.Load()
	if r == nil {
		return false
	}

	// Raft uses a configuration as soon as it is in the log, which may be long before the earlier entries are
	// applied. So the configuration that the state machine has applied must list this member too.
	applied := n.fsm.configuration.Load()
	if applied == nil || !n.hasJoined(*applied) || !n.hasJoined(r.GetConfiguration().Configuration()) {
		return false
	}

	n.caughtUp.Store(true)
	return true
}

// hasJoined reports whether a raft configuration lists this member as a voter. A standby, a spare member at
// another place, never gets a vote, so it only needs to be listed.
func (n *Node) hasJoined(conf raft.Configuration) bool {
	return slices.ContainsFunc(conf.Servers, func(s raft.Server) bool {
		if s.ID != n.id {
			return false
		}
		return s.Suffrage == raft.Voter || n.cfg.Standby
	})
}

// LogRead reports whether this member has applied all commands that its log contained when Run began. Until
// then, its catalog is older than before the restart, because raft applies entries only after a leader has
// confirmed that they are committed. Once the result is true, it stays true while Run runs.
func (n *Node) LogRead() bool {
	if n.fsm.logRead.Load() {
		return true
	}
	r := n.raft.Load()
	disk := n.disk.Load()
	if r == nil || disk == nil {
		return false
	}

	applied := n.fsm.appliedIndex()
	// The log may have become shorter since the start, if its end was never committed.
	last := min(n.lastIndexAtStart, r.LastIndex())
	if mayHaveCommand(disk, applied+1, last) {
		return false
	}

	n.fsm.logRead.Store(true)
	return true
}

// mayHaveCommand reports whether one of the log entries from first to last, inclusive, is a command or can't be
// read. Only commands change the catalog.
func mayHaveCommand(log raft.LogStore, first, last uint64) bool {
	for i := last; i >= first; i-- {
		var entry raft.Log
		err := log.GetLog(i, &entry)
		if errors.Is(err, raft.ErrLogNotFound) {
			return false // a snapshot has replaced this entry and the earlier ones
		}
		if err != nil || entry.Type == raft.LogCommand {
			return true
		}
	}
	return false
}

// CatalogToSave returns the newest catalog that this member can provide for a restore.
//
// Without a leader, raft applies nothing, so a restarted member has only its last snapshot in memory.
// CatalogToSave then applies the rest of the log to a copy. The last entries may not be committed. That is
// safe for a restore, which starts a new epoch, but the agent must not act on the result.
func (n *Node) CatalogToSave() (*catalog.Snapshot, error) {
	r := n.raft.Load()
	disk := n.disk.Load()
	isUpToDate := n.isKeptUpToDate()
	snap, applied := n.fsm.snapshotWithIndex()
	isRunning := r != nil && disk != nil
	if !isRunning || isUpToDate {
		return snap, nil
	}

	last := r.LastIndex()
	if last <= applied {
		return snap, nil
	}
	snap, err := replayOnCopy(snap, disk, applied+1, last)
	if err != nil {
		return nil, fmt.Errorf("reading the catalog from the raft log of %s: %w", n.cfg.Site, err)
	}
	return snap, nil
}

// isKeptUpToDate reports whether this member has read its log and has a leader, so that the catalog in memory
// is its newest one.
func (n *Node) isKeptUpToDate() bool {
	if !n.LogRead() {
		return false
	}
	// A standby notices the loss of its leader only late, so it never relies on having one.
	hasLeader := n.Roster().Root != ""
	return hasLeader && !n.cfg.Standby
}

// replayOnCopy applies the log entries from first to last, inclusive, to a copy of a catalog, and returns the
// copy.
func replayOnCopy(snap *catalog.Snapshot, log raft.LogStore, first, last uint64) (*catalog.Snapshot, error) {
	var saved bytes.Buffer
	if _, err := snap.WriteTo(&saved); err != nil {
		return nil, err
	}
	machine, err := catalog.Restore(&saved)
	if err != nil {
		return nil, err
	}

	// A new leader may replace entries during the loop. It then also replaces the last entry, with one of another
	// term. So the last entry is read before the loop, and again at its end.
	var lastBefore raft.Log
	if err := log.GetLog(last, &lastBefore); err != nil {
		return nil, err
	}
	for index := first; index <= last; index++ {
		var entry raft.Log
		if err := log.GetLog(index, &entry); err != nil {
			return nil, err
		}
		if index == last && entry.Term != lastBefore.Term {
			return nil, errors.New("a new leader has changed the log; try again")
		}

		if entry.Type != raft.LogCommand {
			continue
		}
		cmd, err := decodeCommand(entry.Data)
		if err != nil {
			return nil, err
		}
		machine.Apply(cmd)
	}
	return machine.Snapshot(), nil
}
