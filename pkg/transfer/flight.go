package transfer

import (
	"context"
	"errors"
	"io"
	"sync"

	"github.com/fanout-io/fanout/pkg/store"
)

// Flight is a handle on the fetch of one blob. All callers that need the same digest share one fetch, and each
// of them holds its own handle. The fetch is cancelled when the last handle is released.
type Flight struct {
	flight      *flight
	req         Request // the holder's request; it is zero for a handle from Lookup
	releaseOnce sync.Once
}

// Digest returns the digest of the blob.
func (h *Flight) Digest() string { return h.flight.digest }

// Reader opens a reader of the blob, which may still be arriving. The caller closes it. Reader returns nil
// only for a flight from Lookup that has not begun.
//
// When the flight fails, the reader keeps waiting, because another flight may bring the rest. Use Stream or
// Done to notice the failure. When the content turns out to be corrupt, existing readers fail, and a new
// reader follows the next attempt.
func (h *Flight) Reader() *store.Reader {
	r, err := h.flight.reader()
	if err != nil {
		return nil
	}
	return r
}

// Stream reads the blob from off to its end while it arrives, and fails when the flight does.
func (h *Flight) Stream(ctx context.Context, off int64) (io.ReadCloser, error) {
	r, err := h.flight.reader()
	if err != nil {
		return nil, err
	}
	ctx, cancel := h.flight.untilFailure(ctx)
	return &flightStream{ReadCloser: r.Stream(ctx, off), reader: r, cancel: cancel}, nil
}

// flightStream is the result of Flight.Stream. Closing it also closes the underlying reader.
type flightStream struct {
	io.ReadCloser
	reader *store.Reader
	cancel func()
}

func (f *flightStream) Close() error {
	f.cancel()
	return errors.Join(f.ReadCloser.Close(), f.reader.Close())
}

// Done returns a channel that is closed when the blob is committed or the flight has failed.
func (h *Flight) Done() <-chan struct{} { return h.flight.done }

// Wait blocks until the blob is committed and returns nil, or until the flight has failed.
func (h *Flight) Wait(ctx context.Context) error {
	select {
	case <-h.flight.done:
		return h.flight.failure()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Progress returns how many bytes of the blob have arrived, and its size.
func (h *Flight) Progress() (have, size int64) { return h.flight.arrivedBytes.Load(), h.flight.size }

// Gave returns how many bytes of the blob each site has sent so far, by the name of the site. Bytes that were
// already in the spool are not counted.
func (h *Flight) Gave() map[string]int64 {
	h.flight.mu.Lock()
	defer h.flight.mu.Unlock()
	out := make(map[string]int64, len(h.flight.bytesBySource))
	for s, n := range h.flight.bytesBySource {
		out[s.Site] += n
	}
	return out
}

// Upstream reports whether the flight is fetching from outside the group.
func (h *Flight) Upstream() bool { return h.flight.upstream.Load() }

// memberMayFollow reports whether another member of the group may follow this flight, which means to read the
// blob while it arrives. A member may do so if the flight depends on no other member, or if all bytes have
// arrived. A flight that only waits for a queue, a limit or a site outside the group may be followed.
//
// This rule prevents a deadlock. A flight sets fromMember before it asks a member. So if members ask each
// other in a circle, the last member finds fromMember set, and is refused.
func (h *Flight) memberMayFollow() bool {
	return !h.flight.fromMember.Load() || h.flight.arrivedBytes.Load() == h.flight.size
}

// Release releases the handle. Releasing the last handle cancels a running flight, whose pieces are kept, and
// allows eviction of complete content. A cancelled flight still receives the bytes that are under way from
// outside the group.
func (h *Flight) Release() {
	h.releaseOnce.Do(func() { h.flight.release(h.req) })
}
