package reconciler

import (
	"errors"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
)

// The agent finds the damage of its own power cut by itself, and says how to find that of another machine.
func TestMonitor_AdviceAfterAnOutage(t *testing.T) {
	for _, embedded := range []bool{false, true} {
		m := &Monitor{
			Embedded: embedded, OnRecovery: func() {}, Checks: local.NewChecks(), Report: wait.NewNotifier(),
			Events: telemetry.NewEvents(nil, "gd-a", error.Error),
		}
		m.SetRegistryError(errors.New("no answer"))
		m.SetRegistryError(nil)
		events, _, _ := m.Events.Since(0)
		if len(events) != 2 || strings.Contains(events[1].GetMessage(), "verify --repair") == embedded {
			t.Errorf("embedded %t: %v", embedded, events)
		}
	}
}
