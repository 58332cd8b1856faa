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

// outageCheckInterval is the time between two checks of a registry that does not answer, and the least between any two.
const outageCheckInterval = time.Second

// Monitor notices when the registry fails and when it is back. It writes the result into Checks.
type Monitor struct {
	Ping func(context.Context) error
	// CheckMarker finds out whether the registry was wiped or restored.
	CheckMarker func(context.Context) (lost bool, err error)
	// OnRecovery is called when the registry answers again.
	OnRecovery func()
	Recheck    wait.Notifier // set when a request got no answer
	Address    string
	// Embedded means that the registry can't lose power without the agent.
	Embedded bool
	Checks   *local.Checks
	Env      *env.Env
	Report   wait.Notifier // set when the site has something new to report
	Events   *telemetry.Events
	Logger   *slog.Logger
}

// Run checks regularly whether the registry answers and accepts the credentials, and at once when a
// request got no answer.
func (m *Monitor) Run(ctx context.Context) {
	for {
		checkCtx, cancel := context.WithTimeout(ctx, local.CheckEvery)
		err := m.Ping(checkCtx)
		if err == nil {
			// It may have been replaced since the last check.
			if _, markerErr := m.CheckMarker(checkCtx); markerErr != nil {
				m.Logger.Debug("the registry's marker was not checked", "error", markerErr)
			}
		}
		cancel()
		if ctx.Err() != nil {
			return
		}
		if errors.Is(err, registry.ErrTooMany) {
			err = nil // it answers. The sweep after an outage would use up each new allowance.
		}
		m.SetRegistryError(err)
		interval := local.CheckEvery
		if err != nil {
			interval = outageCheckInterval
		}
		if _, alive := m.Recheck.Wait(ctx, outageCheckInterval/2, m.Env.Between(interval/2, interval)); !alive {
			return
		}
	}
}

// SetRegistryError notes the outcome of a check. When the registry answers again, failed work is retried at
// once, and a sweep begins: notifications of the last pushes may be missing, and the content may have
// changed.
func (m *Monitor) SetRegistryError(err error) {
	previous := m.Checks.Update(func(s *local.RegistryState) {
		if s.Err == nil {
			s.Since = m.Env.Now()
		}
		if err != nil {
			s.FailedAt = time.Now()
		}
		s.Err = err
	}).Err
	if (err == nil) == (previous == nil) {
		return
	}
	m.Report.Set()
	if err != nil {
		m.Events.ReportError("RegistryUnavailable", "", "", err)
		return
	}
	text := m.Address
	if !m.Embedded { // the agent can't tell a power cut of another machine from a restart
		text += "; if its machine lost power, run fanoutctl verify --repair to find damaged files"
	}
	m.Events.Normal("RegistryAvailable", "", text)
	m.OnRecovery()
}
