// Package world is a network of machines in memory, for tests in the virtual time of testing/synctest.
//
//	synctest.Test(t, func(t *testing.T) {
//		w := world.New(t, 1)
//		hq, city := w.Host("hq-a", "hq"), w.Host("sz-a", "hq/sz")
//		reg := hq.Registry(harbortest.Config{Knobs: world.Plain, HookURL: "http://" + hq.Addr(7402) + "/hooks/harbor"})
//		start(hq.Env(), reg.URL) // such as an agent, which listens on hq.Addr(7401)
//		start(city.Env(), "")
//
//		link := w.Link("hq", "hq/sz")
//		link.Shape(world.Mbit, 40*time.Millisecond)
//		link.Silence()
//		time.Sleep(time.Hour)
//		link.Heal()
//		world.Eventually(t, time.Minute, func() error { return hasEverything(city) })
//	})
//
// A Host has a name, a place and an address. The addresses are loopback addresses, so agents need no TLS, but no
// socket of the real machine is ever opened. Hosts reach each other at once, unless a Link between them says
// otherwise.
//
// Connections behave like TCP: they have buffers, deadlines and the errors of package net, and what a silent link
// holds back arrives after it is healed. Unlike TCP, they never time out by themselves.
//
// Everything is safe for concurrent use, and blocks durably.
package world

import (
	"fmt"
	"hash/fnv"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// World is a set of hosts and the links between them.
type World struct {
	t    testing.TB
	seed uint64

	// mu guards the whole world, including hosts, links, listeners and connections.
	mu sync.Mutex
	// dials has a condition for each dial that waits for a link or a host.
	dials map[*sync.Cond]struct{}
	hosts map[string]*Host   // by name and by IP address
	links map[string][]*Link // by their second end
	conns map[*conn]struct{}
}

// New returns an empty world. It must be called in a synctest bubble. The seed decides the random numbers of all
// processes. When the test ends, all connections and listeners are closed.
func New(t testing.TB, seed uint64) *World {
	w := &World{t: t, seed: seed, hosts: map[string]*Host{}, conns: map[*conn]struct{}{},
		dials: map[*sync.Cond]struct{}{}, links: map[string][]*Link{}}
	t.Cleanup(func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, h := range w.hosts {
			h.powerOff()
		}
		for c := range w.conns {
			c.close()
		}
	})
	return w
}

// Host is a machine.
type Host struct {
	// Name resolves to IP everywhere in the world.
	Name string
	// Place is a name for several hosts, which links can use.
	Place string
	IP    netip.Addr

	w         *World
	off       bool
	processes []*Process
	listeners map[string]*listener // by port, or by the path of a socket
	lastPort  int

	full  atomic.Pointer[func(op string) bool]
	ahead atomic.Int64 // how far its time of day is ahead
}

// Host adds a machine.
func (w *World) Host(name, place string) *Host {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.hosts[name] != nil {
		panic(fmt.Sprintf("world: there is already a host %q", name))
	}
	n := len(w.hosts) / 2
	h := &Host{
		Name: name, Place: place, IP: netip.AddrFrom4([4]byte{127, 1, byte(n / 250), byte(n%250 + 1)}),
		w: w, listeners: map[string]*listener{}, lastPort: firstFreePort,
	}
	w.hosts[name], w.hosts[h.IP.String()] = h, h
	return h
}

// Addr returns the address of a port, as IP:PORT.
func (h *Host) Addr(port int) string { return net.JoinHostPort(h.IP.String(), strconv.Itoa(port)) }

// diskSize is the size of every disk in bytes.
const diskSize = 1 << 40

// FillDisk makes the host report no free space until free is called. The operations that refuses selects fail
// meanwhile: see env.Env.DiskFault.
func (h *Host) FillDisk(refuses func(op string) bool) (free func()) {
	h.full.Store(&refuses)
	return func() { h.full.Store(nil) }
}

// SetClock sets how far the host's time of day is ahead of the true one. Its timers are not affected.
func (h *Host) SetClock(ahead time.Duration) { h.ahead.Store(int64(ahead)) }

// Now returns the host's time of day.
func (h *Host) Now() time.Time { return time.Now().Add(time.Duration(h.ahead.Load())) }

// PowerOff ends all processes of the host without a word to their peers: connections go silent, and dials wait.
func (h *Host) PowerOff() {
	h.w.mu.Lock()
	defer h.w.mu.Unlock()
	h.powerOff()
}

func (h *Host) powerOff() {
	h.off = true
	for _, p := range h.processes {
		p.end()
	}
}

// keepAlive is how long an idle connection takes to learn that its peer's machine has restarted. It is Go's
// default for TCP keep-alives.
const keepAlive = 15 * time.Second

// PowerOn lets the host run new processes. The peers of its old connections get a reset when they send something,
// or else with their next keep-alive.
func (h *Host) PowerOn() {
	w := h.w
	w.mu.Lock()
	defer w.mu.Unlock()
	h.off = false
	for c := range w.conns {
		if c.peer.process.host == h && c.peer.vanished {
			w.after(keepAlive, c.reset)
		}
	}
	w.resume()
}

// nextSeed returns the seed for the next process of the host. It does not depend on what other hosts do.
func (h *Host) nextSeed() uint64 {
	sum := fnv.New64a()
	fmt.Fprintln(sum, h.w.seed, h.Name, len(h.processes))
	return sum.Sum64()
}

// resolve returns the host that h means by a name or an IP address, or nil.
func (h *Host) resolve(name string) *Host {
	if slices.Contains([]string{"", "localhost", "127.0.0.1", "::1", "0.0.0.0", "::"}, name) {
		return h
	}
	return h.w.hosts[name]
}

// after calls f with w.mu held, after some time.
func (w *World) after(d time.Duration, f func()) *time.Timer {
	return time.AfterFunc(d, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		f()
	})
}

// wait waits for a change, or until a deadline.
func (w *World) wait(change *sync.Cond, deadline time.Time) {
	if !deadline.IsZero() {
		defer w.after(time.Until(deadline), change.Broadcast).Stop()
	}
	change.Wait()
}

// resume continues whatever has waited for a link or a host.
func (w *World) resume() {
	for c := range w.conns {
		c.out.send()
	}
	w.wakeDials()
}

func (w *World) wakeDials() {
	for dial := range w.dials {
		dial.Broadcast()
	}
}

// Eventually waits until check returns nil, and ends the test if that takes longer than limit. It checks often at
// first, and then every second.
func Eventually(t testing.TB, limit time.Duration, check func() error) {
	t.Helper()
	start := time.Now()
	for err := check(); err != nil; err = check() {
		waited := time.Since(start)
		if waited >= limit {
			t.Fatalf("after %s: %v", limit, err)
		}
		time.Sleep(min(max(waited/10, 10*time.Millisecond), time.Second))
	}
}
