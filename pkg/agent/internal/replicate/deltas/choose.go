package deltas

import (
	"context"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// maxBases bounds the bases for which a layer asks for a delta.
	maxBases = 3
	// A layer that waits for its base looks every basePoll, and gives up when that has made no progress for baseStall.
	basePoll, baseStall = 250 * time.Millisecond, time.Minute
)

// choose returns the best bases that this site has. It may wait for one that is arriving.
func (a *attempt) choose(ctx context.Context) (bases []candidate, err error) {
	a.SetStep(transferv1.DeltaStep_DELTA_STEP_BASE)
	target, due := layerOf(a.Request), a.answerDue()
	err = a.ask(ctx, due, func(ctx context.Context) (err error) {
		_, err = a.sketches.obtain(ctx, target, func() (layerdelta.Sketch, error) {
			answer, err := a.askSource(ctx, a.Source, a.offerRequest(transfer.Delta{Target: target.Digest, TargetSize: target.Size}))
			return answer.GetSketch(), err
		})
		return err
	})
	if own, _ := a.Left(); err != nil || own == 0 {
		return nil, err
	}
	sketching, cancel := ctx, func() {}
	if a.rate > 0 {
		sketching, cancel = context.WithTimeout(ctx, max(time.Until(due), a.patience()))
	}
	defer cancel()
	// An unrelated base only compresses the layer a little better, and urgent work has no time for that.
	onlyAlike := a.rate > 0 && a.Priority() == transferv1.Priority_PRIORITY_URGENT
	for _, c := range a.candidates(ctx, sketching, a.Request) {
		if onlyAlike && c.unrelated {
			continue
		}
		if a.has(ctx, c) || len(bases) == 0 && a.awaitBase(ctx, c) {
			if bases = append(bases, c); len(bases) == maxBases {
				break
			}
		}
	}
	return bases, context.Cause(ctx)
}

// has reports whether this site can read a candidate now. One that has just arrived may be only in the spool.
func (a *attempt) has(ctx context.Context, c candidate) bool {
	return a.inSpool(c.Digest) && !a.Content.Desired.Catalog().Purged(c.Repository, c.Root) || a.localSize(ctx, c.layer) == c.Size
}

// awaitBase waits for a candidate that this site is fetching, if that pays, and reports whether the site has it then.
// So of many similar layers, one travels whole.
func (a *attempt) awaitBase(ctx context.Context, c candidate) bool {
	f, arriving := a.flightOf(c.Digest)
	if !arriving || !a.worthWaiting(c, f) || !a.waitFor(c.Digest) {
		return !arriving && c.similarity > 0 && a.has(ctx, c) // it may have arrived just now
	}
	defer a.waitFor("")
	for moved := time.Now(); time.Since(moved) < baseStall && wait.Sleep(ctx, basePoll); {
		before := f.Have
		if f, arriving = a.flightOf(c.Digest); f.Have > before || f.Rate > 0 || a.attemptFor(c.Digest) != nil {
			moved = time.Now()
		}
		if a.extendPatience(0); (!arriving || f.Have == f.Size) && a.has(ctx, c) {
			return true
		} else if !arriving || !a.worthWaiting(c, f) {
			break
		}
	}
	return false
}

// worthWaiting reports whether a candidate that is arriving saves most of the layer's bytes, and comes about as soon.
func (a *attempt) worthWaiting(c candidate, f transfer.Progress) bool {
	own, _ := a.Left()
	priority, left := a.Content.Refs.Priority(catalog.Ref{Repository: f.Request.Repository, Tag: f.Request.Tag})
	needed := left > 0 || f.Have == f.Size // by this site, and not only by others
	return needed && !f.Queued && priority >= a.Priority() && f.Size-f.Have <= 2*own && a.expect(c) < own/2 &&
		(a.rate < slowLink || a.patience() > 0)
}

// waitFor notes the layer for which this attempt waits, or none. It refuses a layer that waits for this one.
func (a *attempt) waitFor(digest string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	for other := a.attempts[digest]; other != nil; other = a.attempts[other.awaited] {
		if other == a {
			return false
		}
	}
	a.awaited = digest
	return true
}

// expect returns the size of the delta from a base, by their sketches.
func (a *attempt) expect(c candidate) int64 {
	return int64((1 - c.similarity) * float64(a.Request.Size))
}
