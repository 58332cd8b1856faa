package world

import (
	"slices"
	"time"
)

// Rates in bytes per second.
const (
	Kbit = 1000 / 8
	Mbit = 1000 * Kbit
)

// Anywhere is the end of a link that stands for all hosts.
const Anywhere = "*"

// Link carries the traffic between its two ends. Its methods change both directions.
type Link struct {
	// Forward carries the bytes from the first end to the second, and Back the others.
	Forward, Back *Way

	w    *World
	a, b string
}

// Way is one direction of a link.
type Way struct {
	w     *World
	state state
	rate  int64
	delay time.Duration
	free  time.Time // when it has sent all that it has accepted
	bytes int64
}

type state int

const (
	open state = iota
	silent
	cut
)

// Link returns the link between two ends, each of which is the name of a host, a place or Anywhere. A new link is
// open and has no limits. Traffic passes all links that match its hosts, one after the other, so a slow link between
// two places can be combined with a fault between two hosts. Traffic within one host passes none.
func (w *World) Link(a, b string) *Link {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, l := range slices.Concat(w.links[b], w.links[a]) {
		if l.a == a && l.b == b {
			return l
		}
		if l.a == b && l.b == a {
			return &Link{Forward: l.Back, Back: l.Forward, w: w, a: a, b: b}
		}
	}
	l := &Link{Forward: &Way{w: w}, Back: &Way{w: w}, w: w, a: a, b: b}
	w.links[b] = append(w.links[b], l)
	for c := range w.conns {
		c.out.route = w.route(c.process.host, c.peer.process.host)
	}
	return l
}

// Shape sets the rate in bytes per second (0: unlimited) and the delay of each direction.
func (l *Link) Shape(rate int64, delay time.Duration) {
	l.Forward.Shape(rate, delay)
	l.Back.Shape(rate, delay)
}

// Silence makes the link a black hole until Heal: nothing passes, dials wait, and nobody gets an error.
func (l *Link) Silence() { l.w.set(silent, l.Forward, l.Back) }

// Cut resets all connections over the link, and makes dials fail at once until Heal.
func (l *Link) Cut() { l.w.set(cut, l.Forward, l.Back) }

// Heal ends Silence and Cut, also of one direction. The shape stays.
func (l *Link) Heal() { l.w.set(open, l.Forward, l.Back) }

// Shape sets the rate in bytes per second (0: unlimited) and the delay. The connections take turns to use the rate.
func (y *Way) Shape(rate int64, delay time.Duration) {
	y.w.mu.Lock()
	defer y.w.mu.Unlock()
	y.rate, y.delay = rate, delay
}

// Silence makes this direction a black hole until the link is healed. Dials need both directions.
func (y *Way) Silence() { y.w.set(silent, y) }

// Bytes returns how many bytes this direction has carried.
func (y *Way) Bytes() int64 {
	y.w.mu.Lock()
	defer y.w.mu.Unlock()
	return y.bytes
}

func (w *World) set(s state, ways ...*Way) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, y := range ways {
		y.state = s
	}
	for c := range w.conns {
		if c.out.route.is(cut) {
			c.reset()
		}
	}
	w.resume()
}

// route is the ways from one host to another.
type route []*Way

func (w *World) route(from, to *Host) (r route) {
	ends := []string{from.Name, from.Place, to.Name, to.Place, Anywhere}
	slices.Sort(ends)
	for _, end := range slices.Compact(ends) {
		for _, l := range w.links[end] {
			switch {
			case from == to:
			case from.at(l.a) && to.at(l.b):
				r = append(r, l.Forward)
			case from.at(l.b) && to.at(l.a):
				r = append(r, l.Back)
			}
		}
	}
	return r
}

func (h *Host) at(end string) bool { return end == h.Name || end == h.Place || end == Anywhere }

// is reports whether one of the ways is in a state.
func (r route) is(s state) bool {
	return slices.ContainsFunc(r, func(y *Way) bool { return y.state == s })
}

func (r route) delay() (sum time.Duration) {
	for _, y := range r {
		sum += y.delay
	}
	return sum
}

// turn is how long a connection may use a link before it is the turn of the next one.
const turn = 20 * time.Millisecond

// packet is the fewest bytes that a connection may send in its turn.
const packet = 1460

// carry accepts at most n bytes. It returns how many it has accepted, and how long it needs to send them.
func (r route) carry(n int) (accepted int, busy time.Duration) {
	for _, y := range r {
		if y.rate > 0 {
			n = min(n, max(packet, int(y.rate/int64(time.Second/turn))))
		}
	}
	now := time.Now()
	for _, y := range r {
		y.bytes += int64(n)
		if y.rate > 0 {
			takes := max(y.free.Sub(now), 0) + time.Duration(int64(n)*int64(time.Second)/y.rate)
			y.free, busy = now.Add(takes), max(busy, takes)
		}
	}
	return n, busy
}
