package deliver

import (
	"context"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// sparedEvery is how often a delivery asks what deltas will save.
const sparedEvery = 2 * time.Second

// setBytesLeft notes the bytes that the blobs still lack, and reports those that are expected to cross the link.
func (d *delivery) setBytesLeft(n int64) {
	d.bytesLeft.Store(n)
	d.site.Refs.SetBytesLeft(d.ref, max(n-d.spared.Load(), min(n, 1)))
}

// sparedIn returns how many bytes of a plan deltas are expected to save.
func (d *delivery) sparedIn(plan reconcile.Plan) (n int64) {
	for _, stage := range plan.Stages {
		for _, s := range stage {
			if s.Kind == reconcile.FetchBlob && d.site.Spared != nil {
				n += d.site.Spared(d.ref.Repository, s.Digest, d.blobSizes[s.Digest])
			}
		}
	}
	return n
}

// repeat calls fn at an interval, until stop is called.
func repeat(ctx context.Context, every time.Duration, fn func()) (stop func()) {
	ticking, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for wait.Sleep(ticking, every) {
			fn()
		}
	})
	return func() { cancel(); running.Wait() }
}
