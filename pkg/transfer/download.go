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

// A flight (the fetch of one blob) downloads from one source at a time. A download cuts the missing ranges
// into segments, and runs several streams. Each stream is a goroutine that takes one segment after another.
// For each request, a stream first waits for a turn: the permission of the link's scheduler, which also limits
// the size of the request.
//
// Three special cases appear below:
//
//   - A long link has such a high round trip that one connection can't fill it. A large blob then uses more streams, on
//     additional connections.
//   - A passage is a flight whose blob does not fit into the spool. It writes to a window, a small part of the spool
//     that gets new room as the upload to the registry reads it.
//   - The scheduler recalls (cancels) a request that waits at its source with an outdated rank or budget. The stream
//     then sends the request again.

// segmentSize returns the largest range that one stream requests at a time, for a blob of the given size. It
// depends only on that size, so that all sites cut a blob at the same offsets, and the streams of a site keep
// in step with the streams of its source.
func segmentSize(size int64) int64 {
	if size <= 64<<20 {
		return 4 << 20
	}
	return 8 << 20
}

// segments is the list of missing ranges, from which the streams of a download take their work in order.
type segments struct {
	mu      sync.Mutex
	pending []store.Range
}

// newSegments cuts the missing ranges at the multiples of segmentBytes.
func newSegments(missing []store.Range, segmentBytes int64) *segments {
	s := new(segments)
	for _, r := range missing {
		for r.Len > 0 {
			n := min(r.Len, segmentBytes-r.Off%segmentBytes)
			s.pending = append(s.pending, store.Range{Off: r.Off, Len: n})
			r.Off += n
			r.Len -= n
		}
	}
	return s
}

// next removes and returns the first missing range, up to the next offset that is a multiple of maxBytes.
// maxBytes must be a multiple of blockSize. next returns false if no range is left.
func (s *segments) next(maxBytes int64) (store.Range, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.pending) == 0 {
		return store.Range{}, false
	}

	r := s.pending[0]
	toBoundary := maxBytes - r.Off%maxBytes
	if r.Len > toBoundary {
		s.pending[0] = store.Range{Off: r.Off + toBoundary, Len: r.Len - toBoundary}
		r.Len = toBoundary
		return r, true
	}

	s.pending = s.pending[1:]
	return r, true
}

// putBack puts a range back into the list, for a stream that has taken it but will not request it.
func (s *segments) putBack(r store.Range) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i, _ := slices.BinarySearchFunc(s.pending, r, func(a, b store.Range) int { return cmp.Compare(a.Off, b.Off) })
	s.pending = slices.Insert(s.pending, i, r)
}

// download is a flight's attempt to get the missing ranges from one source, over several streams.
type download struct {
	flight  *flight
	content content // where the received pieces are written
	src     Source
	req     Request
	client  transferv1.TransferServiceClient // uses the common connection to the source
	// peer records when the source last sent content, to detect a stall.
	peer     *peer
	segments *segments
	sample   sample // measures the capacity of the link

	// onContent is called for each valid message. The first call marks the flight as started, and starts more streams.
	onContent func()
	// startLongStreams starts the additional streams of a long link. Only the first call has an effect.
	startLongStreams func()
	// hasEnough ends the download early when it returns true. It may be nil.
	hasEnough func() bool

	// segmentsCtx ends when no more segments will be taken, so that no stream opens a connection in vain.
	// markDrained ends it.
	segmentsCtx context.Context
	markDrained func()
	// admitCtx is for streams that wait for room in the window of a passage. stopAdmitting ends it when hasEnough has
	// stopped a stream. That stream leaves a gap, so the window would never make room for the other streams.
	admitCtx      context.Context
	stopAdmitting context.CancelCauseFunc
}

// downloadFrom gets all missing ranges from one source. It returns nil when the blob is complete.
func (fl *flight) downloadFrom(src Source, req Request) error {
	return fl.withSource(src, func(ctx context.Context) error {
		return fl.download(ctx, src, req, nil /* hasEnough */)
	})
}

// withSource makes src the current source of the flight, and calls get. Fetcher.Reroute cancels the context of
// get, and so does another flight that asks this one to yield its space in the spool. withSource then returns
// errRerouted in a *localError, so that it does not count as a failure of the source.
func (fl *flight) withSource(src Source, get func(context.Context) error) error {
	ctx, reroute := context.WithCancelCause(fl.ctx)
	defer reroute(nil)

	fl.mu.Lock()
	fl.source = src
	fl.lastErr = nil
	fl.cancelDownload = reroute
	fl.mu.Unlock()

	// A request to yield may have come before cancelDownload was set.
	isAskedToYield := len(fl.yieldRequest) > 0
	if isAskedToYield {
		return &localError{errRerouted}
	}

	err := get(ctx)
	if err != nil && errors.Is(context.Cause(ctx), errRerouted) {
		return &localError{errRerouted}
	}
	return err
}

// download requests the missing ranges from src, until the blob is complete or hasEnough returns true.
// hasEnough may be nil.
func (fl *flight) download(ctx context.Context, src Source, req Request, hasEnough func() bool) error {
	client, err := fl.fetcher.cfg.Dial(ctx, src.Addr)
	if err != nil {
		return fmt.Errorf("dialling: %w", err)
	}

	// While this flight gets the blob from another member of the group, no member may wait for this flight.
	// Otherwise the members could wait for each other in a circle.
	fl.fromMember.Store(!src.Upstream)
	defer fl.fromMember.Store(false)
	peer := fl.fetcher.peers.acquire(src.Addr)
	defer fl.fetcher.peers.release(src.Addr)
	d := &download{
		flight:    fl,
		content:   fl.content,
		src:       src,
		req:       req,
		client:    client,
		peer:      peer,
		hasEnough: hasEnough,
		segments:  newSegments(fl.assembler.missing(fl.content), fl.segmentSize()),
	}
	return d.runStreams(ctx)
}

// runStreams runs the streams of the download, and waits until all have ended. They start in three stages:
//
//  1. Stream 0 starts at once.
//  2. The other usual streams start when the source has sent content.
//  3. The additional streams of a long link start when a stream finds that the link is long.
func (d *download) runStreams(ctx context.Context) error {
	fl := d.flight
	group, ctx := errgroup.WithContext(ctx)
	d.segmentsCtx, d.markDrained = context.WithCancel(ctx)
	defer d.markDrained()
	d.admitCtx, d.stopAdmitting = context.WithCancelCause(ctx)
	defer d.stopAdmitting(nil)

	usualStreams := fl.fetcher.cfg.Streams
	allStreams := streamsPerConnection * fl.fetcher.longConnections()
	startUsualStreams := sync.OnceFunc(func() { d.startStreams(ctx, group, 1, usualStreams) })
	d.startLongStreams = sync.OnceFunc(func() { d.startStreams(ctx, group, usualStreams, allStreams) })
	d.onContent = sync.OnceFunc(func() {
		fl.upstream.Store(d.src.Upstream)
		fl.markStarted()
		startUsualStreams()
	})

	group.Go(func() error {
		// A blob that overtakes other waiting blobs on the link does not wait for content before stage 2.
		// Otherwise those blobs would fill the link again while its first request is under way.
		if d.src.Upstream && fl.fetcher.link.overtakes(fl.rank()) {
			startUsualStreams()
		}
		return d.stream(ctx, 0)
	})
	defer fl.upstream.Store(false)
	return group.Wait()
}

// startStreams starts the streams with the numbers [first,end).
func (d *download) startStreams(ctx context.Context, group *errgroup.Group, first, end int) {
	for n := first; n < end; n++ {
		group.Go(func() error { return d.stream(ctx, n) })
	}
}

var (
	// errRerouted ends a download so that the flight chooses its sources again.
	errRerouted = errors.New("the sources are chosen again")
	// errRecalled ends a request that the scheduler has recalled, because its rank or the budget has changed.
	errRecalled = errors.New("the request is sent again")
	// errEnough ends a stream when download.hasEnough returns true.
	errEnough = errors.New("no more is requested")
)

// turnRequest describes a request for size bytes at the offset off to the scheduler. The budget and the pacer
// apply only to a source outside the group.
func (d *download) turnRequest(off, size int64) turnRequest {
	return turnRequest{
		rank:         d.flight.rank,
		off:          off,
		size:         size,
		missingBytes: d.flight.bytesLeft,
		divisible:    true,
		budgeted:     d.src.Upstream,
		paced:        d.src.Upstream,
	}
}

// streamsPerConnection is the number of streams on each connection of a long link (see pacer.isLong). With
// two, the connection carries one answer while the next request travels.
const streamsPerConnection = 2

// longConnections returns the number of connections of a long link.
func (f *Fetcher) longConnections() int { return 2 * f.cfg.Streams }

// stream runs stream number n of the download. It fetches one segment after another, until none is left.
func (d *download) stream(ctx context.Context, n int) error {
	fetcher := d.flight.fetcher
	state := &streamState{client: d.client}

	// On a long link, the streams of a large blob spread over several connections. Connection 0 is the common
	// connection, which every stream uses at first.
	connection := n % fetcher.longConnections()
	mayConnect := connection > 0 && d.mayUseMoreConnections()

	for {
		if mayConnect && fetcher.link.isLong() {
			d.startLongStreams()
			state.client = d.connect(connection)
			mayConnect = false
		}

		seg, ok := d.segments.next(d.nextSize(state))
		if !ok {
			d.markDrained()
			return nil
		}

		// A passage writes to a window of the spool, which must first have room for the segment.
		if d.flight.isPassage {
			err := d.flight.window.Admit(d.admitCtx, seg.Off+seg.Len)
			if context.Cause(d.admitCtx) == errEnough {
				return nil // another stream has ended the download below
			}
			if err != nil {
				return &localError{err}
			}
		}

		err := d.fetch(ctx, state, seg)
		if err == errEnough {
			d.stopAdmitting(err)
			d.markDrained()
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// mayUseMoreConnections reports whether the download uses additional connections if its link is long. Only a
// large blob from outside the group does.
func (d *download) mayUseMoreConnections() bool {
	return d.src.Upstream && d.flight.size >= SmallBlob && d.flight.fetcher.cfg.DialMore != nil
}

// nextSize returns the maximum size of a stream's next segment. It is a power of two.
//
// After a packet loss, one connection of a long link can be twenty times as slow as the others. The registry
// and the sites below would all wait for the segment on that connection. So on a long link, a stream takes no
// more than it can receive in two horizons at the rate of its last request. A horizon is about the time that a
// request takes on an ordinary connection.
func (d *download) nextSize(last *streamState) int64 {
	link := &d.flight.fetcher.link
	// The offset and the size do not matter here: requestSize returns the largest size that a turn would get.
	size := link.requestSize(d.turnRequest(0 /* off */, 0 /* size */))
	isOnLongLink := d.src.Upstream && link.isLong()
	hasRate := last.rate != 0
	if !isOnLongLink || !hasRate {
		return size
	}

	maxSize := int64(2 * link.horizon().Seconds() * last.rate)
	for size > max(maxSize, minLongRequest) {
		size /= 2
	}
	return size
}

// connect returns a client on the n-th additional connection, or the common client if that connection fails.
// It first requests an empty range, so that no scheduled request has to wait for the handshake.
func (d *download) connect(n int) transferv1.TransferServiceClient {
	client, err := d.flight.fetcher.cfg.DialMore(d.segmentsCtx, d.src.Addr, n)
	if err != nil {
		return d.client
	}
	// The request asks about no earlier request, so io.EOF is the successful answer.
	const noRequestID = 0
	if _, err := d.requestEmptyRange(d.segmentsCtx, client, noRequestID); !errors.Is(err, io.EOF) {
		return d.client
	}
	return client
}

// requestEmptyRange requests the empty range at the end of the blob, and returns the first answer. If id is
// the ID of a recent request, the answer reports how far the source has sent that request: see recalled.go.
// Otherwise the source sends nothing, and the error is io.EOF.
func (d *download) requestEmptyRange(
	ctx context.Context, client transferv1.TransferServiceClient, id uint64,
) (*transferv1.FetchResponse, error) {
	stream, err := client.Fetch(ctx, &transferv1.FetchRequest{
		Caller:  d.flight.fetcher.cfg.Self,
		Purpose: d.req.Purpose(),
		Digest:  d.flight.digest,
		Size:    d.flight.size,
		Offset:  d.flight.size,
		Delta:   d.req.Delta.Message(),
		Id:      id,
	})
	if err != nil {
		return nil, err
	}
	return stream.Recv()
}

// segmentSize returns the size of the flight's segments. A passage gets smaller segments if its window could
// not hold four of the usual size.
func (fl *flight) segmentSize() int64 {
	n := segmentSize(fl.size)
	if fl.isPassage {
		piecesPerSegment := max(fl.window.Room()/4/store.PieceSize, 1)
		n = min(n, piecesPerSegment*store.PieceSize)
	}
	return n
}

// streamState is the state of one stream. It describes the stream's current request, or else its last request.
type streamState struct {
	expectedRange
	client transferv1.TransferServiceClient
	turn   *turn
	// id identifies the request, so that the source can be asked later how much of it was sent.
	id         uint64
	segmentEnd int64   // the end of the segment, which may be after the end of the request
	rate       float64 // bytes per second of the last request that has ended
}

// fetch gets one segment. It needs several requests if the scheduler grants less than the whole segment at a
// time. After an error, the complete blocks are kept.
func (d *download) fetch(ctx context.Context, state *streamState, seg store.Range) error {
	state.expectedRange = expectedRange{pos: seg.Off}
	state.segmentEnd = seg.Off + seg.Len
	for state.pos < state.segmentEnd {
		err := d.fetchInTurn(ctx, state)

		// The bytes of an incomplete last block are dropped, so the next request starts at that block.
		keptEnd := d.flight.assembler.keptUpTo(state.pos)
		d.countLost(state.pos - keptEnd)
		state.pos = keptEnd
		if err != nil {
			return err
		}
	}
	return nil
}

// fetchInTurn waits for a turn of the scheduler, and requests as much of the segment as the turn allows. It
// returns nil if the request was recalled, so that the caller sends it again.
func (d *download) fetchInTurn(ctx context.Context, state *streamState) (err error) {
	// The request has its own context, because it may outlive ctx: see stopRequest.
	requestCtx, cancelRequest := context.WithCancelCause(context.WithoutCancel(ctx))
	defer cancelRequest(nil)

	d.flight.updateRank()
	turnReq := d.turnRequest(state.pos, state.segmentEnd-state.pos)
	turnReq.recall = func() { cancelRequest(errRecalled) }
	state.turn, err = d.flight.fetcher.link.acquire(ctx, turnReq)
	if err != nil {
		return err
	}
	turn := state.turn
	defer turn.end()

	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if d.hasEnough != nil && d.hasEnough() {
		return errEnough
	}

	state.end = state.pos + turn.size
	state.id = d.flight.fetcher.lastRequestID.Add(1)
	d.shareRestIfClientWaits(state)

	stopWatchingCtx := context.AfterFunc(ctx, func() { d.stopRequest(turn, cancelRequest, context.Cause(ctx)) })
	defer stopWatchingCtx()
	stopWatchingFetcher := context.AfterFunc(d.flight.fetcher.ctx, func() { cancelRequest(ErrClosed) })
	defer stopWatchingFetcher()

	requestSpan := span{began: time.Now(), bytesBefore: state.pos}
	err = d.sendRequest(requestCtx, state)
	state.rate = requestSpan.rate(state.pos)
	return d.finishRequest(state, err, context.Cause(requestCtx))
}

// shareRestIfClientWaits gives the part of the segment after the current request to the other streams, if a
// client waits for the blob. That client reads the blob in order. If the link has become slower, this one stream
// would bring the client's next bytes at a fraction of the link's rate.
func (d *download) shareRestIfClientWaits(state *streamState) {
	if !state.turn.lastRank.ClientWaits || d.flight.isPassage {
		return
	}
	if state.end < state.segmentEnd {
		d.segments.putBack(store.Range{Off: state.end, Len: state.segmentEnd - state.end})
		state.segmentEnd = state.end
	}
}

// stopRequest is called when the download is cancelled with cause while a request is under way.
func (d *download) stopRequest(t *turn, cancelRequest context.CancelCauseFunc, cause error) {
	if d.src.Upstream && cause == ErrReleased {
		// Nobody needs the blob any more, but the bytes under way cross the link anyway. So the request goes on
		// until they have arrived, and they are kept for the next flight.
		t.abandon()
		return
	}
	cancelRequest(cause)
}

// finishRequest counts the bytes that an interrupted request has lost, and returns the result of fetchInTurn.
// err is the error of the request, and cancelCause is why the request was cancelled. Both may be nil.
func (d *download) finishRequest(state *streamState, err, cancelCause error) error {
	// If this stream (err) or another stream (cancelCause) can't write to the spool, the bytes under way are
	// lost like those of a recalled request.
	if err != nil && (isLocalError(err) || isLocalError(cancelCause)) {
		go d.countRecalled(*state)
		return err
	}
	if errors.Is(cancelCause, errRecalled) {
		go d.countRecalled(*state)
		return nil // a recall is no failure
	}
	return err
}

// isLocalError reports whether err is this site's own error, and not a failure of the source.
func isLocalError(err error) bool {
	var local *localError
	return errors.As(err, &local)
}

// requestMessage returns the message for the stream's current request.
func (d *download) requestMessage(state *streamState) *transferv1.FetchRequest {
	return &transferv1.FetchRequest{
		Caller:        d.flight.fetcher.cfg.Self,
		Purpose:       d.req.Purpose(),
		Digest:        d.flight.digest,
		Size:          d.flight.size,
		Offset:        state.pos,
		Length:        state.end - state.pos,
		ReadThrough:   d.src.ReadThrough,
		Suspect:       d.flight.fetcher.penalties.isSuspect(d.src, d.flight.claim()),
		ReportWaiting: d.src.ReadThrough,
		Priority:      state.turn.lastRank.Priority,
		Left:          state.turn.lastRank.Left,
		ClientWaits:   state.turn.lastRank.ClientWaits,
		Delta:         d.req.Delta.Message(),
		Id:            state.id,
	}
}

// sendRequest requests the range that state describes, and writes the answers. It fails if the source stalls.
func (d *download) sendRequest(ctx context.Context, state *streamState) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := newStallWatch(d.peer, d.flight.fetcher.cfg.Stall, cancel)
	defer watchdog.disarm()
	watchdog.arm()

	stream, err := state.client.Fetch(ctx, d.requestMessage(state))
	if err != nil {
		return wireError(ctx, err)
	}
	watchdog.watchConnectionOf(stream.Context())

	msg := &receivedMessage{FetchResponse: new(transferv1.FetchResponse)}
	defer msg.free()
	begin := state.pos
	for {
		err := stream.RecvMsg(msg)
		switch {
		case errors.Is(err, io.EOF) && state.pos == state.end:
			return nil
		case errors.Is(err, io.EOF):
			return fmt.Errorf("%w: at byte %d of %d", ErrTruncated, state.pos, state.end)
		case err != nil:
			return wireError(ctx, err)
		}

		// A message with Waiting has no data. The source reports that it is itself waiting, for the content or
		// for a limit.
		if msg.GetWaiting() && d.src.ReadThrough {
			watchdog.noteSourceWaits()
			state.turn.noteSourceWaits()
			continue
		}

		// The time that this site needs to handle the message does not count as a stall of the source.
		watchdog.disarm()
		if isFirstData := state.pos == begin; isFirstData {
			// The source reports how long it has waited for its own registry.
			state.turn.recordLookup(lookupOf(stream))
		}
		if err := d.handleMessage(state, msg); err != nil {
			return err
		}
		watchdog.arm()
	}
}

// handleMessage checks one message and writes its data.
func (d *download) handleMessage(state *streamState, msg *receivedMessage) error {
	fl := d.flight
	n := msg.size()
	d.countReceived(msg.GetOffset(), n)
	if err := state.check(msg, n); err != nil {
		d.countLost(int64(n))
		return err
	}

	state.turn.recordBytes(int64(n))
	if d.src.Upstream {
		completesBlob := fl.bytesLeft() <= int64(n)
		fl.fetcher.link.measure(&d.sample, int64(n), completesBlob)
	}
	d.onContent()
	return d.writeMessage(state, msg)
}

// writeMessage passes the data of a message to the assembler, and advances state.pos. It counts the complete
// blocks as arrived, even after an error.
func (d *download) writeMessage(state *streamState, msg *receivedMessage) error {
	fl := d.flight
	before := fl.assembler.keptUpTo(state.pos)
	err := msg.each(func(p []byte) error {
		if err := fl.assembler.add(d.content, state.pos, p); err != nil {
			d.countLost(d.lostOutsideRequest(state))
			return &localError{fmt.Errorf("writing %s at byte %d: %w", fl.digest, state.pos, err)}
		}
		state.pos += int64(len(p))
		return nil
	})
	msg.free()

	if kept := fl.assembler.keptUpTo(state.pos) - before; kept > 0 {
		fl.arrivedBytes.Add(kept)
		fl.mu.Lock()
		fl.bytesBySource[d.src] += kept
		fl.mu.Unlock()
	}
	return err
}

// lostOutsideRequest returns how many bytes outside the current request are lost if the piece at state.pos is
// dropped: the part before the current block, and the part after the end of the request. fetch and
// countRecalled count the rest of the piece.
func (d *download) lostOutsideRequest(state *streamState) int64 {
	pieceStart := startOfPiece(state.pos)
	pieceEnd := min(pieceStart+store.PieceSize, d.flight.size)

	lost := d.flight.assembler.keptUpTo(state.pos) - pieceStart
	if state.end < pieceEnd {
		lost += pieceEnd - state.end
	}
	return lost
}

// countReceived records n bytes at the offset off in the metrics and meters.
func (d *download) countReceived(off int64, n int) {
	d.flight.fetcher.countReceived(d.src, d.peer, n)

	// The bytes count as resent if this site has had them before: in a blob that was evicted since, or in an
	// earlier passage.
	switch {
	case d.flight.committedBefore:
		d.flight.fetcher.metrics.resent.WithLabelValues(resentEvicted).Add(float64(n))
	case off < d.flight.passedBefore:
		d.flight.fetcher.metrics.resent.WithLabelValues(resentPassed).Add(float64(n))
	}

	d.flight.meter.add(n)
	if d.src.Upstream {
		d.flight.uncountedBytes.Add(int64(n))
		// The bytes of a delta stay uncounted while it is unknown whether this site only forwards it.
		isDelta := d.req.Delta != (Delta{})
		if !isDelta || d.flight.rebuilds.Load() {
			d.flight.countLink()
		}
	}
}

// countReceived records n bytes that were received from a source.
func (f *Fetcher) countReceived(src Source, peer *peer, n int) {
	peer.lastReceived.Store(time.Now().UnixNano())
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

// countLost counts received bytes that have to be sent again.
func (d *download) countLost(n int64) {
	if n > 0 {
		d.flight.fetcher.metrics.resent.WithLabelValues(resentBreak).Add(float64(n))
	}
}
