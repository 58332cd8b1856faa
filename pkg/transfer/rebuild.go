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

// Rebuild lets FetcherConfig.Rebuild build a blob from a delta, before the blob is requested from a source
// outside the group. It is valid only during that call.
//
// The callback first decides whether a delta is worth it, with methods such as KnownRate and Left. It then
// gets the delta with Fetch, and writes the blob with Write. The rebuilt bytes are written to the same place
// as received bytes, so readers and other sites follow them in the same way.
type Rebuild struct {
	Request Request
	Source  Source

	flight    *flight
	received  int64 // the bytes of deltas that have arrived in this attempt
	committed bool  // Write has committed the blob
	fatalErr  error // why the flight can't continue
}

// maxDeltaFailures is how often a flight may fail to get any byte of an offered delta, before it requests the
// whole blob.
const maxDeltaFailures = 2

// rebuild tries to get the blob as a delta from src, and reports whether the blob was rebuilt and committed.
// If it returns false and no error, the caller downloads the whole blob. It returns the same kinds of errors
// as downloadFrom.
func (fl *flight) rebuild(src Source, req Request) (committed bool, err error) {
	if !fl.mayTryDelta(src, req) {
		return false, nil
	}
	if err := fl.fetcher.link.stopError(fl.rank()); err != nil {
		return false, err
	}

	rebuild := &Rebuild{Request: req, Source: src, flight: fl}
	defer rebuild.SetStep(transferv1.DeltaStep_DELTA_STEP_UNSPECIFIED)
	err = fl.withSource(src, func(ctx context.Context) error { return fl.fetcher.cfg.Rebuild(ctx, rebuild) })

	if rebuild.fatalErr != nil {
		return false, &localError{rebuild.fatalErr}
	}
	if rebuild.committed {
		return true, nil
	}
	if err == nil {
		// FetcherConfig.Rebuild has returned nil without writing the blob, so it has decided against a delta.
		// Use up the allowed failures, so that it is not called again for this flight.
		fl.deltaFailures = maxDeltaFailures
	}
	return false, err
}

// mayTryDelta reports whether the flight may ask src for a delta instead of the blob.
func (fl *flight) mayTryDelta(src Source, req Request) bool {
	if fl.fetcher.cfg.Rebuild == nil {
		return false
	}
	if req.Delta != (Delta{}) {
		return false // the requested blob is itself a delta
	}
	sourceHasDeltas := src.Upstream && src.ReadThrough
	return sourceHasDeltas && fl.deltaFailures < maxDeltaFailures
}

// Priority returns the current priority of the blob.
func (r *Rebuild) Priority() transferv1.Priority { return r.flight.rank().Priority }

// ClientWaits reports whether a client waits for the blob.
func (r *Rebuild) ClientWaits() bool { return r.flight.rank().ClientWaits }

// SetStep sets the DeltaStep of the blob's Progress.
func (r *Rebuild) SetStep(step transferv1.DeltaStep) { r.flight.deltaStep.Store(int32(step)) }

// Limited reports whether a budget or a configured limit applies to the blob now.
func (r *Rebuild) Limited() bool { return r.flight.fetcher.link.isLimited(r.flight.rank()) }

// Left returns how many bytes of the blob are missing, and how many bytes are missing of the other blobs with
// the same or a better rank.
func (r *Rebuild) Left() (own, others int64) {
	for _, other := range r.flight.fetcher.allFlights() {
		rank := other.currentRank.Load()
		if other == r.flight || rank == nil {
			continue
		}
		if rank.compare(r.flight.rank()) <= 0 {
			others += other.bytesLeft()
		}
	}
	return r.flight.bytesLeft(), others
}

// Overtakes reports whether unfinished blobs of a lower priority are being fetched.
func (r *Rebuild) Overtakes() bool {
	return slices.ContainsFunc(r.flight.fetcher.allFlights(), func(other *flight) bool {
		rank := other.currentRank.Load()
		return rank != nil && rank.class() < r.flight.rank().class() && other.bytesLeft() > 0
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
func (r *Rebuild) KnownRate() int64 { return r.flight.fetcher.link.capacity(r.flight.rank()) }

// Download requests the blob itself, until it is complete or enough returns true.
func (r *Rebuild) Download(ctx context.Context, enough func() bool) error {
	return r.Source.Blame(r.flight.download(ctx, r.Source, r.Request, enough))
}

// Fetch brings a delta into the spool, and returns a reader of it, which the caller must close. digest and
// size are those of the delta itself. Fetch calls begun when the delta has begun to arrive, and the transfer
// continues during that call. The delta does not count against the limit on running flights, since the blob
// already does.
func (r *Rebuild) Fetch(
	ctx context.Context, d Delta, digest string, size int64, begun func() error,
) (_ *store.Reader, err error) {
	req := r.Request
	req.Digest = digest
	req.Size = size
	req.Delta = d
	req.rebuilds = true

	receivedBefore := r.received
	reader, err := r.fetchDelta(ctx, req, begun)
	if err == nil {
		return reader, nil
	}

	// The error counts towards maxDeltaFailures, unless there is a reason to expect more of another attempt.
	madeProgress := r.received != receivedBefore
	isWorthRetrying := ctx.Err() != nil || madeProgress || errors.Is(err, ErrLater)
	if !isWorthRetrying {
		r.flight.deltaFailures++
	}
	return reader, err
}

// fetchDelta fetches the delta that req describes, in a flight of its own, and opens it. It adds the bytes that
// have arrived to r.received, even if it fails.
func (r *Rebuild) fetchDelta(ctx context.Context, req Request, begun func() error) (*store.Reader, error) {
	// Pass the blob's rank like the rank of another site's request, so that the delta's flight gets that rank.
	handle, err := r.flight.fetcher.Fetch(context.WithValue(ctx, remoteRankKey{}, r.flight.rank()), req)
	if err != nil {
		return nil, err
	}
	defer handle.Release()

	err = begun()
	if err == nil {
		err = handle.Wait(ctx)
	}
	for _, n := range handle.Gave() {
		r.received += n
	}
	if err != nil {
		return nil, err
	}
	return r.flight.fetcher.cfg.Spool.Open(req.Digest)
}

// Write calls write, which must write the whole blob, and commits the blob if it matches its digest. deltaSize
// is the size of the delta, and is used only for the statistics. Write returns how many bytes the delta has
// saved on the link.
//
// If the delta did not produce the blob, Write drops the written bytes and returns ErrCorrupt. The readers of those
// bytes then fail, which may end ctx at once. So the caller must check the error, and not ctx, to learn what has
// happened. If ctx ends before the blob is written, the written bytes are kept.
func (r *Rebuild) Write(ctx context.Context, deltaSize int64, write func(io.Writer) error) (saved int64, err error) {
	fl := r.flight
	writer := &pieceWriter{ctx: ctx, flight: fl, buf: make([]byte, 0, min(store.PieceSize, fl.size))}
	err = writer.writeAndCommit(write)

	switch {
	case err == nil:
		r.committed = true
		return fl.finishRebuild(r.Source, deltaSize), nil
	case ctx.Err() != nil && !errors.Is(err, store.ErrDigestMismatch):
		// The rebuild was cancelled, so the written bytes are kept. A wrong digest is no such case: it may be the
		// very reason why ctx has ended.
		fl.countPresent()
		return 0, context.Cause(ctx)
	case writer.err != nil:
		// The spool has failed, so the flight can't continue.
		r.fatalErr = writer.err
		return 0, writer.err
	default:
		return 0, r.rejectDelta(writer, deltaSize, err)
	}
}

// rejectDelta cleans up after a delta that did not produce the blob, and returns cause as an ErrCorrupt.
func (r *Rebuild) rejectDelta(writer *pieceWriter, deltaSize int64, cause error) error {
	r.flight.fetcher.metrics.resent.WithLabelValues(resentDelta).Add(float64(deltaSize))
	if writer.off > 0 {
		// Some of the wrong bytes have reached the spool. If they can't be dropped, the flight must end.
		r.fatalErr = r.flight.dropContent(cause)
	}
	if errors.Is(cause, ErrCorrupt) {
		return cause
	}
	return fmt.Errorf("%w: %w", ErrCorrupt, cause)
}

// finishRebuild records that the blob was committed with the help of a delta, and returns how many bytes that
// has saved.
func (fl *flight) finishRebuild(src Source, deltaSize int64) int64 {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.bytesBySource[src] += deltaSize
	fl.content = nil

	fl.savedBytes = fl.size
	for _, n := range fl.bytesBySource {
		fl.savedBytes = max(fl.savedBytes-n, 0)
	}
	return fl.savedBytes
}

// Saved returns how many bytes of the blob did not cross the link, because it was rebuilt from a delta.
func (h *Flight) Saved() int64 {
	h.flight.mu.Lock()
	defer h.flight.mu.Unlock()
	return h.flight.savedBytes
}

// pieceWriter collects a blob from its first byte into pieces, and writes them to the content of a flight.
type pieceWriter struct {
	ctx    context.Context
	flight *flight
	buf    []byte // the beginning of the current piece
	off    int64  // the offset of the current piece in the blob
	err    error  // the first error of the spool
}

// writeAndCommit lets write produce the whole blob, and then commits it.
func (w *pieceWriter) writeAndCommit(write func(io.Writer) error) error {
	if err := write(w); err != nil {
		return err
	}
	if w.off < w.flight.size {
		return fmt.Errorf("%w: the delta gives %d of %d bytes", ErrCorrupt, w.collected(), w.flight.size)
	}
	return w.flight.content.Commit()
}

// collected returns how many bytes of the blob w has got so far.
func (w *pieceWriter) collected() int64 { return w.off + int64(len(w.buf)) }

func (w *pieceWriter) Write(p []byte) (int, error) {
	if int64(len(p)) > w.flight.size-w.collected() {
		return 0, fmt.Errorf("%w: the delta gives more than %d bytes", ErrCorrupt, w.flight.size)
	}

	for rest := p; len(rest) > 0 && w.err == nil; {
		n := min(len(rest), cap(w.buf)-len(w.buf))
		w.buf = append(w.buf, rest[:n]...)
		rest = rest[n:]

		end := w.collected()
		isPieceComplete := len(w.buf) == cap(w.buf) || end == w.flight.size
		if isPieceComplete {
			w.err = w.flush(end)
			w.buf = w.buf[:0]
			w.off = end
		}
	}
	return len(p), w.err
}

// flush writes the current piece, which ends at the offset end. A passage (a flight whose blob the spool can't
// hold) has only a small window of the spool, so flush first waits for room there.
func (w *pieceWriter) flush(end int64) error {
	fl := w.flight
	if fl.isPassage {
		if end <= fl.window.Begin() {
			return nil // the registry already has this piece
		}
		if err := fl.window.Admit(w.ctx, end); err != nil {
			return err
		}
	}

	if _, err := fl.content.WriteAt(w.buf, w.off); err != nil {
		return fmt.Errorf("writing %s at byte %d: %w", fl.digest, w.off, err)
	}
	fl.arrivedBytes.Store(max(fl.arrivedBytes.Load(), end))
	fl.markStarted()
	return nil
}
