package raftio

import (
	"maps"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file adapts raft to a distant server without a vote, whose link is slow and metered.

// idleThrottle answers raft's idle messages itself, of which there are twenty a second. That is safe only for a server
// without a vote: neither a commit nor the leader's lease depends on its answers.
type idleThrottle struct {
	interval  time.Duration
	appliesTo func(raft.ServerID) bool

	mu     sync.Mutex
	recent map[idleMessage]idleResult
}

// idleMessage identifies a request without entries: a heartbeat, or one that tells the commit index.
type idleMessage struct {
	to                              raft.ServerID
	term, prevLogIndex, commitIndex uint64
}

type idleResult struct {
	at   time.Time
	resp raft.AppendEntriesResponse
	err  error
}

// ThrottleIdle sends equal requests without entries only once in an interval, to the servers for which applies returns true.
// It must be called before raft starts.
func (t *transport) ThrottleIdle(interval time.Duration, appliesTo func(raft.ServerID) bool) {
	t.throttle = &idleThrottle{interval: interval, appliesTo: appliesTo, recent: map[idleMessage]idleResult{}}
}

// sendIfDue calls send, or repeats the recent result of an equal request.
func (t *idleThrottle) sendIfDue(id raft.ServerID, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
	send func() error) error {
	message := idleMessage{to: id, term: args.Term, prevLogIndex: args.PrevLogEntry, commitIndex: args.LeaderCommitIndex}
	t.mu.Lock()
	maps.DeleteFunc(t.recent, func(_ idleMessage, result idleResult) bool { return time.Since(result.at) >= t.interval })
	result, isRecent := t.recent[message]
	t.mu.Unlock()
	if isRecent {
		*resp = result.resp
		return result.err
	}
	err := send()
	// After other failures, raft backs off by itself, or sends the missing entries.
	isHeartbeat := args.PrevLogEntry == 0
	if isHeartbeat || err == nil && resp.Success {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.recent[message] = idleResult{at: time.Now(), resp: *resp, err: err}
	}
	return err
}

// slowestRate is the rate in bytes per second for which a SlowConn allows.
const slowestRate = 16 << 10

// SlowConn extends its deadline by the time that the written bytes may take. Raft gives each batch of entries the
// same time, so it would repeat a large one for ever. Only one goroutine may use it, apart from Close.
type SlowConn struct {
	net.Conn
	// IsSlow reports whether to extend the deadline now.
	IsSlow func() bool

	deadline time.Time
}

// SetDeadline implements net.Conn.
func (c *SlowConn) SetDeadline(t time.Time) error {
	c.deadline = t
	return c.Conn.SetDeadline(t)
}

func (c *SlowConn) Write(p []byte) (int, error) {
	if !c.deadline.IsZero() && c.IsSlow() {
		needed := time.Duration(len(p)) * time.Second / slowestRate
		if err := c.SetDeadline(c.deadline.Add(needed)); err != nil {
			return 0, err
		}
	}
	return c.Conn.Write(p)
}
