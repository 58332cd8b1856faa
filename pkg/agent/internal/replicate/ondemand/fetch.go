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
	// checkEvery is how often a fetch or a reader checks that it may continue.
	checkEvery = time.Second
	// sourceEvery is how often a fetch checks that it has a source, while the way to headquarters is cut.
	sourceEvery = 5 * time.Second
	// givesWayFor is how long no fetch starts after a delivery has needed its space. Otherwise a client would take
	// the space before the delivery tries again.
	givesWayFor = 30 * time.Second
	// verifiedFor is how long a cached blob is not verified again. Some clients read a blob in many small ranges.
	verifiedFor = time.Minute
)

// fetch keeps a blob in the spool while it arrives, and while clients read it.
type fetch struct {
	content
	ctx   context.Context // ends with the reason if the fetch fails, or must give way
	stop  context.CancelCauseFunc
	begun chan struct{} // closed when flight is set

	flight      *transfer.Flight
	downloading atomic.Bool // it is coming from another site
	complete    atomic.Bool
	readers     int // guarded by fetches.mu
}

type fetches struct {
	admitting sync.Mutex // one fetch is admitted at a time. The fetcher may ask for ranks meanwhile.
	gaveWay   time.Time  // of the last GiveWay; guarded by admitting

	mu       sync.Mutex
	ctx      context.Context // nil before Start
	byDigest map[string]*fetch
	running  sync.WaitGroup
	stopped  bool // wait has begun
}

func (all *fetches) start(ctx context.Context) {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.ctx = ctx
}

func (all *fetches) started() bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.ctx != nil && all.ctx.Err() == nil
}

// background runs some work, unless the site is stopping.
func (all *fetches) background(work func(context.Context)) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if ctx := all.ctx; !all.stopped {
		all.running.Go(func() { work(ctx) })
	}
}

// wait waits for all work, after the context of start has ended.
func (all *fetches) wait() {
	all.mu.Lock()
	all.stopped = true
	all.mu.Unlock()
	all.running.Wait()
}

func (all *fetches) list() []*fetch {
	all.mu.Lock()
	defer all.mu.Unlock()
	return slices.Collect(maps.Values(all.byDigest))
}

// GiveWay ends all fetches, so that the spool can evict their blobs. It reports whether there were any.
func (s *Site) GiveWay() bool {
	s.fetches.admitting.Lock()
	defer s.fetches.admitting.Unlock()
	all := s.fetches.list()
	for _, f := range all {
		f.stop(s.postpone(noRoom))
		s.fetches.gaveWay = time.Now()
	}
	return len(all) > 0
}

// join returns the fetch of a blob, and starts it if necessary. The caller must call leave.
func (s *Site) join(c content) (*fetch, error) {
	all := &s.fetches
	digest := c.request.Digest
	all.admitting.Lock()
	defer all.admitting.Unlock()
	refusal := s.admit(c.request)

	all.mu.Lock()
	defer all.mu.Unlock()
	if f := all.byDigest[digest]; f != nil {
		f.readers++
		return f, nil
	}
	if err := errors.Join(refusal, all.ctx.Err()); err != nil {
		return nil, err
	}
	f := &fetch{content: c, begun: make(chan struct{}), readers: 1}
	f.ctx, f.stop = context.WithCancelCause(all.ctx)
	all.byDigest[digest] = f
	all.running.Go(func() { s.run(f) })
	return f, nil
}

func (s *Site) leave(f *fetch) {
	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()
	f.readers--
}

// run fetches a blob, and holds it until it is complete and has no readers.
func (s *Site) run(f *fetch) {
	defer s.remove(f)
	defer wait.Repeat(f.ctx, checkEvery, func() { s.review(f) })()
	s.dropIfDamaged(f.ctx, f.request.Digest)
	err := s.fill(f)
	if f.flight != nil {
		defer f.flight.Release()
	}
	if err != nil {
		f.stop(s.explain(err))
		return
	}
	f.complete.Store(true)
	<-f.ctx.Done()
}

// fill sets the flight of a fetch, and waits until the spool has the whole blob.
func (s *Site) fill(f *fetch) (err error) {
	if err := s.copyFromRegistry(f.ctx, f.request); err != nil {
		return err
	}
	wasSpooled := s.isSpooled(f.request.Digest)
	if !wasSpooled {
		if s.lacksSource(f) { // before the client gets a header, so that it can get the reason
			return s.postpone(linkDown)
		}
		defer s.watchTransfer(f)()
	}
	if f.flight, err = s.Content.Fetcher.Fetch(f.ctx, f.request); err != nil {
		return err
	}
	close(f.begun)
	if err := f.flight.Wait(f.ctx); err != nil {
		return err
	}
	if !wasSpooled { // a manifest or a cached blob does not show that pulls work again
		s.misses.forget(name{f.request.Repository, f.request.Tag}, name{f.request.Repository, f.request.Root})
	}
	return nil
}

// watchTransfer reports a fetch as awaited, and ends it if it loses its source, until stop is called.
func (s *Site) watchTransfer(f *fetch) (stop func()) {
	f.downloading.Store(true)
	s.Report.Set()
	stopChecks := wait.Repeat(f.ctx, sourceEvery, func() {
		if s.isCutOff() && !s.isReceiving(f) && s.lacksSource(f) {
			f.stop(s.postpone(linkDown))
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
	ctx, cancel := context.WithTimeout(f.ctx, cutOffTime)
	defer cancel()
	has, _ := s.Content.Has(ctx, f.request)
	return !has && !s.isSpooled(f.request.Digest)
}

// dropIfDamaged removes a cached blob that has changed on the disk, so that it is fetched again. A client that gets wrong
// bytes can't tell the site, and its retries would keep the blob from being evicted.
func (s *Site) dropIfDamaged(ctx context.Context, digest string) {
	last, _ := s.verified.Get(digest)
	if !s.isSpooled(digest) || time.Since(last) < verifiedFor {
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

// review ends a fetch that is no longer needed.
func (s *Site) review(f *fetch) {
	isWanted := !f.complete.Load() && s.stillPermits(f.content) == nil // a reader checks its own image
	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()
	if f.readers == 0 && !isWanted {
		s.removeLocked(f) // before the next reader can join it
		f.stop(nil)
	}
}

func (s *Site) remove(f *fetch) {
	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()
	s.removeLocked(f)
}

func (s *Site) removeLocked(f *fetch) {
	if s.fetches.byDigest[f.request.Digest] == f {
		delete(s.fetches.byDigest, f.request.Digest)
	}
}
