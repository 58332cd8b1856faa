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
// when it appears, and then regularly until it is corrected. After a correction, and after any change of the
// policies, it retries the unpublished pushes, which may have waited for that. It runs until ctx ends.
func (a *Agent) watchFaults(ctx context.Context) {
	changed, stop := a.Node.Watch()
	defer stop()

	var previous []faults.Fault
	policies := a.faults.Policies()
	loggedAt := time.Now()
	for {
		current := a.faults.All()
		appeared := faultsNotIn(current, previous)
		corrected := faultsNotIn(previous, current)
		previous = current

		toLog := appeared
		if time.Since(loggedAt) >= faultRepeatInterval {
			toLog = current
		}
		for _, f := range toLog {
			a.Logger.Warn("a setting can't do what its author meant", "reason", f.Text, "to_do", f.Fix)
			loggedAt = time.Now()
		}

		for _, f := range corrected {
			a.Logger.Info("a faulty setting was corrected", "reason", f.Text)
		}

		previousPolicies := policies
		policies = a.faults.Policies()
		if len(corrected) > 0 || policies != previousPolicies {
			a.requeueUnpublished()
		}

		// The pause limits the checks to one per second, however often the node changes.
		if !wait.Sleep(ctx, time.Second) {
			return
		}
		var repeat <-chan time.Time // stays nil, and never fires, if there is no fault to repeat
		if len(current) > 0 {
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

// faultsNotIn returns the faults of list that other lacks.
func faultsNotIn(list, other []faults.Fault) []faults.Fault {
	return slices.DeleteFunc(slices.Clone(list), func(f faults.Fault) bool { return slices.Contains(other, f) })
}

// requeueUnpublished adds each push that is not published yet to the work queue, so that it is tried again.
func (a *Agent) requeueUnpublished() {
	for _, push := range a.refs.AllUnpublished() {
		a.queue.Add(queue.Key{Repository: push.GetRepository(), Tag: push.GetTag()})
	}
}
