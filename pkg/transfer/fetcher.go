package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Defaults of FetcherConfig.
const (
	DefaultStreams    = 4
	DefaultBlobs      = 4
	DefaultSmallBlobs = 16
	// SmallBlob is the size below which a blob counts towards SmallBlobs instead of Blobs.
	SmallBlob = 4 << 20
	// DefaultStall is how long a source may send nothing. It can be short, because what has arrived is kept.
	DefaultStall = 30 * time.Second
)

// Request names a blob and the record that needs it.
type Request struct {
	Repository, Tag string
	Revision        uint64
	Root            string // the digest of the record's target, or of one of its referrers
	Digest          string // the digest of the blob
	Size            int64  // the size of the blob, according to its descriptor
	Delta           Delta  // is set if the blob is a delta
	// rebuilds is true if this site rebuilds a blob from the delta, and does not only forward the delta.
	rebuilds bool
}

// Purpose returns the message that names the record which needs the blob. A source uses it to authorize the
// request.
func (r Request) Purpose() *transferv1.Purpose {
	return &transferv1.Purpose{Repository: r.Repository, Tag: r.Tag, Revision: r.Revision, Root: r.Root}
}

// Source is a site that may have a blob.
type Source struct {
	Site, Addr  string
	Upstream    bool // the site is outside this site's group
	ReadThrough bool // the site may be asked to fetch a blob that it lacks
}

// FetcherConfig configures a Fetcher. Spool, Self, Sources and Dial are required.
type FetcherConfig struct {
	Spool *store.Spool
	// Self identifies this site to its sources.
	Self *transferv1.Caller

	// Sources returns the sites to try, best first. A flight calls it again for each round over its sources.
	Sources func(ctx context.Context, req Request) ([]Source, error)
	// Resort returns the sites to try as a last resort, when no site from Sources could send the blob. It may
	// be nil.
	Resort func(ctx context.Context, req Request) ([]Source, error)

	// Dial returns a client for an address. It is called often, so it should keep and share connections. They
	// must be made with DialOptions.
	Dial func(ctx context.Context, addr string) (transferv1.TransferServiceClient, error)
	// DialMore is like Dial, but for the n-th additional connection to an address, counted from 1. On a link
	// with a long round trip, a large blob uses these connections, with four times as many streams. It may be
	// nil.
	DialMore func(ctx context.Context, addr string, n int) (transferv1.TransferServiceClient, error)

	// Rebuild is called before a blob is requested from outside the group, and may rebuild the blob from a
	// delta. If it returns nil without having done so, the whole blob is requested. An error counts as a
	// failure of the source. Rebuild may be nil.
	Rebuild func(context.Context, *Rebuild) error

	// Download limits the received bytes. Nil means unlimited.
	Download *rate.Limiter
	// Rank returns the current rank of a request, which decides its order on the link. It is called often, and
	// must not block. If it is nil, all requests have the same priority.
	Rank func(Request) Rank
	// Streams is the maximum number of streams for one blob. A slow link carries fewer streams.
	//
	// Blobs is the number of large blobs that are fetched at a time, and SmallBlobs the number of small blobs in
	// addition. Each priority has its own Blobs and SmallBlobs. The blobs of an image do not wait for the blobs of
	// much larger images.
	Streams, Blobs, SmallBlobs int
	// Stall is how long a source may send nothing before the next one is tried.
	Stall time.Duration

	Logger     *slog.Logger
	Registerer prometheus.Registerer
	// OnBytes is called for every received message. It must not block.
	OnBytes func(source Source, n int)
}

// Fetcher brings blobs from other sites into the spool. It runs one fetch per digest, called a flight, which
// all callers share. Each caller is a holder of the flight until it releases its handle. There are three ways
// to get a blob:
//
//   - Fetch stores the whole blob in the spool. This is the usual way.
//   - Pass streams a blob that the spool can't hold to one reader, through a small part of the spool, called a window.
//     Such a flight is called a passage.
//   - Relay forwards a range of such a blob to another site, and stores nothing.
//
// Fetch and Pass block until Run is called.
type Fetcher struct {
	lastRequestID atomic.Uint64 // the ID of the last request that was sent to a source

	cfg     FetcherConfig
	log     *slog.Logger
	metrics *fetchMetrics
	// slots limits the number of flights that run at a time.
	slots slots
	// penalties records the sources that have sent corrupt content.
	penalties penalties
	// peers records when each source last sent content.
	peers   peers
	link    scheduler // decides which request is sent next
	meter   meter
	running chan struct{}  // closed by Run
	wg      sync.WaitGroup // counts the goroutines of the flights

	mu      sync.Mutex
	ctx     context.Context // the parent context of all flights; it is nil before Run
	closed  bool
	flights map[string]*flight // the flights by digest, until they have ended
	relays  relays
	// lastImport is when this site last imported content from a seed disk.
	lastImport time.Time

	// The following maps are bounded.

	// committed has the digests that this process has committed, to count blobs that were evicted and fetched again.
	committed map[string]bool
	// passedBytes has, by digest, how much of a blob has come through a window or a relay, to count bytes that come
	// again.
	passedBytes map[string]int64
	// unfinished keeps the unfinished pieces of failed or cancelled flights for the next flight, by digest and
	// size.
	unfinished map[claim]*assembler
}

// maxRemembered bounds the number of digests in Fetcher.committed and Fetcher.passedBytes.
const maxRemembered = 16384

// NewFetcher validates cfg and returns a Fetcher that is idle until Run.
func NewFetcher(cfg FetcherConfig) (*Fetcher, error) {
	if cfg.Spool == nil || cfg.Sources == nil || cfg.Dial == nil {
		return nil, errors.New("transfer: a fetcher needs Spool, Sources and Dial")
	}
	if cfg.Self.GetGroup() == "" || cfg.Self.GetSite() == "" {
		return nil, errors.New("transfer: a fetcher needs Self with group and site")
	}

	if cfg.Streams <= 0 {
		cfg.Streams = DefaultStreams
	}
	if cfg.Blobs <= 0 {
		cfg.Blobs = DefaultBlobs
	}
	if cfg.SmallBlobs <= 0 {
		cfg.SmallBlobs = DefaultSmallBlobs
	}
	if cfg.Stall <= 0 {
		cfg.Stall = DefaultStall
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}

	metrics, err := newFetchMetrics(cfg.Registerer)
	if err != nil {
		return nil, fmt.Errorf("registering metrics: %w", err)
	}
	return &Fetcher{
		cfg:         cfg,
		log:         cfg.Logger,
		metrics:     metrics,
		slots:       slots{large: cfg.Blobs, small: cfg.SmallBlobs},
		link:        scheduler{configuredLimit: limit{cfg.Download}},
		running:     make(chan struct{}),
		flights:     make(map[string]*flight),
		committed:   make(map[string]bool),
		passedBytes: make(map[string]int64),
		unfinished:  make(map[claim]*assembler),
	}, nil
}

// sourceChooser returns the sites to ask for a blob, as FetcherConfig.Sources and FetcherConfig.Resort do.
type sourceChooser func(context.Context, Request) ([]Source, error)

// sourceChoosers returns the functions that choose sources, in the order in which they are tried.
func (f *Fetcher) sourceChoosers() []sourceChooser {
	if f.cfg.Resort == nil {
		return []sourceChooser{f.cfg.Sources}
	}
	return []sourceChooser{f.cfg.Sources, f.cfg.Resort}
}

// Run runs all flights. It blocks until ctx ends and every flight has stopped; the spool keeps their pieces.
// It may be called only once.
func (f *Fetcher) Run(ctx context.Context) error {
	f.mu.Lock()
	if f.ctx != nil {
		f.mu.Unlock()
		return errors.New("transfer: Run called twice")
	}
	// The flights do not end with ctx itself, so that they fail with ErrClosed.
	flightCtx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	f.ctx = flightCtx
	close(f.running)
	f.mu.Unlock()

	<-ctx.Done()
	f.mu.Lock()
	f.closed = true // no flight can start any more, so wg only goes down
	f.mu.Unlock()
	cancel(ErrClosed)
	f.wg.Wait()
	return context.Cause(ctx)
}

// Fetch joins the flight of the requested digest, or starts one. It returns when content has begun to arrive,
// so that a reader can follow, or when the blob is complete, or with the reason for the failure. The caller
// must release the returned Flight.
//
// SpoolTooSmall reports true for the error if the spool cannot hold the whole blob.
func (f *Fetcher) Fetch(ctx context.Context, req Request) (*Flight, error) {
	if err := f.checkAndAwaitRun(ctx, req); err != nil {
		return nil, err
	}
	if _, limit := f.cfg.Spool.Usage(); req.Size > limit && !f.cfg.Spool.IsExempt(req.Digest) {
		return nil, fmt.Errorf("%w: %s has %d bytes, the whole spool %d", store.ErrTooLarge, req.Digest,
			req.Size, limit)
	}

	handle, err := f.joinWhenPossible(ctx, req)
	if err != nil {
		return nil, err
	}
	// If this call serves another site, ctx has the rank of that site's request, which then counts for the flight.
	handle.flight.addRemoteWaiter(ctx)
	return handle.waitForStart(ctx)
}

// joinWhenPossible is like join, but waits for the end of a flight that is in the way.
func (f *Fetcher) joinWhenPossible(ctx context.Context, req Request) (*Flight, error) {
	for {
		handle, previousDone, err := f.join(req)
		switch {
		case errors.Is(err, errOtherSize):
			// Two manifests state different sizes for this digest, so one size is wrong. resolveSize asks the
			// sources, and returns nil once the other flight has ended.
			if err := f.resolveSize(ctx, req); err != nil {
				return nil, err
			}
		case err != nil:
			return nil, err
		case previousDone != nil:
			// The previous flight of this digest is ending, and may still be writing to the spool.
			select {
			case <-previousDone:
			case <-ctx.Done():
				return nil, context.Cause(ctx)
			}
		default:
			return handle, nil
		}
	}
}

// checkAndAwaitRun validates a request and waits until the fetcher runs.
func (f *Fetcher) checkAndAwaitRun(ctx context.Context, req Request) error {
	if err := checkDigest(req.Digest); err != nil {
		return err
	}
	if req.Size < 0 || req.Size > MaxBlob {
		return fmt.Errorf("%w: size %d of %s", ErrInvalid, req.Size, req.Digest)
	}
	if req.Size == 0 && req.Digest != digests.Of(nil /* no content */, req.Digest) {
		return fmt.Errorf("%w: %s is not the digest of 0 bytes", ErrSize, req.Digest)
	}

	select {
	case <-f.running:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// waitForStart waits until content has begun to arrive, and returns h. If the flight fails or ctx ends first,
// it releases the handle and returns the reason.
func (h *Flight) waitForStart(ctx context.Context) (*Flight, error) {
	select {
	case <-h.flight.started:
	case <-h.flight.done:
	case <-ctx.Done():
		h.Release()
		return nil, context.Cause(ctx)
	}

	if err := h.flight.failure(); err != nil {
		h.Release()
		return nil, err
	}
	return h, nil
}

// join returns a handle on the digest's flight, which it starts if necessary. If the previous flight of the
// digest is still ending, join instead returns a channel. The caller waits until that is closed, and tries
// again.
func (f *Fetcher) join(req Request) (h *Flight, previousDone <-chan struct{}, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil, nil, ErrClosed
	}

	fl := f.flights[req.Digest]
	switch {
	case fl == nil:
		fl = newFlight(f, req)
		f.launch(fl)
	case !fl.isJoinable():
		return nil, fl.done, nil
	case fl.isPassage:
		// A window has only one reader, so a passage can't be shared.
		return nil, nil, fmt.Errorf("%w: %s passes through this site in a window", store.ErrSpoolFull,
			req.Digest)
	case fl.size != req.Size:
		return nil, nil, errOtherSize
	}
	return fl.addHolder(req), nil, nil
}

// launch starts a flight. The caller holds Fetcher.mu.
func (f *Fetcher) launch(fl *flight) {
	f.flights[fl.digest] = fl
	f.metrics.active.Inc()
	f.wg.Add(1)
	go func() {
		defer f.wg.Done()
		fl.updateRank()
		fl.run()
	}()
}

// Lookup returns a handle on the running flight of a digest, if there is one that still has a holder. The
// caller must release it.
func (f *Fetcher) Lookup(digest string) (*Flight, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	fl := f.flights[digest]
	if fl == nil || !fl.isJoinable() {
		return nil, false
	}
	// This holder adds no request of its own, so the flight continues with the requests that it has.
	return fl.addHolder(Request{}), true
}

// SetBudget limits the content that comes from outside the group, in addition to FetcherConfig.Download.
func (f *Fetcher) SetBudget(b Budget) { f.link.setBudget(b) }

// Reroute makes the flights that fetch from outside the group choose their sources again. They keep the bytes
// that they have received.
func (f *Fetcher) Reroute() {
	for _, fl := range f.allFlights() {
		fl.mu.Lock()
		if fl.cancelDownload != nil && fl.source.Upstream {
			fl.cancelDownload(errRerouted)
		}
		fl.mu.Unlock()
	}
}

// Rate returns the bytes received per second, averaged over the last few seconds.
func (f *Fetcher) Rate() int64 { return f.meter.value() }

// LinkRate returns the bytes per second that the link from outside the group was measured to carry, but no
// more than FetcherConfig.Download allows. It ignores the current budget. It returns 0 if nothing has been
// measured yet.
func (f *Fetcher) LinkRate() int64 { return f.link.linkRate() }

// Progress describes a flight.
type Progress struct {
	Digest     string
	Size, Have int64     // the size of the blob, and the bytes that have arrived
	Request    Request   // the request of the flight's first holder
	Rate       int64     // bytes received per second, averaged over the last few seconds
	Source     Source    // the current source; it is zero while there is none
	Since      time.Time // when the flight was created
	Queued     bool      // the flight waits for a free slot
	// Err is why the last round over the sources failed, or why a passage waits for space. It is reset when
	// the next source is tried.
	Err error
	// DeltaStep is the current step of a rebuild from a delta. It is zero if there is no rebuild.
	DeltaStep transferv1.DeltaStep
}

func (f *Fetcher) allFlights() []*flight {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Values(f.flights))
}

// Active lists the flights, oldest first.
func (f *Fetcher) Active() []Progress {
	flights := f.allFlights()
	out := make([]Progress, len(flights))
	for i, fl := range flights {
		out[i] = fl.progress()
		out[i].Request = fl.oldestRequest()
	}

	slices.SortFunc(out, func(a, b Progress) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Digest, b.Digest))
	})
	return out
}

// noteCommitted records that a digest was committed.
func (f *Fetcher) noteCommitted(digest string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	makeRoom(f.committed, maxRemembered)
	f.committed[digest] = true
}

// makeRoom removes arbitrary entries from a map until it has fewer than maxEntries.
func makeRoom[K comparable, V any](m map[K]V, maxEntries int) {
	for k := range m {
		if len(m) < maxEntries {
			return
		}
		delete(m, k)
	}
}
