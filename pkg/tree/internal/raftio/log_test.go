package raftio

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// While a member is down, raft logs the same warning several times a second. Operators must see it, and other
// warnings too.
func TestRaftLogger_WarnsOnceAMinute(t *testing.T) {
	var out bytes.Buffer
	l := NewLogger(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})))
	for range 3 {
		l.Error("failed to heartbeat to", "peer", "a")
		l.With("peer", "b").Error("failed to heartbeat to")
		l.Warn("heartbeat timeout reached")
	}
	if warn, debug := strings.Count(out.String(), "level=WARN"),
		strings.Count(out.String(), "level=DEBUG"); warn != 2 || debug != 7 {
		t.Errorf("%d warnings, %d lines at debug:\n%s", warn, debug, out.String())
	}
	s := &recentWarnings{last: map[string]time.Time{}}
	at := time.Now()
	for _, c := range []struct {
		after time.Duration
		want  bool
	}{{0, true}, {warnInterval - 1, false}, {warnInterval, true}, {warnInterval + 1, false}} {
		if got := s.tryRecord("x", at.Add(c.after)); got != c.want {
			t.Errorf("after %v: %v", c.after, got)
		}
	}
}

// Raft logs the target of a transfer of leadership as pointers, which are nil if it chooses the target itself.
func TestRaftLogger_ShowsNoPointers(t *testing.T) {
	var out bytes.Buffer
	l := NewLogger(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})))
	l.Debug("transfer", "id", new(raft.ServerID("hq-a")), "address", new(raft.ServerAddress("hq-a:7401")))
	l.Debug("transfer", "id", (*raft.ServerID)(nil))
	if got := out.String(); !strings.Contains(got, "raft.id=hq-a raft.address=hq-a:7401\n") || strings.Contains(got, "0x") {
		t.Error(got)
	}
}
