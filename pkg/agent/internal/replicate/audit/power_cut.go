package audit

import (
	"context"
	"errors"
	"time"

	"golang.org/x/time/rate"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/store"
)

// powerCutPause is the pause between the checks of two digests. It leaves the registry time for the nodes of
// the site, which may all be pulling after a power cut.
const powerCutPause = 20 * time.Millisecond

// checkAfterPowerCut repairs the files that a power cut has left missing, empty or truncated. It does nothing
// if the store has not recorded a power cut.
//
// The regular scrub could need its whole interval to find these files. This pass checks the same items, but
// compares only their sizes. If the agent stops during the pass, its next start repeats it.
func (x *Auditor) checkAfterPowerCut(ctx context.Context) {
	if _, err := x.Store.Value(store.PowerCutKey); errors.Is(err, store.ErrNotFound) {
		return
	}

	x.Logger.Info("the machine went down while the agent ran; checking the content of the registry")
	itemChecker := &ItemChecker{
		Auditor: x,
		Limiter: rate.NewLimiter(ScrubRate, MinBurst),
		Metrics: x.ScrubMetrics,
		shallow: true,
	}
	// The empty bounds select all manifests and blobs.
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
		return // The list may have been incomplete.
	}

	if err := x.Store.PutValue(store.PowerCutKey, nil); err != nil {
		x.Logger.Warn("storing the end of the check after a power cut failed; the next start repeats it", "error", err)
		return
	}
	x.Logger.Info("the check after a power cut has ended")
}
