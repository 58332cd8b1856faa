package reconciler

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
)

// outageCheckInterval is the time between two checks of a registry that does not answer. Half of it is the
// minimum time between any two checks.
const outageCheckInterval = time.Second

// Monitor notices when the registry fails, and when it works again. It writes the result into Checks.
type Monitor struct {
	// Ping checks that the registry answers, and that it accepts the agent's credentials.
	Ping func(context.Context) error
	// CheckMarker finds out whether the registry was wiped or restored.
	CheckMarker func(context.Context) (lost bool, err error)
	// OnRecovery is called when the registry answers again after an outage.
	OnRecovery func()
	// Recheck is set by other parts when a request to the registry got no answer. It starts a check early.
	Recheck wait.Notifier

	// Address is the address of the registry, for events.
	Address string
	// Embedded is true if the registry runs inside the agent, so that it can't lose power without the agent.
	Embedded bool

	Checks *local.Checks
	Env    *env.Env
	// Report is set when the site has something new to report.
	Report wait.Notifier
	Events *telemetry.Events
	Logger *slog.Logger
}

// Run checks the registry until ctx ends: at regular intervals, and whenever Recheck is set.
func (m *Monitor) Run(ctx context.Context) {
	for {
		err := m.check(ctx)
		if ctx.Err() != nil {
			return
		}
		m.SetRegistryError(err)

		interval := local.CheckEvery
		if err != nil {
			interval = outageCheckInterval
		}
		const minWait = outageCheckInterval / 2
		maxWait := m.Env.Between(interval/2, interval) // a random time in that range
		if _, alive := m.Recheck.Wait(ctx, minWait, maxWait); !alive {
			return
		}
	}
}

// check returns an error if the registry is down. If it works, check also finds out whether it was wiped or
// restored since the last check.
func (m *Monitor) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, local.CheckEvery)
	defer cancel()

	err := m.Ping(ctx)
	if errors.Is(err, registry.ErrTooMany) {
		// A rate limit is no outage, since the registry still answers. Besides, the sweep that follows an
		// outage would run into the limit again.
		return nil
	}
	if err != nil {
		return err
	}

	if _, err := m.CheckMarker(ctx); err != nil {
		m.Logger.Debug("the registry's marker was not checked", "error", err)
	}
	return nil
}

// SetRegistryError notes the result of a check. When the registry answers again after an outage, it calls
// OnRecovery, which retries failed work at once and starts a sweep. The sweep is needed because notifications
// of the last pushes may be lost, and the content may have changed.
func (m *Monitor) SetRegistryError(err error) {
	before := m.Checks.Update(func(s *local.RegistryState) {
		// Since is the start of an outage, so it stays the same while the outage lasts.
		if s.Err == nil {
			s.Since = m.Env.Now()
		}
		if err != nil {
			s.FailedAt = time.Now()
		}
		s.Err = err
	})
	wasDown := before.Err != nil
	isDown := err != nil
	if isDown == wasDown {
		return
	}

	m.Report.Set()
	if isDown {
		m.Events.ReportError("RegistryUnavailable", "" /* ref */, "" /* prefix */, err)
		return
	}

	text := m.Address

	// Add the advice to verify, because a registry on another machine may have lost power. The agent can't
	// distinguish that from a restart.
	if !m.Embedded {
		text += "; if its machine lost power, run fanoutctl verify --repair to find damaged files"
	}
	m.Events.Normal("RegistryAvailable", "" /* ref */, text)
	m.OnRecovery()
}
