package agent

import (
	"context"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// faultRepeatInterval is how often the log repeats a fault that is not corrected.
const faultRepeatInterval = time.Hour

// watchFaults logs the faults, which are settings that can't do what their author meant. It logs each fault
// when it appears, and then regularly until it is corrected. After a correction it retries the unpublished
// pushes, which may have waited for that correction. It runs until ctx ends.
func (a *Agent) watchFaults(ctx context.Context) {
	changed, stop := a.Node.Watch()
	defer stop()

	var previous []faults.Fault
	loggedAt := time.Now()
	for {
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

		// The pause limits the checks to one per second, however often the node changes.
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
