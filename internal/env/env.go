// Package env provides the environment of an agent: its network, its disks, the programs that it runs, its time
// of day and its randomness.
//
// The agent and its libraries reach the network only through an Env. Production uses Real. Tests pass an Env
// whose network is in memory, so that whole agents run in the virtual time of testing/synctest.
//
// An Env has no timers, because synctest replaces the timers of package time. It has no data directory,
// because that is part of the configuration. Keys and tokens use crypto/rand, never an Env.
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
	"github.com/fanout-io/fanout/internal/upgrade"
)

// Env provides an agent with the resources of its machine. All fields must be safe for concurrent use, and
// must not change once the Env is in use. Only Proxy, DiskFault, Programs, Launcher, MachineTime, Clock,
// WrapRegistry and Applied may be nil. The methods of a nil Env use the real environment.
type Env struct {
	// Listen is like net.Listen, for the networks "tcp" and "unix".
	Listen func(network, address string) (net.Listener, error)
	// Dial is like net.Dialer.DialContext, for the same networks. It also resolves host names.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Proxy returns the proxy for a request, like http.Transport.Proxy. If it is nil, no proxy is used.
	Proxy func(*http.Request) (*url.URL, error)

	// DiskSpace returns the free and the total bytes of the disk that holds dir. ok is false if they are unknown.
	DiskSpace func(dir string) (free, total int64, ok bool)
	// DiskFault lets tests inject failures. It is called before operations on the store and on the raft log,
	// with a label such as "meta.ref.put" or "raft.append". If it returns an error, the operation is skipped
	// and fails with that error.
	DiskFault func(op string) error

	// Programs runs other programs. If it is nil, they run as processes of this machine.
	Programs Programs

	// Launcher is what the packaged program provides for upgrades through the tree. If it is nil, the agent
	// takes none.
	Launcher *upgrade.Machine

	// MachineTime replaces the clock of the machine. If it is nil, time.Now is used.
	MachineTime func() time.Time
	// Clock decides whether the machine's clock can be believed. If it is nil, the machine's clock is always
	// believed. See Now.
	Clock *clock.Clock
	// Rand is the source of jitter and shuffles. See Seeded.
	Rand *rand.Rand

	// NoSync turns fsync off. Data then survives a crash of the agent, but not one of the machine.
	NoSync bool
	// SeparateMounts makes the agent behave as if its embedded registry were on another mount than its data directory.
	SeparateMounts bool
	// Shrink is the number by which Bound divides a limit. Tests set it, so that a small catalog reaches the
	// limits of a large one. It is 0 in production.
	Shrink int
	// WrapRegistry wraps the handler of the embedded registry. The agent's own requests pass through it, too.
	WrapRegistry func(http.Handler) http.Handler
	// Applied is called after each command of the raft log, with its index and the resulting
	// *catalog.Snapshot. Unlike a watcher of the catalog, it sees every state.
	Applied func(index uint64, state any)
}

// Bound returns a limit divided by e.Shrink, but at least 1. In production, where Shrink is 0, it returns the
// limit unchanged.
func Bound[T ~int | ~int64](e *Env, limit T) T {
	if e == nil || e.Shrink == 0 {
		return limit
	}
	return max(1, limit/T(e.Shrink))
}

// Real returns the real environment of this process.
func Real() *Env {
	return &Env{
		Listen:    net.Listen,
		Dial:      new(net.Dialer).DialContext,
		Proxy:     http.ProxyFromEnvironment,
		DiskSpace: diskSpace,
		Rand:      Seeded(rand.Uint64()),
	}
}

// OrReal returns e, or the real environment if e is nil.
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

// The timeouts of the HTTP transport.
const (
	dialTimeout         = 10 * time.Second
	tlsHandshakeTimeout = 10 * time.Second
	idleConnTimeout     = 30 * time.Second
)

// Transport returns a new HTTP transport that uses Dial and Proxy. Its owner must close its idle connections.
func (e *Env) Transport() *http.Transport {
	return &http.Transport{
		Proxy:               e.OrReal().Proxy,
		DialContext:         e.DialWithin(dialTimeout),
		TLSClientConfig:     e.TLS(nil),
		TLSHandshakeTimeout: tlsHandshakeTimeout,
		IdleConnTimeout:     idleConnTimeout,
		ForceAttemptHTTP2:   true,
	}
}

// Between returns a random duration from minDuration to maxDuration, both included.
func (e *Env) Between(minDuration, maxDuration time.Duration) time.Duration {
	span := int64(max(maxDuration-minDuration, 0))
	return minDuration + time.Duration(e.OrReal().Rand.Int64N(span+1))
}

// Seeded returns a generator that is safe for concurrent use. The same seed gives the same numbers.
func Seeded(seed uint64) *rand.Rand { return rand.New(&lockedSource{source: rand.NewPCG(seed, 0)}) }

// lockedSource is a rand.Source with a lock. It makes a rand.Rand safe for concurrent use, since the source is
// the only state of a rand.Rand.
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
