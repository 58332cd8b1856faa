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
		bytesBefore := fl.arrivedBytes.Load()
		roundErr := fl.runRound(fl.request(round))
		if roundErr == nil {
			return nil
		}
		if fl.ctx.Err() != nil {
			return context.Cause(fl.ctx)
		}

		if errors.Is(roundErr, errRerouted) {
			if fl.takeYieldRequest() {
				return errYielded // a flight of a higher priority needs this flight's space in the spool
			}
			continue // the next round chooses the sources again
		}
		var sourcesErr *SourcesError
		if !errors.As(roundErr, &sourcesErr) {
			return roundErr // the error is not from the sources, so another round can't help
		}

		// Every source has failed. The flight now gives up, or pauses before the next round.
		fl.setSource(Source{} /* no current source */, roundErr)
		if err := fl.budgetFailure(roundErr); err != nil {
			return err
		}
		if errors.Is(roundErr, ErrLater) {
			if err := fl.waitForLaterSource(); err != nil {
				return err
			}
			continue
		}

		if fl.arrivedBytes.Load() > bytesBefore {
			idle = 0
		} else {
			idle++
		}
		if ending := fl.markEndingIfHopeless(idle, sourcesErr); ending {
			return roundErr
		}
		if err := fl.pause(pauseAfterRound(idle)); err != nil {
			return err
		}
	}
}

// budgetFailure returns the error with which the flight fails if a round has failed because a budget has
// stopped a link. It returns nil if the flight continues.
func (fl *flight) budgetFailure(roundErr error) error {
	stop, isStopped := StopOf(roundErr)
	if !isStopped {
		return nil
	}
	if fl.isPassage && fl.hasStarted() {
		return nil // failing would lose the content of the window
	}
	// The error also says when this site last imported content from a seed disk.
	return fl.fetcher.withImport(stop)
}

// waitForLaterSource pauses after a source has answered ErrLater. If nothing has arrived yet, it ends the
// attempt with errNothingYet instead, so that the flight waits without holding a slot or space in the spool.
func (fl *flight) waitForLaterSource() error {
	if !fl.hasStarted() {
		return errNothingYet
	}
	return fl.waitToAskAgain()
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

// roundFailures collects the failures of the sources in one round.
type roundFailures struct {
	err *SourcesError
	// awaitsMember is true if another member of the group has answered ErrLater.
	awaitsMember bool
}

// runRound tries each source once. It returns nil when the blob is committed, a *SourcesError if every source
// has failed, and errRerouted if it was interrupted. After any other error, no round can help.
func (fl *flight) runRound(req Request) error {
	// An earlier flight may have left all pieces in the spool. Then the sources are needed only if these pieces
	// turn out to be corrupt.
	if fl.isComplete() {
		if canRetry, err := fl.commit(); !canRetry {
			return err
		}
	}

	failures := roundFailures{err: &SourcesError{Digest: fl.digest}}
	for _, choose := range fl.fetcher.sourceChoosers() {
		sources, err := choose(fl.ctx, req)
		if err != nil {
			failures.err.add(Source{}, fmt.Errorf("choosing sources: %w", err))
			continue
		}
		if allFailed, err := fl.trySources(sources, req, &failures); !allFailed {
			return err
		}
		if !mayUseLastResort(req, failures.err) {
			break
		}
	}

	// A flight that awaits another member still depends on it during the pause before the next round. So no
	// member may wait for this flight meanwhile, or they could wait in a circle.
	fl.fromMember.Store(failures.awaitsMember)
	return failures.err
}

// trySources tries one source after another, and adds those that fail to failures. It stops early if the blob is
// committed (err is nil), or at an error that is not a failure of the source.
func (fl *flight) trySources(sources []Source, req Request, failures *roundFailures) (allFailed bool, err error) {
	// The sources that have sent corrupt content for this blob come last.
	for _, src := range fl.fetcher.penalties.reorder(sources, fl.claim()) {
		err := fl.fetchFrom(src, req)
		if err == nil {
			return false, nil
		}
		var failed *sourceError
		if !errors.As(err, &failed) {
			return false, err
		}

		failures.err.add(src, failed.err)
		if !src.Upstream && errors.Is(failed.err, ErrLater) {
			failures.awaitsMember = true
		}
	}
	return true, nil
}

// mayUseLastResort reports whether a round goes on to the sites of FetcherConfig.Resort after the usual sources
// have failed. Those sites are only for content that the usual sources have lost. So they are not asked if a
// budget has stopped the link, or for a delta.
func mayUseLastResort(req Request, failures *SourcesError) bool {
	_, isStopped := StopOf(failures)
	isDelta := req.Delta != (Delta{})
	return !isStopped && !isDelta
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
	if err != nil {
		return fl.handleFetchError(src, err)
	}

	if err := fl.downloadFrom(src, req); err != nil {
		// If the error says that some site's version is too old, Blame fills in the name of the source.
		return fl.handleFetchError(src, src.Blame(err))
	}
	if fl.ctx.Err() != nil {
		return context.Cause(fl.ctx)
	}

	// If the content does not match its digest, another source may help.
	canRetry, err := fl.commit()
	if canRetry {
		return &sourceError{fmt.Errorf("%w: %w", ErrBadSource, err)}
	}
	return err
}

// handleFetchError returns the result of fetchFrom after a rebuild or a download has failed. It holds the error
// against the source, unless the flight was cancelled, the error is this site's own, or the source will have
// the blob later.
func (fl *flight) handleFetchError(src Source, err error) error {
	var local *localError
	switch {
	case fl.ctx.Err() != nil:
		return context.Cause(fl.ctx)
	case errors.As(err, &local):
		return local.err
	case errors.Is(err, ErrLater):
		return &sourceError{err}
	}
	return fl.handleFailedSource(src, err)
}

// handleFailedSource counts and logs the failure of a source. It returns a *sourceError, unless the flight
// can't continue.
func (fl *flight) handleFailedSource(src Source, err error) error {
	fl.fetcher.metrics.errors.WithLabelValues(errorKind(err)).Inc()
	fl.fetcher.log.Debug("source failed", "digest", fl.digest, "source", src.Site, "error", err)
	reportsOwnCorruption := errors.Is(err, errDataLoss)
	if !reportsOwnCorruption {
		return &sourceError{err}
	}

	if fatalErr := fl.handleCorruptSource(src, err); fatalErr != nil {
		return fatalErr
	}
	return &sourceError{fmt.Errorf("%w: %w", ErrBadSource, err)}
}

func (fl *flight) isComplete() bool { return len(fl.content.Missing()) == 0 }

// commit verifies and commits the complete blob. canRetry is true if the content was corrupt, and the flight
// has started a new ingest to get it again. err is then the mismatch. Any other error is final.
func (fl *flight) commit() (canRetry bool, err error) {
	err = fl.content.Commit()
	if errors.Is(err, store.ErrDigestMismatch) {
		return fl.handleMismatch(err)
	}
	if err != nil {
		return false, fmt.Errorf("committing %s: %w", fl.digest, err)
	}

	fl.mu.Lock()
	fl.content = nil
	for s := range fl.bytesBySource {
		fl.fetcher.penalties.clear(s, fl.claim())
	}
	fl.mu.Unlock()
	fl.markStarted()
	return false, nil
}

// handleMismatch returns the result of commit if the content does not match its digest. It is not known which
// source sent the corrupt part. So every source that sent a part is penalized: it is not asked for the blob for
// some time.
func (fl *flight) handleMismatch(mismatch error) (canRetry bool, err error) {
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
		return false, fmt.Errorf("%w: %w, with content from %s", ErrCorrupt, mismatch, strings.Join(names, ", "))
	}
	if err := fl.reopen(); err != nil {
		return false, err
	}
	return true, fmt.Errorf("%w, with content from %s", mismatch, strings.Join(names, ", "))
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
