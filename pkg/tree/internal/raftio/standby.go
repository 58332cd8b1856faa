package raftio

import (
	"maps"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file adapts raft to a standby: a distant server without a vote, whose link is slow and metered.

// idleThrottle saves traffic while nothing happens. A raft leader sends each server about twenty requests
// without entries every second. idleThrottle sends such a request only once in an interval, and answers the
// repetitions with the last response.
//
// That is safe only for a server without a vote, since neither a commit nor the leader's lease depends on its
// responses.
type idleThrottle struct {
	interval time.Duration
	// appliesTo reports whether the requests to a server are throttled.
	appliesTo func(raft.ServerID) bool

	mu sync.Mutex
	// recent has the results of the requests that were sent within the interval.
	recent map[idleMessage]idleResult
}

// idleMessage identifies a request without entries: a heartbeat, or a request that only carries the commit
// index.
type idleMessage struct {
	to                              raft.ServerID
	term, prevLogIndex, commitIndex uint64
}

// idleResult is the result of a request that was really sent, and the time at which it returned.
type idleResult struct {
	at   time.Time
	resp raft.AppendEntriesResponse
	err  error
}

// ThrottleIdle makes the transport send equal requests without entries only once in an interval. It affects
// the servers for which appliesTo returns true. It must be called before raft starts.
func (t *transport) ThrottleIdle(interval time.Duration, appliesTo func(raft.ServerID) bool) {
	t.throttle = &idleThrottle{interval: interval, appliesTo: appliesTo, recent: map[idleMessage]idleResult{}}
}

// sendIfDue calls send, which fills resp. If an equal request was sent within the interval, it returns that
// request's result instead.
func (t *idleThrottle) sendIfDue(id raft.ServerID, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
	send func() error) error {
	message := idleMessage{
		to:           id,
		term:         args.Term,
		prevLogIndex: args.PrevLogEntry,
		commitIndex:  args.LeaderCommitIndex,
	}

	t.mu.Lock()
	maps.DeleteFunc(t.recent, func(_ idleMessage, result idleResult) bool { return time.Since(result.at) >= t.interval })
	result, isRecent := t.recent[message]
	t.mu.Unlock()
	if isRecent {
		*resp = result.resp
		return result.err
	}

	err := send()

	// Remember the result of a heartbeat in any case, and that of another request only if it succeeded. A
	// failed request needs no throttle, because raft then backs off by itself, or sends the missing entries.
	isHeartbeat := args.PrevLogEntry == 0
	succeeded := err == nil && resp.Success
	if isHeartbeat || succeeded {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.recent[message] = idleResult{at: time.Now(), resp: *resp, err: err}
	}
	return err
}

// slowestRate is the lowest speed of a link that a SlowConn tolerates, in bytes per second.
const slowestRate = 16 << 10

// SlowConn is a connection over a slow link. Each write extends the deadline by the time that its bytes may
// take. Raft gives every batch of entries the same time, so without that it would retry a large batch forever.
//
// Only one goroutine may use a SlowConn, except for Close.
type SlowConn struct {
	net.Conn
	// IsSlow reports whether writes should extend the deadline now.
	IsSlow func() bool

	deadline time.Time
}

// SetDeadline implements net.Conn.
func (c *SlowConn) SetDeadline(t time.Time) error {
	c.deadline = t
	return c.Conn.SetDeadline(t)
}

// Write implements net.Conn.
func (c *SlowConn) Write(p []byte) (int, error) {
	if !c.deadline.IsZero() && c.IsSlow() {
		needed := time.Duration(len(p)) * time.Second / slowestRate
		if err := c.SetDeadline(c.deadline.Add(needed)); err != nil {
			return 0, err
		}
	}
	return c.Conn.Write(p)
}
