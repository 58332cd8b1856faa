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

// A registry collects blobs that no manifest names, and Harbor does so after two hours. So a delivery holds what has arrived
// if it takes long, or ends without its tag.

const (
	// holdEvery is how often a running delivery holds what has arrived.
	holdEvery = 30 * time.Minute
	// holdDelay is how long a tag waits for older ones before its content is held.
	holdDelay = 5 * time.Minute
	// minHeldBytes is the size from which blobs are worth the requests of a hold.
	minHeldBytes = 1 << 20
)

// holdArrived holds the blobs that the registry has of the image, if enough of them are new. A failure only costs bytes.
func (d *delivery) holdArrived(ctx context.Context) {
	if d.progress.bytesUnheld.Load() < minHeldBytes || !d.site.Desired.MayHoldPrivately() {
		return
	}
	d.progress.bytesUnheld.Store(0)
	if err := d.site.Registry.HoldBlobs(ctx, d.ref.Repository, d.wanted.GetTarget().GetDigest(), d.blobSizes); err != nil {
		d.site.Logger.Debug("content that waits for its tag is not held", "ref", d.ref.String(), "error", err)
	}
}

// holdAfterAttempt holds what has arrived if an attempt has ended without its tag. If content has just arrived and the tag waits
// for older ones, it instead shortens that wait to holdDelay, so that the next attempt holds it.
func (d *delivery) holdAfterAttempt(ctx context.Context, err error) {
	if w, ok := errors.AsType[*refs.Wait](err); ok && w.For == queue.OlderTags {
		if w.After > 0 { // it waits for far less than a registry keeps blobs
			return
		}
		held, _ := d.site.Registry.HasHold(d.ref.Repository, d.wanted.GetTarget().GetDigest())
		switch {
		case held: // it is extended now, since a later attempt would not know what it lacks
		case d.progress.wrote.Load():
			// In a backlog, most tags wait only until the deliveries beside them end. A hold would double their requests.
			w.After = holdDelay
			return
		default:
			d.progress.bytesUnheld.Add(d.progress.bytesPresent) // an earlier attempt may have ended before it could hold them
		}
	}
	if err != nil && ctx.Err() == nil && !(errors.As(err, new(*registry.Error)) && local.IsTemporary(err)) {
		d.holdArrived(ctx)
	}
}
