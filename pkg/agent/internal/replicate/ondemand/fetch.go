package ondemand

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// maxArriving bounds the blobs that arrive at once. They continue without their clients.
	maxArriving = 64
	// checkEvery is how often a fetch or a reader checks that it may continue.
	checkEvery = time.Second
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
	ended chan struct{} // closed when the flight is released

	flight   *transfer.Flight
	complete atomic.Bool
	readers  int // guarded by fetches.mu
}

type fetches struct {
	admitting sync.Mutex // one fetch is admitted at a time. The fetcher may ask for ranks meanwhile.
	gaveWay   time.Time  // of the last GiveWay; guarded by admitting

	mu       sync.Mutex
	ctx      context.Context // nil before Start
	byDigest map[string]*fetch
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

// wait waits for all fetches, after the context of start has ended.
func (all *fetches) wait() {
	for _, f := range all.list() {
		<-f.ended
	}
}

func (all *fetches) list() []*fetch {
	all.mu.Lock()
	defer all.mu.Unlock()
	return slices.Collect(maps.Values(all.byDigest))
}

// Rank returns the place on the link of a ref that is being fetched on demand.
func (s *Site) Rank(ref catalog.Ref) (_ transfer.Rank, isPulled bool) {
	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()
	for _, f := range s.fetches.byDigest {
		if catalog.RefOf(f.record) == ref {
			return transfer.Rank{Priority: transferv1.Priority_PRIORITY_PUSH, Left: f.imageBytes}, true
		}
	}
	return transfer.Rank{}, false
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
	all, digest := &s.fetches, c.request.Digest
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
	f := &fetch{content: c, begun: make(chan struct{}), ended: make(chan struct{}), readers: 1}
	f.ctx, f.stop = context.WithCancelCause(all.ctx)
	all.byDigest[digest] = f
	go s.run(f)
	return f, nil
}

func (s *Site) leave(f *fetch) {
	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()
	f.readers--
}

// run fetches a blob, and holds it until it is complete and has no readers.
func (s *Site) run(f *fetch) {
	defer close(f.ended)
	defer s.remove(f)
	defer wait.Repeat(f.ctx, checkEvery, func() { s.review(f) })()
	s.dropIfDamaged(f.ctx, f.request.Digest)
	wasSpooled := s.isSpooled(f.request.Digest)
	flight, err := s.Content.Fetcher.Fetch(f.ctx, f.request)
	if err != nil {
		f.stop(s.explain(err))
		return
	}
	defer flight.Release()
	f.flight = flight
	close(f.begun)
	if err := flight.Wait(f.ctx); err != nil {
		f.stop(s.explain(err))
		return
	}
	f.complete.Store(true)
	if !wasSpooled { // a manifest or a cached blob does not show that pulls work again
		s.misses.forget(name{f.request.Repository, f.request.Tag}, name{f.request.Repository, f.request.Root})
		s.Report.Set()
	}
	<-f.ctx.Done()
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

// review ends a fetch that is no longer needed, or can't succeed.
func (s *Site) review(f *fetch) {
	hasNoSource := s.isDetached() && len(s.Node.Roster().Members) == 0
	if hasNoSource && !s.isSpooled(f.request.Digest) {
		f.stop(s.postpone(linkDown))
	}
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
