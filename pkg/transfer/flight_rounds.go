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

const (
	// idleRounds is how many rounds over all sources, for each distinct request, may bring nothing before a
	// flight fails.
	idleRounds = 3
	pauseFirst = 200 * time.Millisecond
	pauseMax   = 2 * time.Second
	// pauseBusy is the pause after a round that brought some content.
	pauseBusy = 50 * time.Millisecond
)

// rounds asks the sources in turn until the blob is committed, or returns the error that ends the flight.
func (fl *flight) rounds() error {
	idle := 0
	for n := 0; ; n++ {
		before := fl.have.Load()
		err := fl.round(fl.request(n))
		if err == nil {
			return nil
		}
		var se *SourcesError
		switch {
		case fl.ctx.Err() != nil:
			return context.Cause(fl.ctx)
		case errors.Is(err, errRerouted) && fl.yields():
			return errYielded
		case errors.Is(err, errRerouted):
			continue
		case !errors.As(err, &se):
			return err
		}
		fl.setSource(Source{}, err)
		if stop, ok := StopOf(err); ok && !(fl.passing && fl.hasStarted()) { // a window would lose its content
			return fl.f.withImport(stop)
		}
		if errors.Is(err, ErrLater) {
			if !fl.hasStarted() {
				return errNothingYet
			}
			if err := fl.waitLater(); err != nil {
				return err
			}
			continue
		}
		wait := pauseBusy
		if fl.have.Load() <= before {
			wait = min(pauseFirst<<min(idle, 8), pauseMax)
			idle++
		} else {
			idle = 0
		}
		if fl.shouldFail(idle, se) {
			return err
		}
		if err := fl.pause(wait); err != nil {
			return err
		}
	}
}

// request returns the holder's request to use in a round. Holders take turns, because a source may refuse one
// purpose and accept another.
func (fl *flight) request(round int) Request {
	fl.f.mu.Lock()
	defer fl.f.mu.Unlock()
	return fl.reqs[round%len(fl.reqs)]
}

// shouldFail decides whether the flight fails. If it does, no caller can join it any more.
func (fl *flight) shouldFail(idle int, err *SourcesError) bool {
	fl.f.mu.Lock()
	defer fl.f.mu.Unlock()
	maxRounds := idleRounds * len(fl.reqs)
	if fl.passing {
		maxRounds *= idlePassage
	}
	if idle >= maxRounds || idle > 0 && (err.Is(ErrBadSource) || err.Is(ErrSize)) {
		fl.ending = true
	}
	return fl.ending
}

func (fl *flight) setSource(s Source, err error) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.source = s
	fl.lastErr = err
}

// round tries each source once. It returns nil when the blob is committed, a *SourcesError if another round
// may help, and any other error if none can.
func (fl *flight) round(req Request) error {
	if fl.complete() {
		again, err := fl.commit()
		if err == nil || !again {
			return err
		}
	}
	all := &SourcesError{Digest: fl.digest}
	awaitsMember := false
	for _, choose := range fl.f.choices() {
		sources, err := choose(fl.ctx, req)
		if err != nil {
			all.add(Source{}, fmt.Errorf("choosing sources: %w", err))
			continue
		}
		for _, src := range fl.f.bad.reorder(sources, fl.claim()) {
			err := fl.fetchFrom(src, req)
			var failed *sourceError
			if !errors.As(err, &failed) {
				return err
			}
			all.add(src, failed.err)
			if !src.Upstream && errors.Is(failed.err, ErrLater) {
				awaitsMember = true
			}
		}
		if _, stopped := StopOf(all); stopped || req.Delta != (Delta{}) {
			break // the content is not lost
		}
	}
	fl.fromMember.Store(awaitsMember) // that member must not follow this flight during the pause
	return all
}

// sourceError is the failure of one source. Another source may succeed.
type sourceError struct{ err error }

func (e *sourceError) Error() string { return e.err.Error() }

func (e *sourceError) Unwrap() error { return e.err }

// fetchFrom gets what is missing from one source and commits the blob. It returns a *sourceError if another
// source may help; any other error is final.
func (fl *flight) fetchFrom(src Source, req Request) error {
	if t := fl.f.bad.until(src, fl.claim()); !t.IsZero() {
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
		fl.f.metrics.errors.WithLabelValues(errorKind(err)).Inc()
		fl.f.log.Debug("source failed", "digest", fl.digest, "source", src.Site, "error", err)
		if errors.Is(err, errDataLoss) {
			if derr := fl.handleCorruptSource(src, err); derr != nil {
				return derr
			}
			err = fmt.Errorf("%w: %w", ErrBadSource, err)
		}
		return &sourceError{err}
	}
	again, err := fl.commit()
	if err != nil && again {
		return &sourceError{fmt.Errorf("%w: %w", ErrBadSource, err)}
	}
	return err
}

func (fl *flight) complete() bool { return len(fl.in.Missing()) == 0 }

// commit verifies the complete blob. After a mismatch it penalizes every source that sent a part, starts a
// new ingest and returns again = true.
func (fl *flight) commit() (again bool, err error) {
	err = fl.in.Commit()
	switch {
	case err == nil:
		fl.mu.Lock()
		fl.in = nil
		for s := range fl.gave {
			fl.f.bad.clear(s, fl.claim())
		}
		fl.mu.Unlock()
		fl.start()
		return false, nil
	case !errors.Is(err, store.ErrDigestMismatch):
		return false, fmt.Errorf("committing %s: %w", fl.digest, err)
	}
	var names []string
	var bytes int64
	fl.mu.Lock()
	for s, n := range fl.gave {
		fl.f.bad.mark(s, fl.claim(), penaltyFirst)
		names = append(names, s.Site)
		bytes += n
	}
	fl.mu.Unlock()
	slices.Sort(names)
	fl.f.metrics.resent.WithLabelValues(resentMismatch).Add(float64(bytes))
	fl.f.log.Warn("content does not match its digest; dropped", "digest", fl.digest, "sources", names)
	if fl.passing { // the reader already has most of it
		return false, fmt.Errorf("%w: %w, with content from %s", ErrCorrupt, err, strings.Join(names, ", "))
	}
	if rerr := fl.reopen(); rerr != nil {
		return false, rerr
	}
	return true, fmt.Errorf("%w, with content from %s", err, strings.Join(names, ", "))
}

// handleCorruptSource is called when a source reports that the content it sent is corrupt.
func (fl *flight) handleCorruptSource(src Source, cause error) error {
	fl.f.bad.mark(src, fl.claim(), penaltyOwnWord)
	fl.mu.Lock()
	sent := fl.gave[src]
	var bytes int64
	for _, n := range fl.gave {
		bytes += n
	}
	fl.mu.Unlock()
	if sent == 0 {
		return nil // none of the content is from this source
	}
	fl.f.metrics.resent.WithLabelValues(resentMismatch).Add(float64(bytes))
	return fl.dropContent(cause)
}

// dropContent drops all that has arrived, since some of it is corrupt. An error ends the flight.
func (fl *flight) dropContent(cause error) error {
	fl.parts = newAssembler(fl.size)
	if fl.passing {
		return fmt.Errorf("%w: %w", ErrCorrupt, cause)
	}
	if err := fl.in.Abort(fmt.Errorf("%w: %w", ErrCorrupt, cause)); err != nil {
		fl.f.log.Warn("dropping corrupt content", "digest", fl.digest, "error", err)
	}
	return fl.reopen()
}
