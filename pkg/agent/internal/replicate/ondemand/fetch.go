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
	// maxArriving limits how many blobs are fetched at once. The limit is needed because a fetch continues
	// after its clients have left.
	maxArriving = 64
	// checkInterval is how often a fetch or a reader checks that it may continue.
	checkInterval = time.Second
	// sourceCheckInterval is how often a fetch checks that it still has a source, while the group is cut off
	// from headquarters.
	sourceCheckInterval = 5 * time.Second
	// giveWayPause is how long no fetch may start after a delivery has needed the space of the fetches.
	// Otherwise a client would take the space again before the delivery's next attempt.
	giveWayPause = 30 * time.Second
	// verifiedTTL is how long a cached blob is not verified again. Some clients read a blob in many small
	// ranges.
	verifiedTTL = time.Minute
)

// fetch brings one blob into the spool, the agent's disk cache. It protects the blob from eviction while the
// blob arrives, and while clients read it. All clients that request the same blob share one fetch.
//
// A client calls joinFetch, reads, and calls leaveFetch. The first client starts runFetch in a goroutine,
// which normally ends when the blob is complete and has no readers. Deliveries to the registry use the same
// spool and come first: if one needs the space, all fetches must give way, which means that they stop.
type fetch struct {
	content

	// ctx ends when the fetch fails, must give way, or is no longer needed. Its cause is the reason for clients.
	ctx  context.Context
	stop context.CancelCauseFunc

	// flight is the transfer of the blob into the spool. Other goroutines may use it once started is closed.
	flight  *transfer.Flight
	started chan struct{}

	downloading atomic.Bool // whether the blob is coming from another site now
	complete    atomic.Bool // whether the spool has the whole blob
	readers     int         // the number of callers that have joined the fetch; guarded by fetchSet.mu
}

// fetchSet contains the running fetches of a site, and tracks their goroutines.
type fetchSet struct {
	// admitMu is held while the limits are checked for a new fetch (see Site.admit), and while that fetch is
	// added. It is separate from mu, so that the transfer.Fetcher can call Site.Rank meanwhile.
	admitMu sync.Mutex
	// gaveWayAt is when GiveWay last stopped a fetch. It is guarded by admitMu.
	gaveWayAt time.Time

	mu       sync.Mutex
	ctx      context.Context // the parent context of all work; nil before start
	byDigest map[string]*fetch
	running  sync.WaitGroup
	stopped  bool // whether wait has been called
}

// start allows work to run until ctx ends.
func (set *fetchSet) start(ctx context.Context) {
	set.mu.Lock()
	defer set.mu.Unlock()
	set.ctx = ctx
}

// isRunning reports whether start has been called, and its context has not ended.
func (set *fetchSet) isRunning() bool {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.ctx != nil && set.ctx.Err() == nil
}

// runInBackground runs work in a new goroutine, unless the site is stopping.
func (set *fetchSet) runInBackground(work func(context.Context)) {
	set.mu.Lock()
	defer set.mu.Unlock()
	if set.stopped {
		return
	}
	ctx := set.ctx // It may be read only while mu is held.
	set.running.Go(func() { work(ctx) })
}

// wait waits until all work has ended. Call it after the context that was passed to start has ended.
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

// GiveWay stops all fetches, so that the spool can evict their blobs and a delivery can use the space.
func (s *Site) GiveWay() (stoppedAny bool) {
	s.fetches.admitMu.Lock()
	defer s.fetches.admitMu.Unlock()

	all := s.fetches.list()
	for _, f := range all {
		f.stop(s.temporaryRefusal(reasonNoRoom))
		s.fetches.gaveWayAt = time.Now()
	}
	return len(all) > 0
}

// joinFetch returns the fetch of a blob, and starts it if it is not running. Unless it returns an error, the
// caller must call leaveFetch later.
func (s *Site) joinFetch(c content) (*fetch, error) {
	set := &s.fetches
	digest := c.request.Digest

	set.admitMu.Lock()
	defer set.admitMu.Unlock()

	// The limits apply only to a new fetch, so the refusal is ignored if the blob already has a fetch. admit
	// locks set.mu itself, so call it before taking that lock.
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

// leaveFetch ends the use of a fetch that joinFetch has returned.
func (s *Site) leaveFetch(f *fetch) {
	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()
	f.readers--
}

// runFetch fetches a blob, and then keeps it in the spool until the fetch is stopped. Normally that happens
// when the blob is complete and has no readers.
func (s *Site) runFetch(f *fetch) {
	defer s.removeFetch(f)
	stopChecks := wait.Repeat(f.ctx, checkInterval, func() { s.stopIfUnneeded(f) })
	defer stopChecks()

	s.dropIfDamaged(f.ctx, f.request.Digest)
	err := s.fillSpool(f)
	if f.flight != nil { // The transfer has started, and must be released even if it has failed.
		defer f.flight.Release()
	}
	if err != nil {
		f.stop(s.toRefusal(err))
		return
	}

	f.complete.Store(true)
	<-f.ctx.Done() // until then, the unreleased flight protects the blob from eviction
}

// fillSpool brings the whole blob of a fetch into the spool, from the registry or from another site.
func (s *Site) fillSpool(f *fetch) error {
	// If the registry has the blob as a layer of another image, no other site needs to send it.
	if err := s.copyFromRegistry(f.ctx, f.request); err != nil {
		return err
	}
	if s.isSpooled(f.request.Digest) {
		// The flight has nothing to transfer, but clients read the blob through it.
		return s.runFlight(f)
	}

	// Refuse now if no source has the blob. The client has no response header yet, so the response can still
	// contain the reason.
	if s.lacksSource(f) {
		return s.temporaryRefusal(reasonLinkDown)
	}
	stopWatching := s.watchTransfer(f)
	defer stopWatching()
	if err := s.runFlight(f); err != nil {
		return err
	}

	// A blob that came from another site proves that pulls of the image work again, so forget the pulls that
	// have failed. A manifest or a cached blob is no such proof.
	byTag := imageName{repo: f.request.Repository, reference: f.request.Tag}
	// Root is the digest of the image or referrer that contains the blob.
	byDigest := imageName{repo: f.request.Repository, reference: f.request.Root}
	s.misses.forget(byTag, byDigest)
	return nil
}

// runFlight sets f.flight, lets the clients read, and waits until the spool has the whole blob.
func (s *Site) runFlight(f *fetch) (err error) {
	if f.flight, err = s.Content.Fetcher.Fetch(f.ctx, f.request); err != nil {
		return err
	}
	close(f.started)
	return f.flight.Wait(f.ctx)
}

// watchTransfer makes the site report that a client is waiting for a fetch (see Awaited), and stops the fetch
// if it loses its source. Both last until the returned function is called.
func (s *Site) watchTransfer(f *fetch) (stop func()) {
	f.downloading.Store(true)
	s.Report.Set() // wakes the sender of the site's report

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

// isReceiving reports whether bytes are arriving for the blob of a fetch, or for another blob of its image.
// Such a fetch must not be stopped because a source was slow to answer once.
func (s *Site) isReceiving(f *fetch) bool {
	return slices.ContainsFunc(s.Content.Fetcher.Active(), func(p transfer.Progress) bool {
		isSameImage := p.Digest == f.request.Digest || p.Request.Root == f.request.Root
		return isSameImage && p.Rate > 0
	})
}

// lacksSource reports whether the group is cut off from headquarters, and no site that it can still reach has
// the blob of a fetch.
func (s *Site) lacksSource(f *fetch) bool {
	if !s.isCutOff() {
		return false
	}
	ctx, cancel := context.WithTimeout(f.ctx, cutOffTimeout)
	defer cancel()
	has, _ := s.Content.Has(ctx, f.request)
	return !has && !s.isSpooled(f.request.Digest)
}

// dropIfDamaged removes a blob from the spool if the blob no longer matches its digest, so that it is fetched
// again. It verifies a blob at most once in verifiedTTL if the blob is intact.
//
// Nothing else would repair the damage: a client can't report that it got wrong bytes, and the client's
// retries would keep the blob from being evicted.
func (s *Site) dropIfDamaged(ctx context.Context, digest string) {
	last, _ := s.verified.Get(digest)
	if !s.isSpooled(digest) || time.Since(last) < verifiedTTL {
		return
	}

	err := s.Content.Local.Store.Spool().Verify(ctx, digest) // removes the blob if it is damaged
	switch {
	case err == nil:
		s.verified.Add(digest, time.Now())
	case ctx.Err() == nil:
		s.Logger.Warn("can't use the cached copy of a blob for a pull on demand", "digest", digest, "error", err)
	}
}

// stopIfUnneeded stops a fetch that has no readers, if its blob is complete or its image may no longer be
// served.
func (s *Site) stopIfUnneeded(f *fetch) {
	// The permission only matters for a fetch without readers, because each reader checks its own image.
	isWanted := !f.complete.Load() && s.checkStillPermitted(f.content) == nil

	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()
	if f.readers == 0 && !isWanted {
		// Remove it while the lock is held, so that no new reader can join a stopped fetch.
		s.removeFetchLocked(f)
		f.stop(nil)
	}
}

func (s *Site) removeFetch(f *fetch) {
	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()
	s.removeFetchLocked(f)
}

// removeFetchLocked removes a fetch from the set, unless a newer fetch of the same blob has replaced it. The
// caller must hold s.fetches.mu.
func (s *Site) removeFetchLocked(f *fetch) {
	if s.fetches.byDigest[f.request.Digest] == f {
		delete(s.fetches.byDigest, f.request.Digest)
	}
}
