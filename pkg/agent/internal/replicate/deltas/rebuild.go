package deltas

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/delta/recompress"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// rebuildBackoff is how long a layer is fetched whole after its rebuild has failed.
const rebuildBackoff = 24 * time.Hour

// attempt is one attempt to rebuild a layer with the help of one source.
type attempt struct {
	*Site
	*transfer.Rebuild
	rate         int64     // of the link, in bytes per second; 0: the time does not matter
	patientSince time.Time // see patience
	libraries    recompress.Set

	// Only the attempt writes these, under Site.mu.
	base    candidate
	offer   *transferv1.OfferDeltaResponse
	awaited string // the digest of a layer that is to be the base
}

// Rebuild is the Rebuild of transfer.FetcherConfig.
func (s *Site) Rebuild(ctx context.Context, r *transfer.Rebuild) error {
	a, digest := &attempt{Site: s, Rebuild: r, patientSince: time.Now()}, r.Request.Digest
	if s.Config.Delta == "never" || s.Content.Local.Registry == nil || r.Request.Size < layerdelta.LeastLayer || !s.register(a) {
		return nil
	}
	result, err := a.run(ctx)
	// ctx ends as soon as the registry has the layer, or its upload has failed on wrong content.
	if result != resultRebuilt && result != resultFailed && ctx.Err() != nil {
		result = ""
	}
	if s.unregister(a, result); result != "" {
		s.rebuilds.WithLabelValues(result).Inc()
		s.Logger.Debug("considered a delta", "digest", digest, "result", result, "base", a.base.Digest, "similarity", a.base.similarity)
	}
	return err
}

// register notes an attempt, unless the rebuild of its layer has failed recently.
func (s *Site) register(a *attempt) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.failed[a.Request.Digest]) < rebuildBackoff {
		return false
	}
	s.attempts[a.Request.Digest] = a
	return true
}

func (s *Site) unregister(a *attempt, result string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.attempts, a.Request.Digest)
	switch result {
	case resultRebuilt:
		s.addCost(a.Request, a.offer.GetSize())
	case resultFailed:
		bounded(s.failed)[a.Request.Digest] = time.Now()
	case resultNoGain, resultNoOffer, resultNoBase:
		s.addCost(a.Request, a.Request.Size)
	}
}

func (s *Site) attemptFor(digest string) *attempt {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.attempts[digest]
}

// run returns a result, or the error of the source.
func (a *attempt) run(ctx context.Context) (result string, err error) {
	if a.Config.Delta != "always" {
		if a.rate, err = a.LinkRate(ctx); err != nil {
			return "", err
		} else if !a.mayPay() {
			return resultNoGain, nil
		}
	}
	bases, err := a.choose(ctx)
	if own, _ := a.Left(); err != nil {
		return "", err
	} else if len(bases) == 0 && own > 0 {
		return resultNoBase, nil
	}
	a.libraries = layerdelta.Libraries()
	return a.rebuildFrom(ctx, bases)
}

func (a *attempt) rebuildFrom(ctx context.Context, bases []candidate) (result string, err error) {
	err = a.negotiate(ctx, bases)
	switch own, _ := a.Left(); {
	case err != nil:
		return "", err
	case a.offer == nil && own > 0:
		return resultNoOffer, nil
	case !a.pays(a.offer.GetSize()):
		a.lanes.decay()
		return resultNoGain, nil
	}
	return a.apply(ctx)
}

func (a *attempt) delta(base candidate) transfer.Delta {
	return deltaOf(base.layer, a.Request, uint64(a.libraries))
}

func (a *attempt) job() *job {
	return &job{priority: a.Priority(), cost: seconds(a.offer.GetRebuildSeconds())}
}

// apply fetches the delta, unpacks the base meanwhile, and rebuilds the layer.
func (a *attempt) apply(ctx context.Context) (result string, err error) {
	var tar layerdelta.File
	var baseErr error
	a.SetStep(transferv1.DeltaStep_DELTA_STEP_UNSPECIFIED)
	delta, err := a.Fetch(ctx, a.delta(a.base), a.offer.GetDigest(), a.offer.GetSize(), func() error {
		baseErr = a.runUnlessBehind(ctx, a.transferTime(a.offer.GetSize())+a.job().cost/2, func(ctx context.Context) (err error) {
			tar, err = a.unpack(ctx, a.base.layer)
			return err
		})
		return baseErr
	})
	closeBase := sync.OnceFunc(func() {
		if tar != nil {
			_ = tar.Close()
		}
	})
	defer closeBase()
	if err != nil && baseErr == nil && !transfer.SpoolTooSmall(err) {
		return "", err // another attempt continues the delta
	}
	var saved int64
	if j := a.job(); err == nil {
		a.SetStep(transferv1.DeltaStep_DELTA_STEP_REBUILD)
		err = a.runUnlessBehind(ctx, a.lanes.until(j), func(ctx context.Context) error {
			return a.lanes.run(ctx, j, func() (err error) {
				saved, err = a.Write(ctx, delta.Size(), func(w io.Writer) error {
					return layerdelta.Apply(ctx, tar, io.NewSectionReader(delta, 0, delta.Size()), a.Request.Size, w,
						layerdelta.Options{Workers: workers(), Scratch: a.scratch.File})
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
	case errors.Is(err, layerdelta.ErrNoScratch) && baseErr == nil && a.libraries&layerdelta.Version2 != 0:
		a.libraries &^= layerdelta.Version2 // version 1 needs no space but for the base
		base := a.base
		a.accept(candidate{}, nil)
		closeBase()
		return a.rebuildFrom(ctx, []candidate{base})
	}
	a.Logger.Warn("a layer could not be rebuilt from a delta, and is fetched whole", "repository", a.Request.Repository,
		"digest", a.Request.Digest, "base", a.base.Digest, "error", err)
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
			if left, _ := a.Left(); time.Since(began)-a.transferTime(before-left) > planned+a.slack() && a.patience() == 0 {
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
