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
	// unwantedAfter is the time without a request after which a delta is no longer made.
	unwantedAfter = time.Minute
	// refusalLasts is how long a delta that could not be made is not tried again.
	refusalLasts = 10 * time.Minute
)

var errUnwanted = errors.New("nobody asks for it any more")

// making is the work on one delta at this site, for all who ask. It makes an estimate, waits until somebody wants the
// delta, and makes it.
type making struct {
	guessed, ended chan struct{}
	wanted         chan transferv1.Priority
	idle           *time.Timer // ends the work

	// Site.mu guards the rest.
	estimate layerdelta.Estimate
	job      *job
	err      error
	endedAt  time.Time
}

// offerOwn answers a request for a delta whose two blobs are here.
func (s *Site) offerOwn(
	ctx context.Context, n name, base layerdelta.Blob, req *transferv1.OfferDeltaRequest,
) (*transferv1.OfferDeltaResponse, error) {
	o := s.begin(n, base, req.GetPurpose().GetRoot())
	m := o.making
	until, poll := m.guessed, time.NewTimer(longPoll)
	defer poll.Stop()
	if req.GetMake() {
		until = m.ended
		select {
		case m.wanted <- req.GetPriority():
		default:
		}
	}
	select {
	case <-until:
	case <-m.ended:
	case <-poll.C:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case o.answer != nil:
		return o.answer, nil
	case m.err != nil:
		return nil, fmt.Errorf("%w: %s can't make the delta: %v", transfer.ErrNotFound, s.Config.Site, m.err)
	case m.estimate.Tar == 0:
		return nil, fmt.Errorf("%w: %s is too busy for a delta", transfer.ErrNotFound, s.Config.Site)
	}
	j := m.job
	if j == nil {
		j = &job{priority: req.GetPriority(), cost: m.estimate.Make}
	}
	return &transferv1.OfferDeltaResponse{
		Size: m.estimate.Size, WaitSeconds: s.lanes.until(j).Seconds(), RebuildSeconds: m.estimate.Rebuild.Seconds(),
	}, nil
}

// begin returns the offer of a delta that is being made here or was refused lately, and otherwise starts to make it.
func (s *Site) begin(n name, base layerdelta.Blob, root string) *offer {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o := s.offers[n]; o != nil && o.making != nil {
		m := o.making
		if m.endedAt.IsZero() {
			m.idle.Reset(unwantedAfter)
			return o
		}
		if o.answer != nil && s.isSpooled(o.answer) || m.err != nil && m.err != errUnwanted && time.Since(m.endedAt) < refusalLasts {
			return o
		}
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	m := &making{
		guessed: make(chan struct{}), ended: make(chan struct{}), wanted: make(chan transferv1.Priority, 1),
		idle: time.AfterFunc(unwantedAfter, func() { cancel(errUnwanted) }),
	}
	o := &offer{making: m}
	s.remember(n, o)
	work := func() {
		answer, err := s.work(ctx, n, base, m)
		if ctx.Err() != nil && err != nil {
			err = context.Cause(ctx)
		}
		cancel(nil)
		if err == nil && s.Content.Desired.Catalog().Purged(n.repository, root) { // the purge may have looked before
			_ = s.Content.Local.Store.Spool().Remove(answer.GetDigest(), nil)
			answer, err = nil, errUnwanted
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		m.idle.Stop()
		o.answer, m.err, m.endedAt = answer, err, time.Now()
		close(m.ended)
	}
	if s.ctx.Err() != nil { // Close does not wait for it, and it ends at once
		go work()
	} else {
		s.wg.Go(work)
	}
	return o
}

func (s *Site) work(ctx context.Context, n name, base layerdelta.Blob, m *making) (answer *transferv1.OfferDeltaResponse, err error) {
	estimate, err := s.guess(ctx, n, base)
	if err != nil {
		return nil, err
	}
	s.lanes.forget()
	s.mu.Lock()
	m.estimate = estimate
	s.mu.Unlock()
	close(m.guessed)
	j := &job{cost: estimate.Make}
	select {
	case j.priority = <-m.wanted:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	s.mu.Lock()
	m.job = j
	s.mu.Unlock()
	err = s.lanes.run(ctx, j, func() (err error) {
		answer, err = s.make(ctx, n, base)
		return err
	})
	switch {
	case err == nil:
		s.made.WithLabelValues(resultMade).Inc()
		s.Logger.Debug("made a delta", "target", n.Target, "size", n.TargetSize, "delta", answer.GetSize(),
			"estimate", estimate.Size, "builder", estimate.Builder, "took", time.Since(j.began), "nominal", j.cost)
	case ctx.Err() != nil:
		s.made.WithLabelValues(resultUnwanted).Inc()
	default:
		s.made.WithLabelValues(resultFailed).Inc()
		s.Logger.Info("a delta could not be made, so its layer travels whole", "repository", n.repository,
			"digest", n.Target, "base", n.Base, "error", err)
	}
	return answer, err
}

func (s *Site) guess(ctx context.Context, n name, base layerdelta.Blob) (e layerdelta.Estimate, err error) {
	select {
	case s.guessing <- struct{}{}:
		defer func() { <-s.guessing }()
	case <-ctx.Done():
		return e, context.Cause(ctx)
	}
	old, err := s.head(ctx, n.repository, base, layerdelta.BaseHead)
	if err != nil {
		return e, err
	}
	next, err := s.head(ctx, n.repository, layerdelta.Blob{Digest: n.Target, Size: n.TargetSize}, layerdelta.TargetHead)
	if err != nil {
		return e, err
	}
	if e, err = layerdelta.Guess(ctx, old, next, n.TargetSize, recompress.Set(n.Libraries)); e.Tar > s.scratch.Limit {
		err = fmt.Errorf("%w: it takes about %d bytes, more than limits.deltaScratch", layerdelta.ErrNoScratch, e.Tar)
	}
	return e, err
}

// make makes a delta, and puts it into the spool.
func (s *Site) make(ctx context.Context, n name, base layerdelta.Blob) (*transferv1.OfferDeltaResponse, error) {
	tar, err := s.unpack(ctx, n.repository, base)
	if err != nil {
		return nil, err
	}
	defer tar.Close()
	open := func() (io.ReadCloser, error) { return s.Content.OpenBlob(ctx, n.repository, n.Target, 0, n.TargetSize) }
	delta, err := layerdelta.Make(ctx, tar, open, layerdelta.Options{
		Target: n.Target, Libraries: recompress.Set(n.Libraries), Workers: workers(), Scratch: s.scratch.File,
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
