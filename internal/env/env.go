// Package env describes the surroundings of an agent: its network, its disks and its randomness.
//
// The agent and its libraries reach the network only through an Env. Production uses Real. Tests pass one whose
// network is in memory, so that whole agents run in the virtual time of testing/synctest.
//
// An Env has no timers, because synctest replaces those of package time. It has no directory, because the
// configuration names it. Keys and tokens use crypto/rand, never an Env.
package env

import (
	"context"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/clock"
)

// Env is what an agent needs from its machine. All fields must be safe for concurrent use, and must not change
// once the Env is in use. Only Proxy, DiskFault, MachineTime, Clock, WrapRegistry and Applied may be nil. The methods
// of a nil Env use the real surroundings.
type Env struct {
	// Listen is like net.Listen, for the networks "tcp" and "unix".
	Listen func(network, address string) (net.Listener, error)
	// Dial is like net.Dialer.DialContext, for the same networks. It also resolves host names.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Proxy returns the proxy for a request, like http.Transport.Proxy. nil means that there is none.
	Proxy func(*http.Request) (*url.URL, error)
	// DiskSpace returns the free and the total bytes of the disk that holds dir. ok is false if they are unknown.
	DiskSpace func(dir string) (free, total int64, ok bool)
	// DiskFault is called before operations on the store and on the raft log, with a label such as "meta.ref.put"
	// or "raft.append". An error replaces the operation.
	DiskFault func(op string) error
	// MachineTime replaces the clock of the machine.
	MachineTime func() time.Time
	// Clock judges the clock of the machine. nil means that it is always believed. See Now.
	Clock *clock.Clock
	// Rand is the source of jitter and shuffles. See Seeded.
	Rand *rand.Rand
	// NoSync turns fsync off. Data then survives a crash of the agent, but not one of the machine.
	NoSync bool
	// Shrink divides the bounds that only a large catalog reaches, so that a small one runs the same code. See Bound.
	Shrink int
	// WrapRegistry is put in front of the embedded registry, also for the agent's own requests.
	WrapRegistry func(http.Handler) http.Handler
	// Applied is called after each command of the raft log, with its index and the resulting *catalog.Snapshot. Unlike a
	// watcher, it misses no state.
	Applied func(index uint64, state any)
}

// Bound returns a bound of production, divided by Env.Shrink.
func Bound[T ~int | ~int64](e *Env, bound T) T {
	if e == nil || e.Shrink == 0 {
		return bound
	}
	return max(1, bound/T(e.Shrink))
}

// Real returns the surroundings of this process.
func Real() *Env {
	return &Env{
		Listen:    net.Listen,
		Dial:      new(net.Dialer).DialContext,
		Proxy:     http.ProxyFromEnvironment,
		DiskSpace: diskSpace,
		Rand:      Seeded(rand.Uint64()),
	}
}

// OrReal returns e, or the real surroundings if e is nil.
func (e *Env) OrReal() *Env {
	if e == nil {
		return Real()
	}
	return e
}

// DialWithin returns a Dial that gives up after a timeout.
func (e *Env) DialWithin(timeout time.Duration) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return e.OrReal().Dial(ctx, network, address)
	}
}

// Transport returns a new HTTP transport that uses Dial and Proxy. Its owner must close its idle connections.
func (e *Env) Transport() *http.Transport {
	return &http.Transport{
		Proxy:               e.OrReal().Proxy,
		DialContext:         e.DialWithin(10 * time.Second),
		TLSClientConfig:     e.TLS(nil),
		TLSHandshakeTimeout: 10 * time.Second,
		IdleConnTimeout:     30 * time.Second,
		ForceAttemptHTTP2:   true,
	}
}

// Between returns a random duration from least to most, both included.
func (e *Env) Between(minDuration, maxDuration time.Duration) time.Duration {
	return minDuration + time.Duration(e.OrReal().Rand.Int64N(int64(max(maxDuration-minDuration, 0))+1))
}

// Seeded returns a generator that is safe for concurrent use. The same seed gives the same numbers.
func Seeded(seed uint64) *rand.Rand { return rand.New(&lockedSource{source: rand.NewPCG(seed, 0)}) }

// lockedSource makes a rand.Rand safe for concurrent use, since the source is its only state.
type lockedSource struct {
	mu     sync.Mutex
	source rand.Source
}

// Uint64 implements rand.Source.
func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}
