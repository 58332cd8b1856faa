package deltas

import (
	"context"
	"io"
	"sync"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/layerdelta"
	"github.com/fanout-io/fanout/internal/recompress"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// With "auto", a delta is used only if the layer is then expected at most tolerated times as late.
	tolerated = 1.1
	// With "auto", no delta is requested for a layer that crosses the link within shortTransfer, or at more than
	// fastLink bytes per second. No processor rebuilds layers that fast.
	shortTransfer = 150 * time.Millisecond
	fastLink      = 25 << 20
	// failureLasts is how long a layer travels whole after a delta did not give it.
	failureLasts = 24 * time.Hour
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
	failed := time.Since(s.failed[r.Request.Digest]) < failureLasts
	s.mu.Unlock()
	if failed || s.Config.Delta == "never" || s.Content.Local.Registry == nil || r.Request.Size < layerdelta.LeastLayer {
		return nil
	}
	result, err := (&attempt{Site: s, Rebuild: r}).run(ctx)
	if result != "" && ctx.Err() == nil {
		s.rebuilds.WithLabelValues(result).Inc()
		s.Logger.Debug("considered a delta", "digest", r.Request.Digest, "result", result)
	}
	return err
}

// run returns a result, or the error of the source.
func (a *attempt) run(ctx context.Context) (result string, err error) {
	bases := a.bases(ctx, a.Request)
	if len(bases) == 0 {
		return resultNoBase, nil
	}
	if a.Config.Delta != "always" {
		if a.rate, err = a.LinkRate(ctx); err != nil {
			return "", err
		}
		if own, _ := a.Left(); a.rate == 0 || a.rate > fastLink || a.onLink(own) < shortTransfer {
			return resultNoGain, nil
		}
	}
	if err := a.choose(ctx, bases); err != nil {
		return "", err
	}
	for a.offer != nil && a.offer.GetDigest() == "" && a.pays(0) {
		if a.offer, err = a.await(ctx); err != nil {
			return "", err
		}
	}
	switch own, _ := a.Left(); {
	case a.offer == nil && own > 0:
		return resultNoOffer, nil
	case !a.pays(a.offer.GetSize()):
		a.lanes.forget()
		return resultNoGain, nil
	}
	return a.apply(ctx)
}

func (a *attempt) onLink(bytes int64) time.Duration { return seconds(float64(bytes) / float64(a.rate)) }

// choose sets the first base, or one with a clearly smaller offer. It asks about further bases only while that can gain much.
func (a *attempt) choose(ctx context.Context, bases []layerdelta.Blob) error {
	began := time.Now()
	for _, base := range bases {
		offer, err := a.ask(ctx, base, false)
		if err != nil {
			return err
		}
		if offer != nil && (a.offer == nil || offer.GetSize() < a.offer.GetSize()*3/4) {
			a.base, a.offer = base, offer
		}
		if a.offer != nil && a.offer.GetSize() < a.Request.Size/2 ||
			a.rate > 0 && time.Since(began) > a.onLink(a.Request.Size)/25 {
			break
		}
	}
	return nil
}

func (a *attempt) delta(base layerdelta.Blob) transfer.Delta {
	return transfer.Delta{
		Base: base.Digest, Target: a.Request.Digest, TargetSize: a.Request.Size, Libraries: uint64(recompress.Available()),
	}
}

// ask returns the offer of the source, or nil if that has answered without one.
func (a *attempt) ask(ctx context.Context, base layerdelta.Blob, makeIt bool) (*transferv1.OfferDeltaResponse, error) {
	offer, err := a.askSource(ctx, a.Source, &transferv1.OfferDeltaRequest{
		Purpose: a.Request.Purpose(), Delta: a.delta(base).Message(), Make: makeIt, Priority: a.Priority(),
	})
	if err != nil && !isAway(a.Source, err) && ctx.Err() == nil {
		return nil, nil
	}
	return offer, err
}

// await has the delta made, and returns the next offer. An estimate knows only the start of the layer. If it promises
// no gain, the layer is requested meanwhile, so that no time is lost.
func (a *attempt) await(ctx context.Context) (offer *transferv1.OfferDeltaResponse, err error) {
	if a.rate == 0 || a.pays(a.offer.GetSize()) {
		return a.ask(ctx, a.base, true)
	}
	asking, stop := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		defer stop()
		offer, _ = a.ask(asking, a.base, true)
	})
	err = a.Download(ctx, func() bool { return asking.Err() != nil })
	stop()
	wg.Wait()
	return offer, err
}

// pays reports whether the offered delta is better than the rest of the layer, if it has some size.
func (a *attempt) pays(size int64) bool {
	own, others := a.Left()
	if st, err := a.Content.Local.Store.Spool().Stat(a.offer.GetDigest()); err == nil {
		size -= st.Received
	}
	if float64(size) >= layerdelta.Worthwhile*float64(own) {
		return false
	}
	return a.rate == 0 || float64(seconds(a.offer.GetWaitSeconds())+a.onLink(size)+a.lanes.until(a.job())) <=
		tolerated*float64(a.onLink(own+others))
}

func (a *attempt) job() *job {
	return &job{priority: a.Priority(), cost: seconds(a.offer.GetRebuildSeconds())}
}

// apply fetches the delta, unpacks the base meanwhile, and rebuilds the layer.
func (a *attempt) apply(ctx context.Context) (result string, err error) {
	var tar layerdelta.File
	var baseErr error
	delta, err := a.Fetch(ctx, a.delta(a.base), a.offer.GetDigest(), a.offer.GetSize(), func() error {
		tar, baseErr = a.unpack(ctx, a.Request.Repository, a.base)
		return baseErr
	})
	if tar != nil {
		defer tar.Close()
	}
	if err != nil && baseErr == nil && !transfer.NoPlace(err) {
		return "", err // another attempt continues the delta
	}
	var saved int64
	if err == nil {
		err = a.lanes.run(ctx, a.job(), func() (err error) {
			saved, err = a.Write(ctx, delta.Size(), func(w io.Writer) error {
				return layerdelta.Apply(ctx, tar, io.NewSectionReader(delta, 0, delta.Size()), a.Request.Size, w, workers())
			})
			return err
		})
		_ = delta.Close()
	}
	switch {
	case err == nil:
		if a.Saved(saved); a.Content.IsLeaf() {
			a.Content.Local.Store.Spool().Evict(a.offer.GetDigest())
		}
		return resultRebuilt, nil
	case ctx.Err() != nil:
		return "", context.Cause(ctx)
	}
	a.Logger.Warn("a layer could not be rebuilt from a delta, and is fetched whole", "repository", a.Request.Repository,
		"digest", a.Request.Digest, "base", a.base.Digest, "error", err)
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.failed) >= remembered {
		clear(a.failed)
	}
	a.failed[a.Request.Digest] = time.Now()
	return resultFailed, nil
}
