package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/pkg/store"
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
func (s *segments) next(maxBytes int64) (store.Range, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.todo) == 0 {
		return store.Range{}, false
	}
	r := s.todo[0]
	maxBytes -= r.Off % maxBytes
	if r.Len > maxBytes {
		s.todo[0] = store.Range{Off: r.Off + maxBytes, Len: r.Len - maxBytes}
		r.Len = maxBytes
		return r, true
	}
	s.todo = s.todo[1:]
	return r, true
}

// putBack returns a range that a stream will not request.
func (s *segments) putBack(r store.Range) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i, _ := slices.BinarySearchFunc(s.todo, r, func(a, b store.Range) int { return cmp.Compare(a.Off, b.Off) })
	s.todo = slices.Insert(s.todo, i, r)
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
	widen    func()          // starts the additional streams of a long link
	wanted   context.Context // ends when all segments are taken
	drained  func()
	peer     *peer
	sample   sample
	enough   func() bool // ends the download early; it may be nil
	// admitting ends when a stream has enough. That leaves a gap, so a window makes no more room for the others.
	admitting     context.Context
	stopAdmitting context.CancelCauseFunc
}

// downloadFrom gets everything that is missing from one source. It returns nil when nothing is missing any
// more.
func (fl *flight) downloadFrom(src Source, req Request) error {
	return fl.routed(src, func(ctx context.Context) error { return fl.download(ctx, src, req, nil) })
}

// routed makes src the source of the flight, and calls get with a context that Reroute ends.
func (fl *flight) routed(src Source, get func(context.Context) error) error {
	ctx, reroute := context.WithCancelCause(fl.ctx)
	defer reroute(nil)
	fl.mu.Lock()
	fl.source = src
	fl.lastErr = nil
	fl.reroute = reroute
	fl.mu.Unlock()
	if len(fl.yield) > 0 {
		return &localError{errRerouted}
	}
	err := get(ctx)
	if err != nil && errors.Is(context.Cause(ctx), errRerouted) {
		return &localError{errRerouted}
	}
	return err
}

// download requests what is missing, until enough returns true.
//
// It starts with one stream; the others start when the source has proven that it can send the blob. A blob that
// overtakes others starts with all of them, or those would fill the link again during the first request.
func (fl *flight) download(ctx context.Context, src Source, req Request, enough func() bool) error {
	client, err := fl.f.cfg.Dial(ctx, src.Addr)
	if err != nil {
		return fmt.Errorf("dialling: %w", err)
	}
	fl.fromMember.Store(!src.Upstream)
	defer fl.fromMember.Store(false)
	peer := fl.f.peers.get(src.Addr)
	defer fl.f.peers.put(src.Addr)
	d := &download{
		fl:     fl,
		in:     fl.in,
		src:    src,
		req:    req,
		client: client,
		peer:   peer,
		enough: enough,
		segs:   newSegments(fl.parts.missing(fl.in), fl.segment()),
	}
	g, ctx := errgroup.WithContext(ctx)
	d.wanted, d.drained = context.WithCancel(ctx)
	defer d.drained()
	d.admitting, d.stopAdmitting = context.WithCancelCause(ctx)
	defer d.stopAdmitting(nil)
	streams := fl.f.cfg.Streams
	start := func(from, to int) func() {
		return sync.OnceFunc(func() {
			for n := from; n < to; n++ {
				g.Go(func() error { return d.stream(ctx, n) })
			}
		})
	}
	moreStreams := start(1, streams)
	d.widen = start(streams, streamsPerConnection*fl.f.longConnections())
	d.accepted = sync.OnceFunc(func() {
		fl.upstream.Store(src.Upstream)
		fl.start()
		moreStreams()
	})
	g.Go(func() error {
		if src.Upstream && fl.f.link.overtakes(fl.rank()) {
			moreStreams()
		}
		return d.stream(ctx, 0)
	})
	defer fl.upstream.Store(false)
	return g.Wait()
}

var (
	errRerouted = errors.New("the sources are chosen again")
	errRecalled = errors.New("the request is sent again")
	errEnough   = errors.New("no more is requested")
)

// wish returns what the scheduler must know of a request for some bytes at an offset.
func (d *download) wish(off, size int64) wish {
	return wish{
		rank:     d.fl.rank,
		off:      off,
		size:     size,
		left:     d.fl.left,
		divides:  true,
		budgeted: d.src.Upstream,
		paced:    d.src.Upstream,
	}
}

// A connection of a long link has several streams, so that it carries one answer while the next request travels.
const streamsPerConnection = 2

// longConnections returns the number of connections of a long link.
func (f *Fetcher) longConnections() int { return 2 * f.cfg.Streams }

// stream is the n-th of the download, and fetches one segment after another.
func (d *download) stream(ctx context.Context, n int) error {
	f := d.fl.f
	r := &request{client: d.client}
	connection := n % f.longConnections() // 0 is the common one
	spreads := connection > 0 && d.src.Upstream && d.fl.size >= SmallBlob && f.cfg.DialMore != nil
	for {
		if spreads && f.link.isLong() {
			d.widen()
			r.client = d.connect(connection)
			spreads = false
		}
		seg, ok := d.segs.next(d.nextSize(r))
		if !ok {
			d.drained()
			return nil
		}
		if w := d.fl.window; d.fl.passing {
			if err := w.Admit(d.admitting, seg.Off+seg.Len); context.Cause(d.admitting) == errEnough {
				return nil
			} else if err != nil {
				return &localError{err}
			}
		}
		if err := d.fetch(ctx, r, seg); err == errEnough {
			d.stopAdmitting(err)
			d.drained()
			return nil
		} else if err != nil {
			return err
		}
	}
}

// nextSize returns the most bytes that a stream takes as its next segment. It is a power of two.
//
// After a loss, one connection of a long link can be twenty times as slow as the others. The registry and the sites below
// would all wait for its segment. So a stream takes no more there than it has lately brought in two horizons. A request
// on an ordinary connection needs about one.
func (d *download) nextSize(last *request) int64 {
	link := &d.fl.f.link
	size := link.requestSize(d.wish(0, 0))
	if !d.src.Upstream || !link.isLong() || last.rate == 0 {
		return size
	}
	maxSize := int64(2 * link.horizon().Seconds() * last.rate)
	for size > max(maxSize, longRequest) {
		size /= 2
	}
	return size
}

// connect returns a client on the n-th additional connection, or else the common one. It requests the empty
// range at the end of the blob, so that no turn waits for the handshake.
func (d *download) connect(n int) transferv1.TransferServiceClient {
	client, err := d.fl.f.cfg.DialMore(d.wanted, d.src.Addr, n)
	if err != nil {
		return d.client
	}
	if _, err := d.askEmpty(d.wanted, client, 0); !errors.Is(err, io.EOF) {
		return d.client
	}
	return client
}

// askEmpty requests the empty range at the end of the blob, and returns the first answer.
func (d *download) askEmpty(
	ctx context.Context, client transferv1.TransferServiceClient, id uint64,
) (*transferv1.FetchResponse, error) {
	stream, err := client.Fetch(ctx, &transferv1.FetchRequest{
		Caller:  d.fl.f.cfg.Self,
		Purpose: d.req.Purpose(),
		Digest:  d.fl.digest,
		Size:    d.fl.size,
		Offset:  d.fl.size,
		Delta:   d.req.Delta.Message(),
		Id:      id,
	})
	if err != nil {
		return nil, err
	}
	return stream.Recv()
}

// segment returns segmentSize, or less if the window could not hold several segments of that size.
func (fl *flight) segment() int64 {
	n := segmentSize(fl.size)
	if fl.passing {
		n = min(n, max(fl.window.Room()/4/store.PieceSize, 1)*store.PieceSize)
	}
	return n
}

// request is the state of a stream. It describes the current request, or the last one.
type request struct {
	expected
	client     transferv1.TransferServiceClient
	turn       *turn
	id         uint64
	segmentEnd int64
	rate       float64 // bytes per second of the last request that has ended
}

// fetch gets one segment: with one request, or with several if its turns are shorter. After an error the
// complete blocks are kept.
func (d *download) fetch(ctx context.Context, r *request, seg store.Range) (err error) {
	r.expected = expected{pos: seg.Off}
	r.segmentEnd = seg.Off + seg.Len
	for r.pos < r.segmentEnd && err == nil {
		err = d.fetchInTurn(ctx, r)
		kept := d.fl.parts.kept(r.pos)
		d.lost(r.pos - kept)
		r.pos = kept
	}
	return err
}

// fetchInTurn waits for a turn, and requests as much of the segment as that allows.
func (d *download) fetchInTurn(ctx context.Context, r *request) (err error) {
	asking, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancel(nil)
	d.fl.updateRank()
	w := d.wish(r.pos, r.segmentEnd-r.pos)
	w.recall = func() { cancel(errRecalled) }
	if r.turn, err = d.fl.f.link.take(ctx, w); err != nil {
		return err
	}
	turn := r.turn
	defer turn.end()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if d.enough != nil && d.enough() {
		return errEnough
	}
	r.end, r.id = r.pos+r.turn.size, d.fl.f.requests.Add(1)
	// A client reads in order. If the link has become slower, one stream would bring its next bytes at a fraction of the rate.
	if turn.ranked.ClientWaits && !d.fl.passing && r.end < r.segmentEnd {
		d.segs.putBack(store.Range{Off: r.end, Len: r.segmentEnd - r.end})
		r.segmentEnd = r.end
	}
	// What is under way crosses the link even if nobody wants it now. So it is kept for the next flight.
	defer context.AfterFunc(ctx, func() {
		if w.paced && context.Cause(ctx) == ErrReleased {
			turn.abandon()
		} else {
			cancel(context.Cause(ctx))
		}
	})()
	defer context.AfterFunc(d.fl.f.ctx, func() { cancel(ErrClosed) })()
	asked := span{began: time.Now(), before: r.pos}
	err = d.ask(asking, r)
	r.rate = asked.rate(r.pos)
	switch cause := context.Cause(asking); {
	case err != nil && errors.As(errors.Join(err, cause), new(*localError)): // this stream or another one can't write
		go d.countRecalled(*r)
	case errors.Is(cause, errRecalled):
		go d.countRecalled(*r)
		return nil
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
	stream, err := r.client.Fetch(ctx, &transferv1.FetchRequest{
		Caller:        d.fl.f.cfg.Self,
		Purpose:       d.req.Purpose(),
		Digest:        d.fl.digest,
		Size:          d.fl.size,
		Offset:        r.pos,
		Length:        r.end - r.pos,
		ReadThrough:   d.src.ReadThrough,
		Suspect:       d.fl.f.bad.suspect(d.src, d.fl.claim()),
		ReportWaiting: d.src.ReadThrough,
		Priority:      r.turn.ranked.Priority,
		Left:          r.turn.ranked.Left,
		ClientWaits:   r.turn.ranked.ClientWaits,
		Delta:         d.req.Delta.Message(),
		Id:            r.id,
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
			r.turn.pause()
			continue
		}
		w.disarm()
		if r.pos == begin {
			r.turn.lookedUp(lookupOf(stream))
		}
		if err := d.take(r, m); err != nil {
			return err
		}
		w.arm()
	}
}

// take checks one message and writes its data.
func (d *download) take(r *request, m *piece) error {
	fl := d.fl
	n := m.size()
	d.received(m.GetOffset(), n)
	if err := r.check(m, n); err != nil {
		d.lost(int64(n))
		return err
	}
	r.turn.got(int64(n))
	if d.src.Upstream {
		fl.f.link.measure(&d.sample, int64(n), fl.left() <= int64(n))
	}
	d.accepted()
	before := fl.parts.kept(r.pos)
	err := m.each(func(p []byte) error {
		if err := fl.parts.add(d.in, r.pos, p); err != nil {
			// The piece is dropped. The callers count what this request has brought of it since the last whole block.
			begin := r.pos - r.pos%store.PieceSize
			end := min(begin+store.PieceSize, fl.size)
			d.lost(fl.parts.kept(r.pos) - begin + end - min(r.end, end))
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
	if d.src.Upstream {
		d.fl.uncounted.Add(int64(n))
		if d.req.Delta == (Delta{}) || d.fl.rebuilds.Load() {
			d.fl.countLink()
		}
	}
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
