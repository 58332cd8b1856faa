package transfer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/pkg/store"
)

// A flight works in rounds. In each round it tries each of its sources once. A round is idle if it brings no
// content, and too many idle rounds in a row end the flight. A source that answers ErrLater is still getting
// the blob, so such a round does not count.
//
// The flight writes to an ingest, which stores the whole blob in the spool. If the spool can't hold the blob,
// the flight is a passage. It then writes to a window, which drops the bytes that its reader has read. So a
// passage can't start over, and tries longer before it fails.
const (
	// idleRounds is the number of idle rounds in a row, for each distinct request, after which a flight fails.
	idleRounds = 3
	// The pause after an idle round doubles from firstRoundPause to maxRoundPause.
	firstRoundPause = 200 * time.Millisecond
	maxRoundPause   = 2 * time.Second
	// progressPause is the pause after a round that brought some content.
	progressPause = 50 * time.Millisecond
)

// runRounds runs rounds until the blob is committed, or returns the error that ends the attempt.
func (fl *flight) runRounds() error {
	idle := 0
	for round := 0; ; round++ {
		before := fl.arrivedBytes.Load()
		err := fl.runRound(fl.request(round))
		if err == nil {
			return nil
		}

		var sourcesErr *SourcesError
		switch {
		case fl.ctx.Err() != nil:
			return context.Cause(fl.ctx)
		case errors.Is(err, errRerouted) && fl.takeYieldRequest():
			// A flight of a higher priority has interrupted the download, to get this flight's space in the spool.
			return errYielded
		case errors.Is(err, errRerouted):
			// The download was interrupted so that the next round chooses the sources again.
			continue
		case !errors.As(err, &sourcesErr):
			// The error is not from the sources, so another round can't help.
			return err
		}

		// Every source has failed. The flight now gives up, or pauses before the next round.
		fl.setSource(Source{} /* no current source */, err)
		if stop, ok := StopOf(err); ok {
			// A budget has stopped a link, so the flight fails. Only a passage that has begun continues its
			// rounds, since it would lose the content of its window.
			hasWindowContent := fl.isPassage && fl.hasStarted()
			if !hasWindowContent {
				return fl.fetcher.withImport(stop)
			}
		}
		if errors.Is(err, ErrLater) {
			// A source will have the blob later. If nothing has arrived yet, end the attempt, so that fetch
			// waits without holding a slot or space in the spool.
			if !fl.hasStarted() {
				return errNothingYet
			}
			if err := fl.waitToAskAgain(); err != nil {
				return err
			}
			continue
		}

		if fl.arrivedBytes.Load() > before {
			idle = 0
		} else {
			idle++
		}

		if ending := fl.markEndingIfHopeless(idle, sourcesErr); ending {
			return err
		}
		if err := fl.pause(pauseAfterRound(idle)); err != nil {
			return err
		}
	}
}

// pauseAfterRound returns the pause before the next round. idle is the number of idle rounds in a row.
func pauseAfterRound(idle int) time.Duration {
	if idle == 0 {
		return progressPause
	}

	const maxDoublings = 8 // keeps the shift from overflowing
	doublings := min(idle-1, maxDoublings)
	return min(firstRoundPause<<doublings, maxRoundPause)
}

// request returns the request to use in a round. The callers that share the flight may need the blob for
// different records. Their requests take turns, because a source may refuse one record and accept another.
func (fl *flight) request(round int) Request {
	fl.fetcher.mu.Lock()
	defer fl.fetcher.mu.Unlock()
	return fl.reqs[round%len(fl.reqs)]
}

// oldestRequest returns the oldest of the holders' requests.
func (fl *flight) oldestRequest() Request { return fl.request(0) }

// markEndingIfHopeless sets fl.ending if there were too many idle rounds in a row, or if another round would
// fail in the same way. err is the error of the last round. It returns fl.ending: if that is true, the flight
// must fail, and no caller can join it any more.
func (fl *flight) markEndingIfHopeless(idle int, err *SourcesError) (ending bool) {
	fl.fetcher.mu.Lock()
	defer fl.fetcher.mu.Unlock()

	maxRounds := idleRounds * len(fl.reqs)
	if fl.isPassage {
		maxRounds *= passageIdleFactor
	}

	wouldFailAgain := idle > 0 && failsEveryRound(err)
	if idle >= maxRounds || wouldFailAgain {
		fl.ending = true
	}
	return fl.ending
}

// failsEveryRound reports whether another round would end with the same error: all sources are blocked for
// having sent corrupt content, or all that have the blob report another size.
func failsEveryRound(err *SourcesError) bool { return err.Is(ErrBadSource) || err.Is(ErrSize) }

// setSource sets the source and the error that the flight's Progress reports.
func (fl *flight) setSource(s Source, err error) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.source = s
	fl.lastErr = err
}

// runRound tries each source once. It returns nil when the blob is committed, a *SourcesError if every source
// has failed, and errRerouted if it was interrupted. After any other error, no round can help.
func (fl *flight) runRound(req Request) error {
	// An earlier flight may have left all pieces in the spool.
	if fl.isComplete() {
		canRetry, err := fl.commit()
		if err == nil || !canRetry {
			return err
		}
	}

	failures := &SourcesError{Digest: fl.digest}
	awaitsMember := false
	for _, choose := range fl.fetcher.sourceChoosers() {
		sources, err := choose(fl.ctx, req)
		if err != nil {
			failures.add(Source{}, fmt.Errorf("choosing sources: %w", err))
			continue
		}
		for _, src := range fl.fetcher.penalties.reorder(sources, fl.claim()) {
			err := fl.fetchFrom(src, req)
			var failed *sourceError
			// Only a sourceError leads to the next source. Success (nil) and all other errors end the round.
			if !errors.As(err, &failed) {
				return err
			}
			failures.add(src, failed.err)
			if !src.Upstream && errors.Is(failed.err, ErrLater) {
				awaitsMember = true
			}
		}

		// Skip the second chooser, FetcherConfig.Resort, if a budget has stopped the link or if the blob is a
		// delta. Resort is only for content that the usual sources have lost.
		if _, stopped := StopOf(failures); stopped || req.Delta != (Delta{}) {
			break
		}
	}

	// If another member of the group has answered ErrLater, this flight still depends on that member during the
	// pause before the next round. So no member may wait for this flight meanwhile, or they could wait in a circle.
	fl.fromMember.Store(awaitsMember)
	return failures
}

// sourceError is the failure of one source. Another source may succeed.
type sourceError struct{ err error }

func (e *sourceError) Error() string { return e.err.Error() }

func (e *sourceError) Unwrap() error { return e.err }

// fetchFrom gets the missing bytes from one source, as a delta if possible, and commits the blob. It returns a
// *sourceError if another source may help. Any other error ends the round.
func (fl *flight) fetchFrom(src Source, req Request) error {
	if t := fl.fetcher.penalties.blockedUntil(src, fl.claim()); !t.IsZero() {
		return &sourceError{fmt.Errorf("%w: not asked again before %s", ErrBadSource,
			t.UTC().Format(time.RFC3339))}
	}

	rebuilt, err := fl.rebuild(src, req)
	if rebuilt {
		return nil
	}
	if err == nil {
		err = src.Blame(fl.downloadFrom(src, req))
	}

	// These results do not count as failures of the source: the flight was cancelled, the error is this site's
	// own, or the source will have the blob later.
	if fl.ctx.Err() != nil {
		return context.Cause(fl.ctx)
	}
	var local *localError
	if errors.As(err, &local) {
		return local.err
	}
	if errors.Is(err, ErrLater) {
		return &sourceError{err}
	}

	if err != nil {
		return fl.handleFailedSource(src, err)
	}

	// The download is complete. If the content does not match its digest, another source may help.
	canRetry, err := fl.commit()
	if err != nil && canRetry {
		return &sourceError{fmt.Errorf("%w: %w", ErrBadSource, err)}
	}
	return err
}

// handleFailedSource counts and logs the failure of a source. It returns a *sourceError, unless the flight
// can't continue.
func (fl *flight) handleFailedSource(src Source, err error) error {
	fl.fetcher.metrics.errors.WithLabelValues(errorKind(err)).Inc()
	fl.fetcher.log.Debug("source failed", "digest", fl.digest, "source", src.Site, "error", err)
	if !errors.Is(err, errDataLoss) {
		return &sourceError{err}
	}

	if fatalErr := fl.handleCorruptSource(src, err); fatalErr != nil {
		return fatalErr
	}
	return &sourceError{fmt.Errorf("%w: %w", ErrBadSource, err)}
}

func (fl *flight) isComplete() bool { return len(fl.content.Missing()) == 0 }

// commit verifies and commits the complete blob. If the content does not match the digest, commit penalizes
// every source that sent a part, so that it is not asked for the blob for some time. Unless the flight is a
// passage, it then starts a new ingest and returns canRetry = true.
func (fl *flight) commit() (canRetry bool, err error) {
	err = fl.content.Commit()
	switch {
	case err == nil:
		fl.mu.Lock()
		fl.content = nil
		for s := range fl.bytesBySource {
			fl.fetcher.penalties.clear(s, fl.claim())
		}
		fl.mu.Unlock()
		fl.markStarted()
		return false, nil
	case !errors.Is(err, store.ErrDigestMismatch):
		return false, fmt.Errorf("committing %s: %w", fl.digest, err)
	}

	// The content is corrupt, and it is not known which source sent the corrupt part.
	var names []string
	var bytes int64
	fl.mu.Lock()
	for s, n := range fl.bytesBySource {
		fl.fetcher.penalties.penalize(s, fl.claim(), penaltyFirst)
		names = append(names, s.Site)
		bytes += n
	}
	fl.mu.Unlock()

	slices.Sort(names)
	fl.fetcher.metrics.resent.WithLabelValues(resentMismatch).Add(float64(bytes))
	fl.fetcher.log.Warn("content does not match its digest; dropped", "digest", fl.digest, "sources", names)

	if fl.isPassage { // the reader of the window has already read most of the content
		return false, fmt.Errorf("%w: %w, with content from %s", ErrCorrupt, err, strings.Join(names, ", "))
	}
	if rerr := fl.reopen(); rerr != nil {
		return false, rerr
	}
	return true, fmt.Errorf("%w, with content from %s", err, strings.Join(names, ", "))
}

// handleCorruptSource is called when a source reports that the content it sent is corrupt. It penalizes the
// source, and drops the flight's content if the source has sent any of it. An error ends the flight.
func (fl *flight) handleCorruptSource(src Source, cause error) error {
	fl.fetcher.penalties.penalize(src, fl.claim(), penaltySelfReported)

	fl.mu.Lock()
	sent := fl.bytesBySource[src]
	var bytes int64
	for _, n := range fl.bytesBySource {
		bytes += n
	}
	fl.mu.Unlock()

	if sent == 0 {
		return nil // none of the content is from this source
	}
	fl.fetcher.metrics.resent.WithLabelValues(resentMismatch).Add(float64(bytes))
	return fl.dropContent(cause)
}

// dropContent drops all bytes that have arrived, since some of them are corrupt, and starts a new ingest. A
// passage can't start again, so it gets an error. An error ends the flight.
func (fl *flight) dropContent(cause error) error {
	fl.assembler = newAssembler(fl.size)
	if fl.isPassage {
		return fmt.Errorf("%w: %w", ErrCorrupt, cause)
	}
	if err := fl.content.Abort(fmt.Errorf("%w: %w", ErrCorrupt, cause)); err != nil {
		fl.fetcher.log.Warn("dropping corrupt content", "digest", fl.digest, "error", err)
	}
	return fl.reopen()
}
