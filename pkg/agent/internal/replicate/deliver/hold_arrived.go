package deliver

import (
	"context"
	"errors"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
)

// A registry's garbage collection removes blobs that no manifest lists, and Harbor does that after two hours.
// So a delivery that takes long, or that ends without its tag, protects the blobs that have arrived with a
// hold (an extra tag).

const (
	// holdInterval is the interval at which a running delivery holds the blobs that have arrived.
	holdInterval = 30 * time.Minute
	// holdDelay is how long a tag waits for older tags before its content is held.
	holdDelay = 5 * time.Minute
	// minHeldBytes is the smallest amount of new content that is worth the requests for a hold.
	minHeldBytes = 1 << 20
)

// holdArrived holds the blobs of the image that the registry has so far, if enough bytes have arrived since
// the last hold, and the group's feature level allows private holds. A failure is only logged, since at worst
// the blobs must be fetched again.
func (d *delivery) holdArrived(ctx context.Context) {
	if d.progress.bytesUnheld.Load() < minHeldBytes || !d.deliverer.Desired.MayHoldPrivately() {
		return
	}

	d.progress.bytesUnheld.Store(0)
	digest := d.wanted.GetTarget().GetDigest()
	if err := d.deliverer.Registry.HoldBlobs(ctx, d.ref.Repository, digest, d.blobSizes); err != nil {
		d.deliverer.Logger.Debug("content that waits for its tag is not held", "ref", d.ref.String(), "error", err)
	}
}

// holdAfterAttempt holds the blobs that have arrived if an attempt has ended with the error err, and so
// without its tag. It does nothing if ctx has ended or the registry is down.
func (d *delivery) holdAfterAttempt(ctx context.Context, err error) {
	if err == nil {
		return
	}
	if w, ok := errors.AsType[*refs.Wait](err); ok && w.For == queue.OlderTags {
		if holdNow := d.planHoldDuringWait(w); !holdNow {
			return
		}
	}

	isRegistryOutage := errors.As(err, new(*registry.Error)) && local.IsTemporary(err)
	if ctx.Err() != nil || isRegistryOutage {
		return
	}
	d.holdArrived(ctx)
}

// planHoldDuringWait decides when to hold the content of a tag that waits for older tags, which are put first. To
// postpone the hold, it makes w end after holdDelay, so that the next attempt holds the content.
func (d *delivery) planHoldDuringWait(w *refs.Wait) (holdNow bool) {
	if hasTimeLimit := w.After > 0; hasTimeLimit {
		return false // the wait ends long before the registry would remove the blobs
	}

	if held, _ := d.deliverer.Registry.HasHold(d.ref.Repository, d.wanted.GetTarget().GetDigest()); held {
		return true // a later attempt could not tell which blobs the existing hold lacks
	}

	if hasJustArrived := d.progress.wrote.Load(); hasJustArrived {
		// In a backlog, most tags wait only until the concurrent deliveries end, and a hold would double their
		// requests.
		w.After = holdDelay
		return false
	}

	// An earlier attempt may have put the blobs that were already present, and ended before it could hold them.
	d.progress.bytesUnheld.Add(d.progress.bytesPresent)
	return true
}
