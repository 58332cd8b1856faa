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
	// Err is the error of the last check.
	Err error
	// Since depends on the last check:
	//   - If it failed, Since is the time at which checks began to fail.
	//   - If it has just ended an outage, Since is still the start of that outage.
	//   - Otherwise Since is the time of the check.
	Since time.Time
	// FailedAt is the time at which a check last failed, by the monotonic clock.
	FailedAt time.Time

	// SweptSince is the time at which the first sweep ended. It is zero until then.
	SweptSince time.Time
	// SweepErr is the error of the last sweep.
	SweepErr  error
	NextSweep time.Time
	// Compared is a time since which every tag has been compared with the catalog. It can lie several sweeps
	// back, since the requests may be spread over them. It is zero until there is such a time.
	Compared time.Time
	// Sweep is the cost of the last complete sweep.
	Sweep SweepCost

	// ReadOnlySince is the time since which the registry has refused pushes. It is zero while the registry
	// accepts them. The agent probes for this after a refused push, and while a load balancer sends health
	// checks to the agent.
	ReadOnlySince time.Time
	// HasReadOnlyMode is true if Harbor reports that it is in read-only mode, and so refuses pushes.
	HasReadOnlyMode bool
	// UploadErr is the error with which test uploads fail. It is nil if they succeed.
	UploadErr error
}

// SweepCost has the number of requests and the time that a sweep took.
type SweepCost struct {
	Requests int
	Took     time.Duration
	// Tags is the number of tags, in the registry or in the catalog, that each need a request of their own.
	Tags int
	// Sweeps is the number of sweeps over which these requests are spread.
	Sweeps int
}

// Swept reports whether a first sweep has ended.
func (s RegistryState) Swept() bool { return !s.SweptSince.IsZero() }

// isSilent reports whether the last check got no answer, because the registry is down, is unreachable, or
// hangs.
func (s RegistryState) isSilent() bool {
	if errors.Is(s.Err, context.DeadlineExceeded) {
		return true
	}

	// A Status of 0 means that no HTTP response arrived.
	var registryErr *registry.Error
	return errors.As(s.Err, &registryErr) && registryErr.Status == 0 && errors.Is(registryErr, registry.ErrUnavailable)
}

// Checks holds the current RegistryState, and lets callers react to its changes. It is safe for concurrent
// use.
type Checks struct {
	mu    sync.Mutex
	state RegistryState
	// firstSweepDone is closed when the first sweep has ended.
	firstSweepDone chan struct{}

	// answering is canceled when the registry becomes silent, and is replaced when the registry answers again.
	answering       context.Context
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
