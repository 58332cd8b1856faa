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

// flight is the shared state of the handles on one fetch.
type flight struct {
	f      *Fetcher
	digest string
	size   int64
	since  time.Time
	ctx    context.Context
	cancel context.CancelCauseFunc
	// failed ends when the flight fails, with the error as its cause. It does not end when the flight
	// succeeds.
	failed     context.Context
	fail       context.CancelCauseFunc
	started    chan struct{} // closed when content has begun to arrive
	start      func()
	done       chan struct{}
	yield      chan struct{} // has a value while another flight asks for its space
	have       atomic.Int64
	upstream   atomic.Bool // content comes from outside the group
	fromMember atomic.Bool // a member of the group is being asked, or has answered that it will have the blob later
	queued     atomic.Bool
	seen       bool // this process has committed the blob before
	meter      meter
	parts      *assembler // only the flight's goroutine replaces it, while no stream runs
	ranking    sync.Mutex // of updateRank
	ranked     atomic.Pointer[Rank]
	later      atomic.Bool  // waits until a source has the complete blob
	rebuilds   atomic.Bool  // it is a delta from which this site rebuilds a blob
	deltaStep  atomic.Int32 // a transferv1.DeltaStep
	uncounted  atomic.Int64 // bytes from outside the group: see countLink
	// deltaFailures counts towards deltaTries. Only the flight's goroutine uses it.
	deltaFailures int
	// A passing flight streams the blob through a window, starting at byte from. The bytes before passed have
	// come through a window before.
	passing      bool
	from, passed int64
	forgotten    chan struct{} // closed when others may start a flight of the same blob

	// The following fields are guarded by Fetcher.mu.
	refs    int
	ending  bool      // the flight will fail; a new caller starts another one after it
	reqs    []Request // distinct requests of the holders; never empty
	counts  map[Request]int
	asked   Rank // the highest priority with which another site has waited lately; Left is LastInClass
	askedAt time.Time
	awaited []Rank // of the requests with which other sites wait now

	mu      sync.Mutex
	in      content       // nil after the end
	latest  *store.Ingest // also after its end
	window  *store.Window // of a passing flight, while it may be read
	pin     *store.Reader // prevents eviction while the flight has a holder
	gave    map[Source]int64
	saved   int64
	source  Source
	lastErr error
	reroute context.CancelCauseFunc // ends the download; nil: there is none
}

// content is what a flight writes to: a *store.Ingest or a *store.Window.
type content interface {
	Missing() []store.Range
	WriteAt(p []byte, off int64) (int, error)
	Commit() error
	Abort(err error) error
	Close() error
}

func (fl *flight) claim() claim { return claim{fl.digest, fl.size} }

// left returns how many bytes have not arrived yet.
func (fl *flight) left() int64 { return fl.size - fl.have.Load() }

// newFlight continues the unfinished pieces of an earlier flight. The caller holds Fetcher.mu.
func newFlight(f *Fetcher, req Request) *flight {
	fl := &flight{
		f:         f,
		digest:    req.Digest,
		size:      req.Size,
		since:     time.Now(),
		started:   make(chan struct{}),
		done:      make(chan struct{}),
		forgotten: make(chan struct{}),
		reqs:      []Request{req},
		counts:    make(map[Request]int),
		gave:      make(map[Source]int64),
		seen:      f.had[req.Digest],
		yield:     make(chan struct{}, 1),
	}
	fl.parts = f.unfinished[fl.claim()]
	if fl.parts == nil {
		fl.parts = newAssembler(req.Size)
	}
	delete(f.unfinished, fl.claim())
	fl.ctx, fl.cancel = context.WithCancelCause(f.ctx)
	fl.failed, fl.fail = context.WithCancelCause(context.Background())
	fl.start = sync.OnceFunc(func() { close(fl.started) })
	return fl
}

// handle adds a holder. The caller holds Fetcher.mu.
func (fl *flight) handle(req Request) *Flight {
	fl.refs++
	if req.rebuilds {
		fl.rebuilds.Store(true)
	}
	if req != (Request{}) {
		fl.counts[req]++
		if !slices.Contains(fl.reqs, req) {
			fl.reqs = append(fl.reqs, req)
		}
	}
	return &Flight{fl: fl, req: req}
}

func (fl *flight) release(req Request) {
	f := fl.f
	f.mu.Lock()
	defer f.mu.Unlock()
	fl.refs--
	fl.counts[req]--
	if fl.counts[req] <= 0 {
		delete(fl.counts, req)
		if len(fl.reqs) > 1 {
			fl.reqs = slices.DeleteFunc(fl.reqs, func(r Request) bool { return r == req })
		}
	}
	if fl.refs > 0 {
		return
	}
	fl.cancel(ErrReleased)
	select {
	case <-fl.done:
		fl.unpin()
		fl.forget()
	default: // the flight does both when it ends
	}
}

// forget allows another flight of the same blob. The caller holds Fetcher.mu.
func (fl *flight) forget() {
	if fl.f.flights[fl.digest] == fl {
		delete(fl.f.flights, fl.digest)
		close(fl.forgotten)
	}
}

// failure returns why the flight has failed, or nil if it has not.
func (fl *flight) failure() error {
	if fl.failed.Err() == nil {
		return nil
	}
	return context.Cause(fl.failed)
}

// alive derives a context that also ends when the flight fails.
func (fl *flight) alive(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(fl.failed, func() { cancel(fl.failure()) })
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
		Have:      fl.have.Load(),
		Source:    fl.source,
		Since:     fl.since,
		Rate:      fl.meter.value(),
		Queued:    fl.queued.Load(),
		Err:       fl.lastErr,
		DeltaStep: transferv1.DeltaStep(fl.deltaStep.Load()),
	}
}

// run is the goroutine of the flight.
func (fl *flight) run() {
	err := fl.fetch()
	fl.mu.Lock()
	in := fl.in
	fl.in = nil
	fl.mu.Unlock()
	if fl.passing {
		fl.endWindow(err)
	}
	if err != nil {
		fl.unpin() // otherwise an ingest that received nothing would be kept
	}
	if in != nil {
		// Close the ingest before the flight leaves the map, so that the next flight can write to it.
		if cerr := in.Close(); cerr != nil {
			fl.f.log.Warn("saving a fetch's progress", "digest", fl.digest, "error", cerr)
		}
	}
	result := "done"
	switch {
	case err == nil:
		fl.have.Store(fl.size)
		fl.f.metrics.duration.Observe(time.Since(fl.since).Seconds())
		fl.f.remember(fl.digest)
	case errors.Is(err, ErrReleased), errors.Is(err, ErrClosed), SpoolTooSmall(err), errors.Is(err, ErrLater):
		result = "cancelled"
	default:
		result = "failed"
		fl.f.log.Info("fetch failed", "digest", fl.digest, "error", err)
	}
	fl.f.metrics.flights.WithLabelValues(result).Inc()
	fl.f.metrics.active.Dec()
	fl.countLink()

	f := fl.f
	f.mu.Lock()
	defer f.mu.Unlock()
	if err != nil {
		fl.fail(err)
	}
	if err != nil && !fl.parts.empty() {
		makeRoom(f.unfinished, f.cfg.Blobs+f.cfg.SmallBlobs)
		f.unfinished[fl.claim()] = fl.parts
	}
	if fl.refs == 0 {
		fl.unpin()
	}
	// Otherwise another flight would bring the blob again while the registry is still reading this one.
	if !fl.passing || err != nil || fl.refs == 0 {
		fl.forget()
	}
	fl.cancel(nil)
	close(fl.done)
}

// fetch brings the blob. While every source only reports ErrLater, the flight releases its slot and its space
// in the spool.
func (fl *flight) fetch() error {
	for {
		err := fl.attempt()
		switch {
		case errors.Is(err, errNothingYet):
			fl.closeEmpty()
			err = fl.waitLater()
		case errors.Is(err, errYielded):
			fl.closeEmpty()
			err = fl.pause(yieldPause)
		default:
			return err
		}
		if err != nil {
			return err
		}
	}
}

// errNothingYet ends an attempt in which nothing has arrived, because a source will have the blob later.
var errNothingYet = errors.New("nothing has come yet")

// waitLater waits before the flight again asks sources that returned ErrLater.
func (fl *flight) waitLater() error {
	fl.later.Store(true)
	defer fl.later.Store(false)
	return fl.pause(laterPause)
}

func (fl *flight) attempt() error {
	if fl.passing {
		if err := fl.openWindow(); err != nil {
			return err
		}
	} else if whole, err := fl.openWhole(); whole || err != nil {
		return err
	}
	if fl.request(0).Delta == (Delta{}) { // its target has a slot, here or further down
		release, err := fl.f.slots.acquire(fl)
		if err != nil {
			return err
		}
		defer release()
	}
	if fl.passing {
		return fl.rounds()
	}
	if err := fl.guardProgress(); err != nil {
		return err
	}
	if whole, err := fl.open(); whole || err != nil {
		return err
	}
	return fl.rounds()
}

func (fl *flight) pause(d time.Duration) error {
	if wait.For(fl.ctx, d) != nil {
		return context.Cause(fl.ctx)
	}
	return nil
}
