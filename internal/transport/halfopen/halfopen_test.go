package halfopen_test

import (
	"net"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/transport/halfopen"
)

// isOpen reports whether a pipe is open: only then a deadline can be set.
func isOpen(pipe net.Conn) bool { return pipe.SetReadDeadline(time.Time{}) == nil }

// TestSet: the oldest connection makes place for a new one. Those that were removed stay open.
func TestSet(t *testing.T) {
	t.Parallel()
	s := halfopen.NewSet(2)
	var near, far []net.Conn
	for range 5 {
		a, b := net.Pipe()
		t.Cleanup(func() { _ = a.Close(); _ = b.Close() })
		near, far = append(near, a), append(far, b)
	}
	s.Add(near[0])
	s.Remove(near[0])
	for _, c := range near[1:] {
		s.Add(c)
	}
	for i, want := range []bool{true, false, false, true, true} {
		if got := isOpen(far[i]); got != want {
			t.Errorf("connection %d is open: %v", i, got)
		}
	}
	s.Close()
	for i, want := range []bool{true, false, false, false, false} {
		if got := isOpen(far[i]); got != want {
			t.Errorf("after Close, connection %d is open: %v", i, got)
		}
	}
}
