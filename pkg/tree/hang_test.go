package tree_test

import (
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
)

// TestAttach_TriesHangingRootLast: a root whose process is stopped accepts connections but sends
// nothing. A child that has lost it must try another parent first.
func TestAttach_TriesHangingRootLast(t *testing.T) { inWorld(t, testAttachTriesHangingRootLast) }

func testAttachTriesHangingRootLast(t *testing.T) {
	leaveHangingRoot(t, true)
}

// TestAttach_LeavesHangingRootEarly: a child does not wait for its connection to fail if the other parents have
// elected a root.
func TestAttach_LeavesHangingRootEarly(t *testing.T) { inWorld(t, testAttachLeavesHangingRootEarly) }

func testAttachLeavesHangingRootEarly(t *testing.T) {
	leaveHangingRoot(t, false)
}

func leaveHangingRoot(t *testing.T, drop bool) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	r := root(t, hq)
	others := slices.DeleteFunc(slices.Clone(three), func(name string) bool { return name == r.cfg.Site })
	gd := f.group("hq/gd", []string{"gd-a"}, append([]string{r.cfg.Site}, others...)...)
	mute := newMute(t, f, r.cfg.FabricAdvertise)
	gd[0].detour = map[string]string{r.cfg.FabricAdvertise: mute.addr}
	gd[0].cfg.Timeouts.Silence = 2 * timeout // silence alone does not end its stream
	f.start("gd-a")
	until(t, "it is attached to that root", func() bool {
		if now := root(t, hq); now != r {
			_, _ = now.node.Lead(t.Context(), r.cfg.Site) // the loop checks the result
			return false
		}
		return gd[0].node.Roster().Parent == "hq"
	})
	mute.hang()
	r.kill()
	until(t, "another root is elected", func() bool {
		return slices.ContainsFunc(hq, func(s *site) bool { return s.node != nil && s.node.IsRoot() })
	})
	if drop {
		mute.drop()
	}
	root(t, hq).publish("app", "v1", "1")
	until(t, "it follows the next root", func() bool { return gd[0].shows("app", "v1", "1") })
	if n := mute.hung.Load(); n != 0 {
		t.Errorf("the hanging root was tried %d times before the others", n)
	}
}

// mute forwards connections until it hangs. Then existing connections carry nothing, and new ones are
// accepted without a response.
type mute struct {
	addr  string
	quiet chan struct{}
	lost  atomic.Bool  // drop was called
	hung  atomic.Int64 // connections accepted since then
	mu    sync.Mutex
	conns []net.Conn
}

func newMute(t testing.TB, f *fabric, to string) *mute {
	l, err := f.listen(f.addr(7400))
	if err != nil {
		t.Fatal(err)
	}
	m := &mute{addr: l.Addr().String(), quiet: make(chan struct{})}
	var wg sync.WaitGroup
	t.Cleanup(func() { _ = l.Close(); m.drop(); wg.Wait() })
	wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			m.keep(c)
			select {
			case <-m.quiet:
				if m.lost.Load() {
					m.hung.Add(1)
				}
				continue
			default:
			}
			up, err := f.dial(t.Context(), to)
			if err != nil {
				_ = c.Close()
				continue
			}
			m.keep(up)
			wg.Go(func() { m.pass(up, c) })
			wg.Go(func() { m.pass(c, up) })
		}
	})
	return m
}

func (m *mute) keep(c net.Conn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.conns = append(m.conns, c)
}

func (m *mute) hang() { close(m.quiet) }

// drop closes the open connections, as keepalive does.
func (m *mute) drop() {
	m.lost.Store(true)
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.conns {
		_ = c.Close()
	}
}

func (m *mute) pass(to, from net.Conn) {
	buf := make([]byte, 32<<10)
	for {
		n, err := from.Read(buf)
		if err != nil {
			break
		}
		select {
		case <-m.quiet:
			continue
		default:
		}
		if _, err := to.Write(buf[:n]); err != nil {
			break
		}
	}
	select {
	case <-m.quiet: // the end of one side is not forwarded to the other
	default:
		_ = to.Close()
	}
}
