package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// segmentSize returns the size of the range that one stream requests at a time. It depends only on the blob's
// size, so that all sites cut a blob at the same offsets and the streams of a site run beside those of its
// source.
func segmentSize(size int64) int64 {
	if size <= 64<<20 {
		return 4 << 20
	}
	return 8 << 20
}

// segments distributes the missing ranges in order.
type segments struct {
	mu   sync.Mutex
	todo []store.Range
}

func newSegments(missing []store.Range, size int64) *segments {
	s := new(segments)
	for _, r := range missing {
		for r.Len > 0 {
			n := min(r.Len, size-r.Off%size)
			s.todo = append(s.todo, store.Range{Off: r.Off, Len: n})
			r.Off += n
			r.Len -= n
		}
	}
	return s
}

// next returns the first missing range, up to the next multiple of `most`, which is a multiple of a block.
func (s *segments) next(most int64) (store.Range, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.todo) == 0 {
		return store.Range{}, false
	}
	r := s.todo[0]
	if most -= r.Off % most; r.Len > most {
		s.todo[0] = store.Range{Off: r.Off + most, Len: r.Len - most}
		r.Len = most
		return r, true
	}
	s.todo = s.todo[1:]
	return r, true
}

// download is a flight's attempt to get the missing ranges from one source.
type download struct {
	fl       *flight
	in       content
	src      Source
	req      Request
	client   transferv1.TransferServiceClient
	segs     *segments
	accepted func()
	peer     *peer
}

// downloadFrom gets everything that is missing from one source. It returns nil when nothing is missing any
// more.
//
// It starts with one stream; the others start when the source has proven that it can send the blob.
func (fl *flight) downloadFrom(src Source, req Request) error {
	client, err := fl.f.cfg.Dial(fl.ctx, src.Addr)
	if err != nil {
		return fmt.Errorf("dialling: %w", err)
	}
	fl.setSource(src, nil)
	fl.fromMember.Store(!src.Upstream)
	defer fl.fromMember.Store(false)
	peer := fl.f.peers.get(src.Addr)
	defer fl.f.peers.put(src.Addr)
	d := &download{
		fl: fl, in: fl.in, src: src, req: req, client: client, peer: peer,
		segs: newSegments(fl.parts.missing(fl.in), fl.segment()),
	}
	g, ctx := errgroup.WithContext(fl.ctx)
	d.accepted = sync.OnceFunc(func() {
		fl.upstream.Store(src.Upstream)
		fl.start()
		for range fl.f.cfg.Streams - 1 {
			g.Go(func() error { return d.stream(ctx) })
		}
	})
	g.Go(func() error { return d.stream(ctx) })
	err = g.Wait()
	fl.upstream.Store(false)
	return err
}

// stream fetches one segment after another.
func (d *download) stream(ctx context.Context) error {
	f := d.fl.f
	for {
		most := requestLimit(f.cfg.Download)
		if d.src.Upstream {
			most = min(most, f.pacer.requestSize())
		}
		seg, ok := d.segs.next(most)
		if !ok {
			return nil
		}
		if w := d.fl.window; d.fl.passing {
			if err := w.Admit(ctx, seg.Off+seg.Len); err != nil {
				return &localError{err}
			}
		}
		if err := d.fetch(ctx, seg); err != nil {
			return err
		}
	}
}

// segment returns segmentSize, or less if the window could not hold several segments of that size.
func (fl *flight) segment() int64 {
	n := segmentSize(fl.size)
	if fl.passing {
		n = min(n, max(fl.window.Room()/4/store.PieceSize, 1)*store.PieceSize)
	}
	return n
}

// request is the state of a stream while it fetches one segment.
type request struct {
	expected
	paid int64 // bytes still to come that were already charged to the limit
	turn *turn // nil within the group
}

// fetch gets one segment: with one request, or with several if its turns are shorter. After an error the
// complete blocks are kept.
func (d *download) fetch(ctx context.Context, seg store.Range) (err error) {
	fl, f := d.fl, d.fl.f
	r := &request{expected: expected{pos: seg.Off}}
	if l := f.cfg.Download; limited(l) {
		if err := f.credit.spend(ctx, l, seg.Len); err != nil {
			return err
		}
		r.paid = seg.Len
		defer func() { f.credit.left.Add(r.paid) }()
	}
	defer func() { d.lost(r.pos - fl.parts.kept(r.pos)) }()
	for end := seg.Off + seg.Len; r.pos < end && err == nil; {
		r.end = end
		if d.src.Upstream {
			if r.turn, err = f.pacer.take(ctx, fl, end-r.pos); err != nil {
				return err
			}
			r.end = r.pos + r.turn.size
		}
		err = d.ask(ctx, r)
		if r.turn != nil {
			r.turn.end()
		}
	}
	return err
}

// ask sends one request and takes the answers.
func (d *download) ask(ctx context.Context, r *request) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	w := newWatch(d.peer, d.fl.f.cfg.Stall, cancel)
	defer w.disarm()
	w.arm()
	stream, err := d.client.Fetch(ctx, &transferv1.FetchRequest{
		Caller: d.fl.f.cfg.Self, Purpose: d.req.Purpose(),
		Digest: d.fl.digest, Size: d.fl.size, Offset: r.pos, Length: r.end - r.pos, ReadThrough: d.src.ReadThrough,
		Suspect: d.fl.f.bad.suspect(d.src, d.fl.claim()), ReportWaiting: d.src.ReadThrough,
	})
	if err != nil {
		return wireError(ctx, err)
	}
	w.follow(stream.Context())
	m := &piece{FetchResponse: new(transferv1.FetchResponse)}
	defer m.free()
	for begin := r.pos; ; {
		switch err := stream.RecvMsg(m); {
		case errors.Is(err, io.EOF) && r.pos == r.end:
			return nil
		case errors.Is(err, io.EOF):
			return fmt.Errorf("%w: at byte %d of %d", ErrTruncated, r.pos, r.end)
		case err != nil:
			return wireError(ctx, err)
		}
		if m.GetWaiting() && d.src.ReadThrough {
			w.sourceWaits()
			if r.turn != nil {
				r.turn.end()
			}
			continue
		}
		w.disarm()
		if r.turn != nil && r.pos == begin {
			r.turn.lookedUp(lookupOf(stream))
		}
		if err := d.take(ctx, r, m); err != nil {
			return err
		}
		w.arm()
	}
}

// take checks one message and writes its data.
func (d *download) take(ctx context.Context, r *request, m *piece) error {
	fl, n := d.fl, m.size()
	d.received(m.GetOffset(), n)
	if err := r.check(m, n); err != nil {
		d.lost(int64(n))
		return err
	}
	if r.turn != nil {
		r.turn.got(int64(n))
	}
	d.accepted()
	paid := min(int64(n), r.paid)
	r.paid -= paid
	// The limit was set after the range was requested.
	if err := spend(ctx, fl.f.cfg.Download, n-int(paid)); err != nil {
		d.lost(int64(n))
		return err
	}
	before := fl.parts.kept(r.pos)
	err := m.each(func(p []byte) error {
		if err := fl.parts.add(d.in, r.pos, p); err != nil {
			return &localError{fmt.Errorf("writing %s at byte %d: %w", fl.digest, r.pos, err)}
		}
		r.pos += int64(len(p))
		return nil
	})
	m.free()
	if kept := fl.parts.kept(r.pos) - before; kept > 0 {
		fl.have.Add(kept)
		fl.mu.Lock()
		fl.gave[d.src] += kept
		fl.mu.Unlock()
	}
	return err
}

func (d *download) received(off int64, n int) {
	d.fl.f.count(d.src, d.peer, n)
	switch {
	case d.fl.seen:
		d.fl.f.metrics.resent.WithLabelValues(resentEvicted).Add(float64(n))
	case off < d.fl.passed:
		d.fl.f.metrics.resent.WithLabelValues(resentPassed).Add(float64(n))
	}
	d.fl.meter.add(n)
}

// count records bytes received from a source.
func (f *Fetcher) count(src Source, peer *peer, n int) {
	peer.last.Store(time.Now().UnixNano())
	kind := kindMember
	if src.Upstream {
		kind = kindUpstream
	}
	f.metrics.received.WithLabelValues(kind).Add(float64(n))
	f.meter.add(n)
	if f.cfg.OnBytes != nil {
		f.cfg.OnBytes(src, n)
	}
}

// lost counts received bytes that have to be sent again.
func (d *download) lost(n int64) {
	if n > 0 {
		d.fl.f.metrics.resent.WithLabelValues(resentBreak).Add(float64(n))
	}
}
