package agent

import (
	"context"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// repeatFaults is how often the log repeats a fault.
const repeatFaults = time.Hour

// watchFaults logs each fault until it is corrected, and then retries the pushes that waited for that. It ends
// with ctx.
func (a *Agent) watchFaults(ctx context.Context) {
	changed, stop := a.Node.Watch()
	defer stop()
	var known []faults.Fault
	for logged := time.Now(); ; {
		now := a.faults.All()
		again := time.Since(logged) >= repeatFaults
		for _, f := range now {
			if again || !slices.Contains(known, f) {
				a.Logger.Warn("a setting can't do what its author meant", "reason", f.Text, "to_do", f.Fix)
				logged = time.Now()
			}
		}
		corrected := slices.DeleteFunc(known, func(f faults.Fault) bool { return slices.Contains(now, f) })
		for _, f := range corrected {
			a.Logger.Info("a faulty setting was corrected", "reason", f.Text)
		}
		if len(corrected) > 0 {
			for _, p := range a.refs.AllUnpublished() {
				a.queue.Add(queue.Key{Repository: p.GetRepository(), Tag: p.GetTag()})
			}
		}
		known = now
		if !wait.Sleep(ctx, time.Second) {
			return
		}
		var repeat <-chan time.Time
		if len(known) > 0 {
			repeat = time.After(repeatFaults - time.Since(logged))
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
