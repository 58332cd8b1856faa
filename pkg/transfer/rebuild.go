package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Rebuild is the chance to rebuild a blob from a delta, before it is requested from a source outside the group. It is
// valid during one call of FetcherConfig.Rebuild. The rebuilt bytes go where received ones would, so readers and other
// sites follow them in the same way.
type Rebuild struct {
	Request Request
	Source  Source

	fl        *flight
	received  int64 // bytes of the delta that this attempt has brought
	committed bool
	lost      error // why the flight can't continue
}

// deltaTries is how often a flight may get nothing of a delta that was offered, before it requests the whole blob.
const deltaTries = 2

// rebuild reports whether the blob was rebuilt and committed. Its errors are those of downloadFrom.
func (fl *flight) rebuild(src Source, req Request) (committed bool, err error) {
	if fl.f.cfg.Rebuild == nil || !src.Upstream || !src.ReadThrough || req.Delta != (Delta{}) ||
		fl.deltaFailures >= deltaTries {
		return false, nil
	}
	if err := fl.f.link.stops(fl.rank()); err != nil {
		return false, err
	}
	r := &Rebuild{Request: req, Source: src, fl: fl}
	defer r.SetStep(transferv1.DeltaStep_DELTA_STEP_UNSPECIFIED)
	err = fl.routed(src, func(ctx context.Context) error { return fl.f.cfg.Rebuild(ctx, r) })
	if r.lost != nil {
		return false, &localError{r.lost}
	}
	if r.committed {
		return true, nil
	}
	if err == nil {
		fl.deltaFailures = deltaTries
	}
	return false, err
}

// Priority returns the priority of the blob now.
func (r *Rebuild) Priority() transferv1.Priority { return r.fl.rank().Priority }

// ClientWaits reports whether a client waits for the blob.
func (r *Rebuild) ClientWaits() bool { return r.fl.rank().ClientWaits }

// SetStep sets the DeltaStep of the blob's Progress.
func (r *Rebuild) SetStep(step transferv1.DeltaStep) { r.fl.deltaStep.Store(int32(step)) }

// Limited reports whether a budget or a configured limit applies to the blob now.
func (r *Rebuild) Limited() bool { return r.fl.f.link.isLimited(r.fl.rank()) }

// Left returns how many bytes of the blob are missing, and how many of other blobs that do not come after it.
func (r *Rebuild) Left() (own, others int64) {
	for _, other := range r.fl.f.allFlights() {
		if rank := other.ranked.Load(); other != r.fl && rank != nil && rank.compare(r.fl.rank()) <= 0 {
			others += other.left()
		}
	}
	return r.fl.left(), others
}

// Overtakes reports whether blobs of a lower priority are being fetched.
func (r *Rebuild) Overtakes() bool {
	return slices.ContainsFunc(r.fl.f.allFlights(), func(other *flight) bool {
		rank := other.ranked.Load()
		return rank != nil && rank.class() < r.fl.rank().class() && other.left() > 0
	})
}

// LinkRate returns the bytes per second that the link may carry now. If that is not known, it requests the blob until
// it is, which on a fast link may be all of the blob.
//
// Deprecated: Use KnownRate and Download.
func (r *Rebuild) LinkRate(ctx context.Context) (_ int64, err error) {
	known := func() bool { return r.KnownRate() > 0 }
	if !known() {
		err = r.Download(ctx, known)
	}
	return r.KnownRate(), err
}

// KnownRate returns the bytes per second that the link may carry now, or 0 if that is not known.
func (r *Rebuild) KnownRate() int64 { return r.fl.f.link.capacity(r.fl.rank()) }

// Download requests the blob itself, until it is complete or enough returns true.
func (r *Rebuild) Download(ctx context.Context, enough func() bool) error {
	return r.Source.Blame(r.fl.download(ctx, r.Source, r.Request, enough))
}

// Fetch brings a delta into the spool, and returns a reader that the caller must close. It calls begun when the delta
// has begun to arrive, and the delta continues meanwhile. It needs no slot, since the blob has one.
func (r *Rebuild) Fetch(ctx context.Context, d Delta, digest string, size int64, begun func() error) (
	_ *store.Reader, err error) {
	req := r.Request
	req.Digest = digest
	req.Size = size
	req.Delta = d
	req.rebuilds = true
	before := r.received
	defer func() {
		if err != nil && ctx.Err() == nil && r.received == before && !errors.Is(err, ErrLater) {
			r.fl.deltaFailures++
		}
	}()
	h, err := r.fl.f.Fetch(context.WithValue(ctx, askedKey{}, r.fl.rank()), req)
	if err != nil {
		return nil, err
	}
	defer h.Release()
	if err = begun(); err == nil {
		err = h.Wait(ctx)
	}
	for _, n := range h.Gave() {
		r.received += n
	}
	if err != nil {
		return nil, err
	}
	return r.fl.f.cfg.Spool.Open(digest)
}

// Write calls write for the whole blob, and commits it if it has its digest. Otherwise what was written is dropped.
// deltaSize is for the counts. Write returns how many bytes the link has saved.
//
// Dropped content fails its readers, which may end ctx at once. So only the error says what happened: it is ErrCorrupt
// if the delta did not give the blob.
func (r *Rebuild) Write(ctx context.Context, deltaSize int64, write func(io.Writer) error) (saved int64, err error) {
	fl := r.fl
	w := &pieceWriter{ctx: ctx, fl: fl, buf: make([]byte, 0, min(store.PieceSize, fl.size))}
	if err = write(w); err == nil && w.off < fl.size {
		err = fmt.Errorf("%w: the delta gives %d of %d bytes", ErrCorrupt, w.off+int64(len(w.buf)), fl.size)
	}
	if err == nil {
		err = fl.in.Commit()
	}
	switch {
	case err == nil:
		r.committed = true
		return fl.rebuilt(r.Source, deltaSize), nil
	case ctx.Err() != nil && !errors.Is(err, store.ErrDigestMismatch):
		fl.countPresent()
		return 0, context.Cause(ctx)
	case w.err != nil:
		r.lost = w.err
		return 0, w.err
	}
	fl.f.metrics.resent.WithLabelValues(resentDelta).Add(float64(deltaSize))
	if w.off > 0 {
		r.lost = fl.dropContent(err)
	}
	if !errors.Is(err, ErrCorrupt) {
		err = fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return 0, err
}

// rebuilt notes that the blob is committed with the help of a delta, and returns how many bytes that has saved.
func (fl *flight) rebuilt(src Source, deltaSize int64) int64 {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.gave[src] += deltaSize
	fl.in = nil
	fl.saved = fl.size
	for _, n := range fl.gave {
		fl.saved = max(fl.saved-n, 0)
	}
	return fl.saved
}

// Saved returns how many bytes of the blob did not cross the link, because it was rebuilt from a delta.
func (h *Flight) Saved() int64 {
	h.fl.mu.Lock()
	defer h.fl.mu.Unlock()
	return h.fl.saved
}

// pieceWriter writes a blob from its start to the content of a flight.
type pieceWriter struct {
	ctx context.Context
	fl  *flight
	buf []byte // of the piece at off
	off int64
	err error // of the spool
}

func (w *pieceWriter) Write(p []byte) (int, error) {
	if int64(len(p)) > w.fl.size-w.off-int64(len(w.buf)) {
		return 0, fmt.Errorf("%w: the delta gives more than %d bytes", ErrCorrupt, w.fl.size)
	}
	for rest := p; len(rest) > 0 && w.err == nil; {
		n := min(len(rest), cap(w.buf)-len(w.buf))
		w.buf = append(w.buf, rest[:n]...)
		rest = rest[n:]
		if end := w.off + int64(len(w.buf)); len(w.buf) == cap(w.buf) || end == w.fl.size {
			w.err = w.flush(end)
			w.buf = w.buf[:0]
			w.off = end
		}
	}
	return len(p), w.err
}

func (w *pieceWriter) flush(end int64) error {
	fl := w.fl
	if fl.passing {
		if end <= fl.window.Begin() {
			return nil // the registry has it
		}
		if err := fl.window.Admit(w.ctx, end); err != nil {
			return err
		}
	}
	if _, err := fl.in.WriteAt(w.buf, w.off); err != nil {
		return fmt.Errorf("writing %s at byte %d: %w", fl.digest, w.off, err)
	}
	fl.have.Store(max(fl.have.Load(), end))
	fl.start()
	return nil
}
