package transfer

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// flight is the fetch of one blob into the spool. Everybody who needs the blob is a holder: it has a handle (a
// Flight) on the same flight. The flight has its own goroutine, which works in nested steps:
//
//   - run calls fetch once, and reports the result to the holders.
//   - fetch repeats attempts.
//   - An attempt gets space in the spool and a slot (the number of running flights is limited), and runs rounds.
//   - A round tries each source once.
//
// Usually a flight writes to an ingest, which stores the whole blob. If the spool can't hold the blob, the
// flight is a passage. It then writes to a window, which has only the bytes that have arrived and not yet been
// read.
type flight struct {
	fetcher   *Fetcher
	digest    string
	size      int64
	createdAt time.Time
	// committedBefore is true if this process has committed the blob before, so that it must have been evicted.
	committedBefore bool

	// isPassage is true if the flight writes to a window.
	isPassage bool
	// windowStart is the offset at which a passage starts. The bytes before passedBefore have already come
	// through an earlier window or relay, so the metrics count them as resent.
	windowStart, passedBefore int64

	ctx    context.Context
	cancel context.CancelCauseFunc
	// failureCtx ends when the flight fails, with the error as its cause. It does not end when the flight
	// succeeds.
	failureCtx context.Context
	fail       context.CancelCauseFunc

	started      chan struct{} // closed when content has begun to arrive
	markStarted  func()        // closes started; it may be called repeatedly
	done         chan struct{} // closed when the flight has succeeded or failed
	unregistered chan struct{} // closed when others may start a flight of the same blob
	yieldRequest chan struct{} // has a value while another flight asks for this flight's space: see yield.go

	arrivedBytes atomic.Int64 // the bytes of the blob that have arrived
	meter        meter
	upstream     atomic.Bool // content is arriving from outside the group
	fromMember   atomic.Bool // a member of the group is being asked, or has answered that it will have the blob later
	queued       atomic.Bool // the flight waits for a slot
	awaitsSource atomic.Bool // the flight waits until a source has the complete blob
	// assembler has the unfinished pieces. Only the flight's goroutine replaces it, while no stream runs.
	assembler *assembler

	rankMu      sync.Mutex // serializes updateRank
	currentRank atomic.Pointer[Rank]

	rebuilds       atomic.Bool  // the blob is a delta from which this site rebuilds another blob
	deltaStep      atomic.Int32 // a transferv1.DeltaStep
	uncountedBytes atomic.Int64 // the bytes from outside the group that countLink has not counted yet
	// deltaFailures counts the failed attempts to get a delta. At maxDeltaFailures, no more deltas are tried.
	// Only the flight's goroutine uses it.
	deltaFailures int

	// The following fields are guarded by Fetcher.mu.
	holders          int       // the number of handles that have not been released
	ending           bool      // the flight will fail, so a new caller starts another flight after it
	reqs             []Request // the distinct requests of the holders; it is never empty
	holdersByRequest map[Request]int
	// remotePriority has the highest priority with which another site has asked for the blob lately. It ranks
	// behind all other content of that priority. remotePriorityAt is the time of that request.
	remotePriority   Rank
	remotePriorityAt time.Time
	waitingRanks     []Rank // the ranks of the requests with which other sites wait now

	// mu guards the following fields.
	mu            sync.Mutex
	content       content          // the open ingest or window; it is nil after the end
	lastIngest    *store.Ingest    // the latest ingest, which stays set after it has ended
	window        *store.Window    // the window of a passage, while it may be read
	pin           *store.Reader    // prevents eviction while the flight has a holder
	bytesBySource map[Source]int64 // the bytes of the current content that each source has sent
	savedBytes    int64            // the bytes that a delta has saved
	source        Source           // the current source; it is zero between two rounds
	lastErr       error            // why the last round failed, or why a passage waits for space
	// cancelDownload ends the download from the current source. It is nil before the first download.
	cancelDownload context.CancelCauseFunc
}

// content is the place in the spool to which a flight writes: a *store.Ingest, which stores the whole blob, or
// a *store.Window.
type content interface {
	Missing() []store.Range
	WriteAt(p []byte, off int64) (int, error)
	Commit() error
	Abort(err error) error
	Close() error
}

// claim returns the blob's digest with the size that the request states for it, which may be wrong.
func (fl *flight) claim() claim { return claim{fl.digest, fl.size} }

// bytesLeft returns how many bytes have not arrived yet.
func (fl *flight) bytesLeft() int64 { return fl.size - fl.arrivedBytes.Load() }

// newFlight returns a flight that has not been launched. It takes over the unfinished pieces of an earlier
// flight of the blob. The caller holds Fetcher.mu.
func newFlight(f *Fetcher, req Request) *flight {
	fl := &flight{
		fetcher:          f,
		digest:           req.Digest,
		size:             req.Size,
		createdAt:        time.Now(),
		started:          make(chan struct{}),
		done:             make(chan struct{}),
		unregistered:     make(chan struct{}),
		reqs:             []Request{req},
		holdersByRequest: make(map[Request]int),
		bytesBySource:    make(map[Source]int64),
		committedBefore:  f.committed[req.Digest],
		yieldRequest:     make(chan struct{}, 1),
	}

	fl.assembler = f.unfinished[fl.claim()]
	if fl.assembler == nil {
		fl.assembler = newAssembler(req.Size)
	}
	delete(f.unfinished, fl.claim())

	fl.ctx, fl.cancel = context.WithCancelCause(f.ctx)
	fl.failureCtx, fl.fail = context.WithCancelCause(context.Background())
	fl.markStarted = sync.OnceFunc(func() { close(fl.started) })
	return fl
}

// isJoinable reports whether the flight accepts new holders. It does not once it is cancelled or going to fail. The
// caller holds Fetcher.mu.
func (fl *flight) isJoinable() bool { return fl.holders > 0 && !fl.ending }

// addHolder adds a holder with its request, and returns the holder's handle. req is zero for a holder that only
// joins through Fetcher.Lookup. The caller holds Fetcher.mu.
func (fl *flight) addHolder(req Request) *Flight {
	fl.holders++
	if req.rebuilds {
		fl.rebuilds.Store(true)
	}
	if req != (Request{}) {
		fl.holdersByRequest[req]++
		if !slices.Contains(fl.reqs, req) {
			fl.reqs = append(fl.reqs, req)
		}
	}
	return &Flight{flight: fl, req: req}
}

// release removes a holder with its request. After the last holder it cancels the flight.
func (fl *flight) release(req Request) {
	fetcher := fl.fetcher
	fetcher.mu.Lock()
	defer fetcher.mu.Unlock()

	fl.holders--
	fl.holdersByRequest[req]--
	if fl.holdersByRequest[req] <= 0 {
		delete(fl.holdersByRequest, req)
		// The last request stays, because fl.reqs must never be empty.
		if len(fl.reqs) > 1 {
			fl.reqs = slices.DeleteFunc(fl.reqs, func(r Request) bool { return r == req })
		}
	}

	if fl.holders > 0 {
		return
	}
	fl.cancel(ErrReleased)
	select {
	case <-fl.done:
		fl.unpin()
		fl.unregister()
	default: // run unpins and unregisters the flight when it ends
	}
}

// unregister removes the flight from its fetcher, which allows another flight of the same blob. The caller
// holds Fetcher.mu.
func (fl *flight) unregister() {
	if fl.fetcher.flights[fl.digest] == fl {
		delete(fl.fetcher.flights, fl.digest)
		close(fl.unregistered)
	}
}

// failure returns why the flight has failed, or nil if it has not.
func (fl *flight) failure() error {
	if fl.failureCtx.Err() == nil {
		return nil
	}
	return context.Cause(fl.failureCtx)
}

// untilFailure derives a context that also ends when the flight fails.
func (fl *flight) untilFailure(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(fl.failureCtx, func() { cancel(fl.failure()) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

func (fl *flight) progress() Progress {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	return Progress{
		Digest:    fl.digest,
		Size:      fl.size,
		Have:      fl.arrivedBytes.Load(),
		Source:    fl.source,
		Since:     fl.createdAt,
		Rate:      fl.meter.value(),
		Queued:    fl.queued.Load(),
		Err:       fl.lastErr,
		DeltaStep: transferv1.DeltaStep(fl.deltaStep.Load()),
	}
}

// run is the goroutine of the flight.
func (fl *flight) run() {
	err := fl.fetch()
	// Close the content before the flight is unregistered, so that the next flight can write the blob.
	fl.closeContent(err)
	fl.recordResult(err)
	fl.finish(err)
}

// closeContent closes the ingest or window, if it is still open. fetchErr is the result of fetch.
func (fl *flight) closeContent(fetchErr error) {
	fl.mu.Lock()
	openContent := fl.content
	fl.content = nil
	fl.mu.Unlock()

	if fl.isPassage {
		fl.finishPassage(fetchErr)
	}
	if fetchErr != nil {
		// Closing an empty ingest removes it only if it has no reader, and the pin is a reader.
		fl.unpin()
	}
	if openContent != nil {
		if err := openContent.Close(); err != nil {
			fl.fetcher.log.Warn("saving a fetch's progress", "digest", fl.digest, "error", err)
		}
	}
}

// recordResult records the end of the flight in its progress, the metrics and the log.
func (fl *flight) recordResult(fetchErr error) {
	var result string
	switch {
	case fetchErr == nil:
		result = "done"
		fl.arrivedBytes.Store(fl.size)
		fl.fetcher.metrics.duration.Observe(time.Since(fl.createdAt).Seconds())
		fl.fetcher.noteCommitted(fl.digest)
	case countsAsCancelled(fetchErr):
		result = "cancelled"
	default:
		result = "failed"
		fl.fetcher.log.Info("fetch failed", "digest", fl.digest, "error", fetchErr)
	}
	fl.fetcher.metrics.flights.WithLabelValues(result).Inc()
	fl.fetcher.metrics.active.Dec()
	fl.countLink()
}

// countsAsCancelled reports whether a flight has ended although nothing went wrong: it was stopped, its blob
// does not fit into the spool, or a source will have the blob later.
func countsAsCancelled(err error) bool {
	return errors.Is(err, ErrReleased) || errors.Is(err, ErrClosed) || SpoolTooSmall(err) || errors.Is(err, ErrLater)
}

// finish reports the result to the holders, and releases what they do not need any more.
func (fl *flight) finish(fetchErr error) {
	fetcher := fl.fetcher
	fetcher.mu.Lock()
	defer fetcher.mu.Unlock()

	if fetchErr != nil {
		fl.fail(fetchErr)
		fl.keepUnfinishedPieces()
	}
	if fl.holders == 0 {
		fl.unpin()
	}

	// A successful passage stays registered while it has a holder. Otherwise another flight would fetch the
	// blob again while the registry is still reading the window.
	isStillRead := fl.isPassage && fetchErr == nil && fl.holders > 0
	if !isStillRead {
		fl.unregister()
	}
	fl.cancel(nil)
	close(fl.done)
}

// keepUnfinishedPieces leaves the unfinished pieces to the next flight of the blob. The caller holds Fetcher.mu.
func (fl *flight) keepUnfinishedPieces() {
	if fl.assembler.isEmpty() {
		return
	}
	fetcher := fl.fetcher
	makeRoom(fetcher.unfinished, fetcher.cfg.Blobs+fetcher.cfg.SmallBlobs)
	fetcher.unfinished[fl.claim()] = fl.assembler
}

// fetch repeats attempts until the blob is committed or the flight fails. An attempt that has received nothing
// ends early if a source will have the blob later (errNothingYet), or if a flight of a higher priority needs
// its space (errYielded). Until the next attempt, the flight then holds neither a slot nor space in the spool.
func (fl *flight) fetch() error {
	for {
		attemptErr := fl.attempt()
		switch {
		case errors.Is(attemptErr, errNothingYet):
			fl.closeEmpty()
			if err := fl.waitToAskAgain(); err != nil {
				return err
			}
		case errors.Is(attemptErr, errYielded):
			fl.closeEmpty()
			if err := fl.pause(yieldPause); err != nil {
				return err
			}
		default:
			return attemptErr
		}
	}
}

// errNothingYet ends an attempt in which nothing has arrived, because a source will have the blob later.
var errNothingYet = errors.New("nothing has come yet")

// waitToAskAgain waits before the flight again asks sources that returned ErrLater.
func (fl *flight) waitToAskAgain() error {
	fl.awaitsSource.Store(true)
	defer fl.awaitsSource.Store(false)
	return fl.pause(laterPause)
}

// attempt gets space in the spool and a slot, and then runs the rounds.
func (fl *flight) attempt() error {
	if fl.isPassage {
		return fl.attemptWithWindow()
	}
	return fl.attemptWithIngest()
}

// attemptWithWindow is the attempt of a passage, which gets its window before the slot.
func (fl *flight) attemptWithWindow() error {
	if err := fl.openWindow(); err != nil {
		return err
	}

	releaseSlot, err := fl.acquireSlotIfNeeded()
	if err != nil {
		return err
	}
	defer releaseSlot()
	return fl.runRounds()
}

// attemptWithIngest is the attempt of a usual flight, which opens its ingest only when it has a slot. It ends
// at once, without an error, if it finds the whole blob in the spool.
func (fl *flight) attemptWithIngest() error {
	if whole, err := fl.pinIfCommitted(); whole || err != nil {
		return err
	}

	releaseSlot, err := fl.acquireSlotIfNeeded()
	if err != nil {
		return err
	}
	defer releaseSlot()

	// Opening the ingest drops any partial content of this digest that has another size. So first check
	// whether that content must be kept.
	if err := fl.protectOtherProgress(); err != nil {
		return err
	}
	if whole, err := fl.openIngest(); whole || err != nil {
		return err
	}
	return fl.runRounds()
}

// acquireSlotIfNeeded waits for a slot, unless the blob is a delta. The flight of the blob that is rebuilt from
// a delta already has a slot, at this site or further down.
func (fl *flight) acquireSlotIfNeeded() (release func(), err error) {
	isDelta := fl.oldestRequest().Delta != (Delta{})
	if isDelta {
		return func() {}, nil
	}
	return fl.fetcher.slots.acquire(fl)
}

// pause waits for the time d. It returns an error if the flight is cancelled first.
func (fl *flight) pause(d time.Duration) error {
	if wait.For(fl.ctx, d) != nil {
		return context.Cause(fl.ctx)
	}
	return nil
}
