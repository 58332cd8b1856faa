package local

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
)

// CheckEvery is the interval between health checks of a registry that answers. It is also the timeout of one
// check.
const CheckEvery = 10 * time.Second

// RegistryState has the results of the registry's last health check and last sweep. A sweep is the regular
// comparison of the registry's tags with the catalog.
type RegistryState struct {
	Err        error     // of the last check
	Since      time.Time // when checks began to fail, or to succeed again
	FailedAt   time.Time // when a check last failed, by the monotonic clock
	SweptSince time.Time // when the first sweep ended; zero: none has ended
	SweepErr   error     // of the last sweep
	NextSweep  time.Time
	Compared   time.Time // all tags were compared with the catalog since then
	Sweep      SweepCost // of the last whole sweep

	// ReadOnlySince is zero while the registry accepts pushes. That is checked after a refusal, and while a load balancer asks.
	ReadOnlySince time.Time
	// HasReadOnlyMode and UploadErr are the two reasons for it: Harbor says so, or test uploads fail.
	HasReadOnlyMode bool
	UploadErr       error
}

// SweepCost has the number of requests and the time that a sweep took.
type SweepCost struct {
	Requests int
	Took     time.Duration
	// Tags is how many the registry and the catalog have that the registry must be asked for one by one, and Sweeps
	// how many sweeps take turns with them.
	Tags, Sweeps int
}

// Swept reports whether a first sweep has ended.
func (s RegistryState) Swept() bool { return !s.SweptSince.IsZero() }

// isSilent reports whether the last check got no answer, because the registry is down, is unreachable, or
// hangs.
func (s RegistryState) isSilent() bool {
	var registryErr *registry.Error
	return errors.Is(s.Err, context.DeadlineExceeded) ||
		errors.As(s.Err, &registryErr) && registryErr.Status == 0 && errors.Is(registryErr, registry.ErrUnavailable)
}

// Checks holds the current RegistryState, and lets callers react to its changes. It is safe for concurrent
// use.
type Checks struct {
	mu              sync.Mutex
	state           RegistryState
	firstSweepDone  chan struct{}
	answering       context.Context // ends when the registry is silent
	cancelAnswering context.CancelFunc
}

// NewChecks returns the Checks of a registry that has not been checked yet.
func NewChecks() *Checks {
	c := &Checks{firstSweepDone: make(chan struct{})}
	c.answering, c.cancelAnswering = context.WithCancel(context.Background())
	return c
}

// State returns the current state of the registry.
func (c *Checks) State() RegistryState {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state
}

// Update calls change to modify the state, and returns the previous state. change runs with the lock held.
func (c *Checks) Update(change func(*RegistryState)) (previous RegistryState) {
	c.mu.Lock()
	defer c.mu.Unlock()

	previous = c.state
	change(&c.state)

	if !previous.Swept() && c.state.Swept() {
		close(c.firstSweepDone)
	}

	if c.state.isSilent() {
		c.cancelAnswering()
	} else if c.answering.Err() != nil {
		c.answering, c.cancelAnswering = context.WithCancel(context.Background())
	}
	return previous
}

// ErrSilent is the cause with which WhileAnswering cancels requests to a registry that does not answer.
var ErrSilent = errors.New("the registry does not answer")

// WhileAnswering returns a context for a request to the registry. The context is canceled with the cause
// ErrSilent if the health check finds, or has already found, that the registry does not answer. Without that,
// a request to a registry that hangs would fail only after half a minute.
//
// The caller calls answered when the response has arrived. From then on, only ctx cancels the returned
// context.
func (c *Checks) WhileAnswering(ctx context.Context) (_ context.Context, answered func()) {
	c.mu.Lock()
	answering := c.answering
	c.mu.Unlock()

	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(answering, func() { cancel(ErrSilent) })
	return ctx, func() { stop() }
}

// FirstSweep returns a channel that is closed when the first sweep has ended.
func (c *Checks) FirstSweep() <-chan struct{} { return c.firstSweepDone }
