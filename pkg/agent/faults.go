package agent

import (
	"context"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// faultRepeatInterval is how often the log repeats a fault.
const faultRepeatInterval = time.Hour

// watchFaults logs each fault until it is corrected, and then retries the pushes that waited for that. It ends
// with ctx.
func (a *Agent) watchFaults(ctx context.Context) {
	changed, stop := a.Node.Watch()
	defer stop()
	var previous []faults.Fault
	for loggedAt := time.Now(); ; {
		current := a.faults.All()
		isRepeatDue := time.Since(loggedAt) >= faultRepeatInterval
		for _, f := range current {
			if isRepeatDue || !slices.Contains(previous, f) {
				a.Logger.Warn("a setting can't do what its author meant", "reason", f.Text, "to_do", f.Fix)
				loggedAt = time.Now()
			}
		}
		corrected := slices.DeleteFunc(previous, func(f faults.Fault) bool { return slices.Contains(current, f) })
		for _, f := range corrected {
			a.Logger.Info("a faulty setting was corrected", "reason", f.Text)
		}
		if len(corrected) > 0 {
			for _, p := range a.refs.AllUnpublished() {
				a.queue.Add(queue.Key{Repository: p.GetRepository(), Tag: p.GetTag()})
			}
		}
		previous = current
		if !wait.Sleep(ctx, time.Second) {
			return
		}
		var repeat <-chan time.Time
		if len(previous) > 0 {
			repeat = time.After(faultRepeatInterval - time.Since(loggedAt))
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-a.reloaded:
		case <-repeat:
		}
	}
}
