package audit

import (
	"context"
	"errors"
	"time"

	"golang.org/x/time/rate"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/store"
)

// powerCutPause is the time between the checks of two digests. After a power cut, all nodes of the site may be pulling.
const powerCutPause = 20 * time.Millisecond

// checkAfterPowerCut repairs the files that a power cut has left missing, empty or cut short, if there was one. The scrub
// would need up to its whole interval to find them. This pass takes the same items, but compares only their sizes.
// If the agent stops meanwhile, its next start repeats the pass.
func (x *Auditor) checkAfterPowerCut(ctx context.Context) {
	if _, err := x.Store.Value(store.PowerCutKey); errors.Is(err, store.ErrNotFound) {
		return
	}
	x.Logger.Info("the machine went down while the agent ran; checking the content of the registry")
	itemChecker := &ItemChecker{Auditor: x, Limiter: rate.NewLimiter(ScrubRate, MinBurst), Metrics: x.ScrubMetrics, shallow: true}
	for item := range x.ScrubList(ctx, "", "") {
		for !itemChecker.Check(ctx, item) {
			if !wait.Sleep(ctx, scrubRetryDelay) {
				return
			}
		}
		if !wait.Sleep(ctx, powerCutPause) {
			return
		}
	}
	if ctx.Err() != nil {
		return // the list may be incomplete
	}
	if err := x.Store.PutValue(store.PowerCutKey, nil); err != nil {
		x.Logger.Warn("storing the end of the check after a power cut failed; the next start repeats it", "error", err)
		return
	}
	x.Logger.Info("the check after a power cut has ended")
}
