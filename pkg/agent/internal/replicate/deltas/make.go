package deltas

import (
	"bufio"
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
	"github.com/fanout-io/fanout/pkg/store"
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

// offerOwn answers a request for a delta whose two blobs are here.
func (s *Site) offerOwn(
	ctx context.Context, key offerKey, base layerdelta.Blob, req *transferv1.OfferDeltaRequest,
) (*transferv1.OfferDeltaResponse, error) {
	o := s.begin(key, base, req.GetPurpose().GetRoot())
	b := o.build
	until, poll := b.estimated, time.NewTimer(longPoll)
	defer poll.Stop()
	if req.GetMake() {
		until = b.ended
		select {
		case b.wanted <- req.GetPriority():
		default:
		}
	}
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
		Size: b.estimate.Size, WaitSeconds: s.lanes.until(j).Seconds(), RebuildSeconds: b.estimate.Rebuild.Seconds(),
	}, nil
}

// begin returns the offer for a delta. It starts a build, unless one is running, has its result in the spool, or
// has failed recently.
func (s *Site) begin(key offerKey, base layerdelta.Blob, root string) *offer {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o := s.offers[key]; o != nil && o.build != nil {
		b := o.build
		if b.endedAt.IsZero() {
			b.idle.Reset(idleTimeout)
			return o
		}
		if o.answer != nil && s.isSpooled(o.answer) || b.err != nil && b.err != errUnwanted && time.Since(b.endedAt) < makeBackoff {
			return o
		}
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	b := &build{
		estimated: make(chan struct{}), ended: make(chan struct{}), wanted: make(chan transferv1.Priority, 1),
		idle: time.AfterFunc(idleTimeout, func() { cancel(errUnwanted) }),
	}
	o := &offer{build: b}
	s.remember(key, o)
	work := func() {
		answer, err := s.work(ctx, key, base, b)
		if ctx.Err() != nil && err != nil {
			err = context.Cause(ctx)
		}
		cancel(nil)
		if err == nil && s.Content.Desired.Catalog().Purged(key.repository, root) { // it was purged meanwhile
			_ = s.Content.Local.Store.Spool().Remove(answer.GetDigest(), nil)
			answer, err = nil, errUnwanted
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		b.idle.Stop()
		o.answer, b.err, b.endedAt = answer, err, time.Now()
		close(b.ended)
	}
	if s.ctx.Err() != nil { // Close does not wait for it, and it ends at once
		go work()
	} else {
		s.wg.Go(work)
	}
	return o
}

func (s *Site) work(ctx context.Context, key offerKey, base layerdelta.Blob, b *build) (answer *transferv1.OfferDeltaResponse, err error) {
	estimate, err := s.estimate(ctx, key, base)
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
		answer, err = s.make(ctx, key, base)
		return err
	})
	switch {
	case err == nil:
		s.made.WithLabelValues(resultMade).Inc()
		s.Logger.Debug("made a delta", "target", key.Target, "size", key.TargetSize, "delta", answer.GetSize(),
			"estimate", estimate.Size, "builder", estimate.Builder, "took", time.Since(j.began), "nominal", j.cost)
	case ctx.Err() != nil:
		s.made.WithLabelValues(resultUnwanted).Inc()
	default:
		s.made.WithLabelValues(resultFailed).Inc()
		s.Logger.Info("a delta could not be made, so its layer travels whole", "repository", key.repository,
			"digest", key.Target, "base", key.Base, "error", err)
	}
	return answer, err
}

func (s *Site) estimate(ctx context.Context, key offerKey, base layerdelta.Blob) (e layerdelta.Estimate, err error) {
	select {
	case s.estimating <- struct{}{}:
		defer func() { <-s.estimating }()
	case <-ctx.Done():
		return e, context.Cause(ctx)
	}
	old, err := s.head(ctx, key.repository, base, layerdelta.BaseHead)
	if err != nil {
		return e, err
	}
	next, err := s.head(ctx, key.repository, layerdelta.Blob{Digest: key.Target, Size: key.TargetSize}, layerdelta.TargetHead)
	if err != nil {
		return e, err
	}
	if e, err = layerdelta.Guess(ctx, old, next, key.TargetSize, recompress.Set(key.Libraries)); e.Tar > s.scratch.Limit {
		err = fmt.Errorf("%w: it takes about %d bytes, more than limits.deltaScratch", layerdelta.ErrNoScratch, e.Tar)
	}
	return e, err
}

// make makes a delta, and puts it into the spool.
func (s *Site) make(ctx context.Context, key offerKey, base layerdelta.Blob) (*transferv1.OfferDeltaResponse, error) {
	tar, err := s.unpack(ctx, key.repository, base)
	if err != nil {
		return nil, err
	}
	defer tar.Close()
	open := func() (io.ReadCloser, error) {
		return s.Content.OpenBlob(ctx, key.repository, key.Target, 0, key.TargetSize)
	}
	delta, err := layerdelta.Make(ctx, tar, open, layerdelta.Options{
		Target: key.Target, Libraries: recompress.Set(key.Libraries), Workers: workers(), Scratch: s.scratch.File,
		Memory: int64(cmp.Or(s.Config.Limits.DeltaMemory, 2*config.LeastDeltaMemory)),
	})
	if err != nil {
		return nil, err
	}
	defer delta.Close()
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
	in, err := s.Content.Local.Store.Spool().Ingest(digest, delta.Size)
	if errors.Is(err, store.ErrExists) {
		return digest, nil
	} else if err != nil {
		return "", err
	}
	defer in.Close()
	pieces := bufio.NewWriterSize(io.NewOffsetWriter(in, 0), store.PieceSize)
	if _, err = pieces.ReadFrom(delta.Reader()); err == nil {
		err = pieces.Flush()
	}
	if err != nil {
		return "", err
	}
	return digest, in.Commit()
}
