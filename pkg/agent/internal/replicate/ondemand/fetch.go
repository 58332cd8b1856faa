package ondemand

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// maxArriving bounds the blobs that arrive at once. They continue without their clients.
	maxArriving = 64
	// checkInterval is how often a fetch or a reader checks that it may continue.
	checkInterval = time.Second
	// sourceCheckInterval is how often a fetch checks that it has a source, while the way to headquarters is cut.
	sourceCheckInterval = 5 * time.Second
	// giveWayPause is how long no fetch starts after a delivery has needed its space. Otherwise a client would take
	// the space before the delivery tries again.
	giveWayPause = 30 * time.Second
	// verifiedTTL is how long a cached blob is not verified again. Some clients read a blob in many small ranges.
	verifiedTTL = time.Minute
)

// fetch keeps a blob in the spool while it arrives, and while clients read it.
type fetch struct {
	content
	ctx     context.Context // ends with the reason if the fetch fails, or must give way
	stop    context.CancelCauseFunc
	started chan struct{} // closed when flight is set

	flight      *transfer.Flight
	downloading atomic.Bool // it is coming from another site
	complete    atomic.Bool
	readers     int // guarded by fetches.mu
}

type fetchSet struct {
	admitMu   sync.Mutex // one fetch is admitted at a time. The fetcher may ask for ranks meanwhile.
	gaveWayAt time.Time  // of the last GiveWay; guarded by admitting

	mu       sync.Mutex
	ctx      context.Context // nil before Start
	byDigest map[string]*fetch
	running  sync.WaitGroup
	stopped  bool // wait has begun
}

func (set *fetchSet) start(ctx context.Context) {
	set.mu.Lock()
	defer set.mu.Unlock()
	set.ctx = ctx
}

func (set *fetchSet) isRunning() bool {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.ctx != nil && set.ctx.Err() == nil
}

// runInBackground runs some work, unless the site is stopping.
func (set *fetchSet) runInBackground(work func(context.Context)) {
	set.mu.Lock()
	defer set.mu.Unlock()
	if ctx := set.ctx; !set.stopped {
		set.running.Go(func() { work(ctx) })
	}
}

// wait waits for all work, after the context of start has ended.
func (set *fetchSet) wait() {
	set.mu.Lock()
	set.stopped = true
	set.mu.Unlock()
	set.running.Wait()
}

func (set *fetchSet) list() []*fetch {
	set.mu.Lock()
	defer set.mu.Unlock()
	return slices.Collect(maps.Values(set.byDigest))
}

// GiveWay ends all fetches, so that the spool can evict their blobs. It reports whether there were any.
func (s *Site) GiveWay() bool {
	s.fetches.admitMu.Lock()
	defer s.fetches.admitMu.Unlock()
	all := s.fetches.list()
	for _, f := range all {
		f.stop(s.temporaryRefusal(reasonNoRoom))
		s.fetches.gaveWayAt = time.Now()
	}
	return len(all) > 0
}

// joinFetch returns the fetch of a blob, and starts it if necessary. The caller must call leave.
func (s *Site) joinFetch(c content) (*fetch, error) {
	set := &s.fetches
	digest := c.request.Digest
	set.admitMu.Lock()
	defer set.admitMu.Unlock()
	refusal := s.admit(c.request)

	set.mu.Lock()
	defer set.mu.Unlock()
	if f := set.byDigest[digest]; f != nil {
		f.readers++
		return f, nil
	}
	if err := errors.Join(refusal, set.ctx.Err()); err != nil {
		return nil, err
	}
	f := &fetch{content: c, started: make(chan struct{}), readers: 1}
	f.ctx, f.stop = context.WithCancelCause(set.ctx)
	set.byDigest[digest] = f
	set.running.Go(func() { s.runFetch(f) })
	return f, nil
}

func (s *Site) leaveFetch(f *fetch) {
	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()
	f.readers--
}

// runFetch fetches a blob, and holds it until it is complete and has no readers.
func (s *Site) runFetch(f *fetch) {
	defer s.removeFetch(f)
	defer wait.Repeat(f.ctx, checkInterval, func() { s.stopIfUnneeded(f) })()
	s.dropIfDamaged(f.ctx, f.request.Digest)
	err := s.fillSpool(f)
	if f.flight != nil {
		defer f.flight.Release()
	}
	if err != nil {
		f.stop(s.toMiss(err))
		return
	}
	f.complete.Store(true)
	<-f.ctx.Done()
}

// fillSpool sets the flight of a fetch, and waits until the spool has the whole blob.
func (s *Site) fillSpool(f *fetch) (err error) {
	if err := s.copyFromRegistry(f.ctx, f.request); err != nil {
		return err
	}
	wasSpooled := s.isSpooled(f.request.Digest)
	if !wasSpooled {
		if s.lacksSource(f) { // before the client gets a header, so that it can get the reason
			return s.temporaryRefusal(reasonLinkDown)
		}
		defer s.watchTransfer(f)()
	}
	if f.flight, err = s.Content.Fetcher.Fetch(f.ctx, f.request); err != nil {
		return err
	}
	close(f.started)
	if err := f.flight.Wait(f.ctx); err != nil {
		return err
	}
	if !wasSpooled { // a manifest or a cached blob does not show that pulls work again
		s.misses.forget(imageName{f.request.Repository, f.request.Tag}, imageName{f.request.Repository, f.request.Root})
	}
	return nil
}

// watchTransfer reports a fetch as awaited, and ends it if it loses its source, until stop is called.
func (s *Site) watchTransfer(f *fetch) (stop func()) {
	f.downloading.Store(true)
	s.Report.Set()
	stopChecks := wait.Repeat(f.ctx, sourceCheckInterval, func() {
		if s.isCutOff() && !s.isReceiving(f) && s.lacksSource(f) {
			f.stop(s.temporaryRefusal(reasonLinkDown))
		}
	})
	return func() {
		stopChecks()
		f.downloading.Store(false)
		s.Report.Set()
	}
}

// isReceiving reports whether bytes arrive for the image of a fetch. One slow answer must not end such a transfer.
func (s *Site) isReceiving(f *fetch) bool {
	return slices.ContainsFunc(s.Content.Fetcher.Active(), func(p transfer.Progress) bool {
		return p.Rate > 0 && (p.Digest == f.request.Digest || p.Request.Root == f.request.Root)
	})
}

// lacksSource reports whether the way to headquarters is cut, and no site on this side of the cut has a blob.
func (s *Site) lacksSource(f *fetch) bool {
	if !s.isCutOff() {
		return false
	}
	ctx, cancel := context.WithTimeout(f.ctx, cutOffTimeout)
	defer cancel()
	has, _ := s.Content.Has(ctx, f.request)
	return !has && !s.isSpooled(f.request.Digest)
}

// dropIfDamaged removes a cached blob that has changed on the disk, so that it is fetched again. A client that gets wrong
// bytes can't tell the site, and its retries would keep the blob from being evicted.
func (s *Site) dropIfDamaged(ctx context.Context, digest string) {
	last, _ := s.verified.Get(digest)
	if !s.isSpooled(digest) || time.Since(last) < verifiedTTL {
		return
	}
	err := s.Content.Local.Store.Spool().Verify(ctx, digest)
	switch {
	case err == nil:
		s.verified.Add(digest, time.Now())
	case ctx.Err() == nil:
		s.Logger.Warn("can't use the cached copy of a blob for a pull on demand", "digest", digest, "error", err)
	}
}

// stopIfUnneeded ends a fetch that is no longer needed.
func (s *Site) stopIfUnneeded(f *fetch) {
	isWanted := !f.complete.Load() && s.checkStillPermitted(f.content) == nil // a reader checks its own image
	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()
	if f.readers == 0 && !isWanted {
		s.removeFetchLocked(f) // before the next reader can join it
		f.stop(nil)
	}
}

func (s *Site) removeFetch(f *fetch) {
	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()
	s.removeFetchLocked(f)
}

func (s *Site) removeFetchLocked(f *fetch) {
	if s.fetches.byDigest[f.request.Digest] == f {
		delete(s.fetches.byDigest, f.request.Digest)
	}
}
