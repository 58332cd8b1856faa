package deltas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/delta/recompress"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// idleTimeout is the time without a request after which a build is cancelled.
	idleTimeout = time.Minute
	// makeBackoff is the wait before a failed build is tried again.
	makeBackoff = 10 * time.Minute
)

var errUnwanted = errors.New("nobody asks for it any more")

// build is the work on one delta, shared by all callers. It estimates the delta, waits until a caller wants it,
// and then makes it.
type build struct {
	estimated, ended chan struct{}
	wanted           chan transferv1.Priority
	idle             *time.Timer // ends the work

	// Site.mu guards the rest.
	estimate layerdelta.Estimate
	job      *job
	err      error
	endedAt  time.Time
}

// pair is what a delta is made of.
type pair struct {
	base, target layer
	libraries    recompress.Set
}

// offerOwn answers a request for a delta whose two blobs are here.
func (s *Site) offerOwn(ctx context.Context, base layer, req *transferv1.OfferDeltaRequest) (*transferv1.OfferDeltaResponse, error) {
	key := keyOf(req.GetPurpose(), req.GetDelta())
	o := s.begin(key, pair{base, targetOf(req.GetPurpose(), req.GetDelta()), recompress.Set(key.Libraries)})
	_, shared := s.sharedBy(key.repository, base.Repository)
	b := o.build
	until := b.estimated
	limit := estimateTimeout
	if req.GetMake() {
		until = b.ended
		limit = longPoll
		select {
		case b.wanted <- req.GetPriority():
		default:
		}
	}
	poll := time.NewTimer(limit)
	defer poll.Stop()
	select {
	case <-until:
	case <-b.ended:
	case <-poll.C:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case o.answer != nil:
		return o.answer, nil
	case b.err != nil:
		return nil, fmt.Errorf("%w: %s can't make the delta: %v", transfer.ErrNotFound, s.Config.Site, b.err)
	case b.estimate.Tar == 0:
		return nil, fmt.Errorf("%w: %s is too busy for a delta", transfer.ErrNotFound, s.Config.Site)
	}
	j := b.job
	if j == nil {
		j = &job{priority: req.GetPriority(), cost: b.estimate.Make}
	}
	return &transferv1.OfferDeltaResponse{
		Size:           b.estimate.Size,
		WaitSeconds:    s.lanes.until(j).Seconds(),
		RebuildSeconds: b.estimate.Rebuild.Seconds(),
		Shared:         shared,
	}, nil
}

// begin returns the offer for a delta. It starts a build, unless one is running, has its result in the spool, or
// has failed recently.
func (s *Site) begin(key offerKey, p pair) *offer {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o := s.offers[key]; o != nil && o.build != nil {
		b := o.build
		if b.endedAt.IsZero() {
			b.idle.Reset(idleTimeout)
			return o
		}
		if o.answer != nil && s.inSpool(o.answer.GetDigest()) || b.err != nil && b.err != errUnwanted && time.Since(b.endedAt) < makeBackoff {
			return o
		}
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	b := &build{
		estimated: make(chan struct{}),
		ended:     make(chan struct{}),
		wanted:    make(chan transferv1.Priority, 1),
		idle:      time.AfterFunc(idleTimeout, func() { cancel(errUnwanted) }),
	}
	o := &offer{build: b}
	bounded(s.offers)[key] = o
	work := func() {
		answer, err := s.work(ctx, p, b)
		if ctx.Err() != nil && err != nil {
			err = context.Cause(ctx)
		}
		cancel(nil)
		if err == nil && s.Content.Desired.Catalog().Purged(key.repository, p.target.Root) { // it was purged meanwhile
			_ = s.Content.Local.Store.Spool().Remove(answer.GetDigest(), nil)
			answer = nil
			err = errUnwanted
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		b.idle.Stop()
		o.answer = answer
		b.err = err
		b.endedAt = time.Now()
		close(b.ended)
	}
	if s.ctx.Err() != nil { // Close does not wait for it, and it ends at once
		go work()
	} else {
		s.wg.Go(work)
	}
	return o
}

func (s *Site) work(ctx context.Context, p pair, b *build) (answer *transferv1.OfferDeltaResponse, err error) {
	var estimate layerdelta.Estimate
	err = withSlot(ctx, s.estimating, func() (err error) {
		estimate, err = s.estimate(ctx, p)
		return err
	})
	if err != nil {
		return nil, err
	}
	s.lanes.decay()
	s.mu.Lock()
	b.estimate = estimate
	s.mu.Unlock()
	close(b.estimated)
	j := &job{cost: estimate.Make}
	select {
	case j.priority = <-b.wanted:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	s.mu.Lock()
	b.job = j
	s.mu.Unlock()
	err = s.lanes.run(ctx, j, func() (err error) {
		answer, err = s.make(ctx, p, j)
		return err
	})
	switch {
	case err == nil:
		s.made.WithLabelValues(resultMade).Inc()
		s.Logger.Debug("made a delta", "target", p.target.Digest, "size", p.target.Size, "delta", answer.GetSize(),
			"estimate", estimate.Size, "builder", estimate.Builder, "took", time.Since(j.began), "nominal", j.cost)
	case ctx.Err() != nil:
		s.made.WithLabelValues(resultUnwanted).Inc()
	default:
		s.made.WithLabelValues(resultFailed).Inc()
		s.Logger.Info("a delta could not be made, so its layer travels whole", "repository", p.target.Repository,
			"digest", p.target.Digest, "base", p.base.Digest, "error", err)
	}
	return answer, err
}

func (s *Site) estimate(ctx context.Context, p pair) (e layerdelta.Estimate, err error) {
	old, err := s.head(ctx, p.base, layerdelta.BaseHeadSize)
	if err != nil {
		return e, err
	}
	next, err := s.head(ctx, p.target, layerdelta.TargetHeadSize)
	if err != nil {
		return e, err
	}
	if e, err = layerdelta.EstimateFromHeads(ctx, old, next, p.target.Size, p.libraries); e.Tar > s.scratch.Limit {
		err = fmt.Errorf("%w: it takes about %d bytes, more than limits.deltaScratch", layerdelta.ErrNoScratch, e.Tar)
	}
	return e, err
}

// make makes a delta, and puts it into the spool.
func (s *Site) make(ctx context.Context, p pair, j *job) (*transferv1.OfferDeltaResponse, error) {
	unpack := func(ctx context.Context) (layerdelta.File, error) { return s.unpack(ctx, p.base) }
	delta, err := layerdelta.UnpackAndMake(ctx, unpack, s.opener(ctx, p.target), layerdelta.Options{
		Target:    p.target.Digest,
		Libraries: p.libraries,
		Workers:   workers(),
		Scratch:   s.scratch.File,
		Memory:    int64(cmp.Or(s.Config.Limits.DeltaMemory, 2*config.LeastDeltaMemory)),
	})
	if err != nil {
		return nil, err
	}
	defer delta.Close()
	j.worked = delta.Make
	digest, err := s.spool(delta)
	if err != nil {
		return nil, err
	}
	return &transferv1.OfferDeltaResponse{Digest: digest, Size: delta.Size, RebuildSeconds: delta.Rebuild.Seconds()}, nil
}

// spool puts a delta into the spool, and returns its digest.
func (s *Site) spool(delta *layerdelta.Delta) (string, error) {
	hash := digests.New("")
	if _, err := io.Copy(hash, delta.Reader()); err != nil {
		return "", err
	}
	digest := digests.Sum(hash)
	return digest, s.Content.Local.SpoolBlob(digest, delta.Size, delta.Reader())
}
