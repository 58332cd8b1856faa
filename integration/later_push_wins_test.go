package integration

import (
	"sync"
	"syscall"
	"testing"
	"time"
)

// TestLaterPushWins_Long: a tag is pushed at one master and then at the other. All registries end with the later
// push, and no conflict is listed. That also holds if the second push comes right after the first was
// delivered, and if either master couldn't learn about the push at the other.
func TestLaterPushWins_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	m, _ := startMasters(t, true)
	const ref = "app/web:latest"
	m.push(m.a, ref)
	m.waitServeAll(m.a, m.b, m.gd)
	for _, root := range []*site{m.a, m.b} {
		t.Run("delivered, root "+root.name, func(t *testing.T) {
			m := &masters{t, m.a, m.b, m.w, m.gd, m.expected}
			m.makeRoot(root)
			for _, first := range []*site{m.a, m.b} {
				m.push(first, ref)
				m.waitServeAll(m.other(first))
				m.push(m.other(first), ref)
				m.waitServeAll(m.a, m.b, m.gd)
			}
			m.requireNoConflicts()
		})
		for _, tt := range []struct {
			name           string
			first, stopped *site
		}{{"the second is stopped", m.a, m.b}, {"the first is stopped", m.b, m.b}} {
			t.Run(tt.name+", root "+root.name, func(t *testing.T) {
				m := &masters{t, m.a, m.b, m.w, m.gd, m.expected}
				m.makeRoot(root)
				tt.stopped.signal(syscall.SIGSTOP)
				begin, before := time.Now(), m.expected[ref]
				m.push(tt.first, ref)
				earlier := m.expected[ref]
				if tt.first != tt.stopped {
					m.waitPublished(tt.first, ref) // the other agent and the witness are a majority
				}
				time.Sleep(time.Until(begin.Add(clockBound * 3 / 2))) // so that the times of the pushes decide
				m.push(m.other(tt.first), ref)
				later := m.expected[ref]
				if tt.first == tt.stopped {
					m.waitPublished(m.a, ref)
				}
				stop := sync.OnceFunc(watchNeverOlder(t, map[string]*site{"gd-a": m.gd}, ref, map[string]int{before: 0, earlier: 1, later: 2}))
				defer stop()
				tt.stopped.signal(syscall.SIGCONT)
				m.waitServeAll(m.a, m.b, m.gd)
				m.requireNoConflicts()
				stop()
			})
		}
	}
}
