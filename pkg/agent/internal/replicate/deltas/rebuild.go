package deltas

import (
	"cmp"
	"context"
	"errors"
	"io"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/delta/recompress"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// With "auto", maxSlowdown limits how much later a layer may arrive as a delta.
	maxSlowdown = 1.1
	// With "auto", no delta is requested for a layer that crosses the link within shortTransfer, or at more than
	// fastLink bytes per second. No processor rebuilds layers that fast.
	shortTransfer = 150 * time.Millisecond
	fastLink      = 25 << 20
	// minSlack is the delay that every step is allowed.
	minSlack = 500 * time.Millisecond
	// rebuildBackoff is how long a layer is fetched whole after its rebuild has failed.
	rebuildBackoff = 24 * time.Hour
)

// attempt is one attempt to rebuild a layer with the help of one source.
type attempt struct {
	*Site
	*transfer.Rebuild
	rate  int64 // of the link, in bytes per second; 0: the time does not matter
	base  layerdelta.Blob
	offer *transferv1.OfferDeltaResponse
}

// Rebuild is the Rebuild of transfer.FetcherConfig.
func (s *Site) Rebuild(ctx context.Context, r *transfer.Rebuild) error {
	s.mu.Lock()
	failed := time.Since(s.failed[r.Request.Digest]) < rebuildBackoff
	s.mu.Unlock()
	if failed || s.Config.Delta == "never" || s.Content.Local.Registry == nil || r.Request.Size < layerdelta.LeastLayer {
		return nil
	}
	result, err := (&attempt{Site: s, Rebuild: r}).run(ctx)
	// ctx ends as soon as the registry has the layer, or its upload has failed on wrong content.
	if result == resultRebuilt || result == resultFailed || result != "" && ctx.Err() == nil {
		s.rebuilds.WithLabelValues(result).Inc()
		s.Logger.Debug("considered a delta", "digest", r.Request.Digest, "result", result)
	}
	return err
}

// run returns a result, or the error of the source.
func (a *attempt) run(ctx context.Context) (result string, err error) {
	began, wait := time.Now(), configWait
	if a.Config.Delta != "always" {
		a.rate = a.KnownRate()
	}
	if own, others := a.Left(); a.rate > 0 { // see negotiate
		wait = min(wait, a.transferTime(own+others))
	}
	bases := a.bases(ctx, a.Request, began.Add(wait))
	waited := time.Since(began)
	if len(bases) == 0 {
		return resultNoBase, nil
	}
	if a.Config.Delta != "always" {
		if a.rate, err = a.LinkRate(ctx); err != nil {
			return "", err
		}
		if own, _ := a.Left(); a.rate == 0 || a.rate > fastLink || a.transferTime(own) < shortTransfer {
			return resultNoGain, nil
		}
	}
	if err := a.negotiate(ctx, bases, waited); err != nil {
		return "", err
	}
	switch own, _ := a.Left(); {
	case a.offer == nil && own > 0:
		return resultNoOffer, nil
	case !a.pays(a.offer.GetSize()):
		a.lanes.decay()
		return resultNoGain, nil
	}
	return a.apply(ctx)
}

func (a *attempt) transferTime(bytes int64) time.Duration {
	return seconds(float64(bytes) / float64(max(a.rate, 1)))
}

// slack is how much later than planned a step may end.
func (a *attempt) slack() time.Duration {
	own, others := a.Left()
	return minSlack + a.transferTime(own/10+others)
}

func (a *attempt) delta(base layerdelta.Blob) transfer.Delta {
	return transfer.Delta{
		Base: base.Digest, Target: a.Request.Digest, TargetSize: a.Request.Size, Libraries: uint64(recompress.Available()),
	}
}

// pays reports whether the offered delta, at the given size, is better than fetching the rest of the layer.
func (a *attempt) pays(size int64) bool {
	own, others := a.Left()
	if st, err := a.Content.Local.Store.Spool().Stat(a.offer.GetDigest()); err == nil {
		size -= st.Received
	}
	return a.beatsLayer(size, own, others, seconds(a.offer.GetWaitSeconds())+a.lanes.until(a.job()))
}

// beatsLayer reports whether a delta saves enough bytes, and arrives soon enough. layer is the number of bytes that
// the layer still lacks, others is that of the blobs that share the link, and compute is the time to make and apply
// the delta.
func (a *attempt) beatsLayer(delta, layer, others int64, compute time.Duration) bool {
	if float64(delta) >= layerdelta.Worthwhile*float64(layer) {
		return false
	}
	return a.rate == 0 || float64(compute+a.transferTime(delta)) <= maxSlowdown*float64(a.transferTime(layer+others))
}

func (a *attempt) job() *job {
	return &job{priority: a.Priority(), cost: seconds(a.offer.GetRebuildSeconds())}
}

// apply fetches the delta, unpacks the base meanwhile, and rebuilds the layer.
func (a *attempt) apply(ctx context.Context) (result string, err error) {
	var tar layerdelta.File
	var baseErr error
	delta, err := a.Fetch(ctx, a.delta(a.base), a.offer.GetDigest(), a.offer.GetSize(), func() error {
		baseErr = a.runUnlessBehind(ctx, a.transferTime(a.offer.GetSize())+a.job().cost/2, func(ctx context.Context) (err error) {
			tar, err = a.unpack(ctx, a.Request.Repository, a.base)
			return err
		})
		return baseErr
	})
	if tar != nil {
		defer tar.Close()
	}
	if err != nil && baseErr == nil && !transfer.SpoolTooSmall(err) {
		return "", err // another attempt continues the delta
	}
	var saved int64
	if j := a.job(); err == nil {
		err = a.runUnlessBehind(ctx, a.lanes.until(j), func(ctx context.Context) error {
			return a.lanes.run(ctx, j, func() (err error) {
				saved, err = a.Write(ctx, delta.Size(), func(w io.Writer) error {
					return layerdelta.Apply(ctx, tar, io.NewSectionReader(delta, 0, delta.Size()), a.Request.Size, w, workers())
				})
				return err
			})
		})
		_ = delta.Close()
	}
	switch {
	case err == nil:
		if a.Saved(saved); a.Content.IsLeaf() {
			a.Content.Local.Store.Spool().Evict(a.offer.GetDigest())
		}
		return resultRebuilt, nil
	case ctx.Err() != nil && !errors.Is(err, transfer.ErrCorrupt):
		return "", context.Cause(ctx)
	case errors.Is(err, errBehind):
		return resultNoGain, nil
	}
	a.Logger.Warn("a layer could not be rebuilt from a delta, and is fetched whole", "repository", a.Request.Repository,
		"digest", a.Request.Digest, "base", a.base.Digest, "error", err)
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.failed) >= maxCached {
		clear(a.failed)
	}
	a.failed[a.Request.Digest] = time.Now()
	return resultFailed, nil
}

var errBehind = errors.New("the link is faster than the processor")

// runUnlessBehind calls step. With "auto", it cancels the step when that lags behind a plain download by more
// than the planned time. The bytes that were rebuilt are kept.
func (a *attempt) runUnlessBehind(ctx context.Context, planned time.Duration, step func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	began := time.Now()
	before, _ := a.Left()
	go func() {
		for a.rate > 0 && wait.Sleep(ctx, minSlack/2) {
			if left, _ := a.Left(); time.Since(began)-a.transferTime(before-left) > planned+a.slack() {
				cancel(errBehind)
			}
		}
	}()
	err := step(ctx)
	if err == nil || errors.Is(err, transfer.ErrCorrupt) {
		return err
	}
	return cmp.Or(context.Cause(ctx), err)
}
