package deltas

import (
	"context"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// maxBases is the maximum number of bases about which an attempt asks the source.
	maxBases = 3
	// basePollInterval is the interval at which an attempt checks on a base that is still arriving.
	basePollInterval = 250 * time.Millisecond
	// baseStall is the time without progress of that base after which the attempt stops waiting.
	baseStall = time.Minute
)

// chooseBases returns the first candidates that this site really has, up to maxBases. As long as it has found
// none, it may wait for a candidate that is still arriving. It first reports this step for the progress
// display.
func (a *attempt) chooseBases(ctx context.Context, candidates []candidate) (bases []candidate) {
	a.SetStep(transferv1.DeltaStep_DELTA_STEP_BASE)
	for _, c := range candidates {
		isAvailable := a.hasBase(ctx, c)
		if !isAvailable && len(bases) == 0 {
			isAvailable = a.awaitBase(ctx, c)
		}
		if isAvailable {
			bases = append(bases, c)
		}
		if len(bases) == maxBases {
			break
		}
	}
	return bases
}

// hasBase reports whether this site can read a candidate now. A layer that has just arrived may be only in the
// spool.
func (a *attempt) hasBase(ctx context.Context, c candidate) bool {
	if a.inSpool(c.Digest) && !a.Content.Desired.Catalog().Purged(c.Repository, c.Root) {
		return true
	}
	return a.usableBaseSize(ctx, c.layer) == c.Size
}

// awaitBase waits for a candidate that this site is fetching, if the wait is worthwhile. isAvailable reports
// whether the site has the candidate afterwards.
//
// This helps when several similar layers are requested at the same time. Only one of them crosses the link
// whole, and the others wait and use it as their base.
func (a *attempt) awaitBase(ctx context.Context, c candidate) (isAvailable bool) {
	flight, arriving := a.flightOf(c.Digest)
	if !arriving {
		// It may have arrived since the caller checked.
		return c.isSimilar() && a.hasBase(ctx, c)
	}
	if !a.isWorthWaiting(c, flight) || !a.trySetAwaited(c.Digest) {
		return false
	}
	defer a.trySetAwaited("" /* no layer */)
	return a.followArrival(ctx, c, flight)
}

// followArrival polls the transfer of a candidate, whose last known progress is flight. It returns true when the
// site has the candidate, and false if the transfer fails, stalls, or is no longer worth the wait.
func (a *attempt) followArrival(ctx context.Context, c candidate, flight transfer.Progress) (isAvailable bool) {
	lastProgress := time.Now()
	for time.Since(lastProgress) < baseStall {
		if !wait.Sleep(ctx, basePollInterval) {
			return false
		}
		// This wait does not use up the grace period, the time by which a delta may delay the layer, since the
		// base has to cross the link in any case.
		a.restartGrace(0 /* after */)

		current, isRunning := a.flightOf(c.Digest)
		if !isRunning {
			return a.hasBase(ctx, c)
		}
		if isComplete := current.Have == current.Size; isComplete && a.hasBase(ctx, c) {
			return true
		}
		if !a.isWorthWaiting(c, current) {
			return false
		}

		// A base that is itself being rebuilt from a delta receives no bytes for a while, but is not stalled.
		isReceiving := current.Have > flight.Have || current.Rate > 0
		if isReceiving || a.attemptFor(c.Digest) != nil {
			lastProgress = time.Now()
		}
		flight = current
	}
	return false
}

// isWorthWaiting reports whether the attempt should wait for a candidate. flight is the progress of the
// candidate's running transfer.
func (a *attempt) isWorthWaiting(c candidate, flight transfer.Progress) bool {
	ref := catalog.Ref{Repository: flight.Request.Repository, Tag: flight.Request.Tag}
	priority, bytesLeft := a.Content.Refs.Priority(ref)

	// The site may be fetching the candidate only for other sites. No delivery here then has bytes left to fetch.
	neededHere := bytesLeft > 0 || flight.Have == flight.Size
	if !neededHere || flight.Queued {
		return false
	}
	return a.facts().shouldAwaitBase(priority, flight.Size-flight.Have, a.expectedDeltaSize(c))
}

// trySetAwaited records the digest of the layer for which this attempt waits, or "" for none. It records nothing
// and returns false if that layer waits for this one, directly or through others, since both would then wait
// forever.
func (a *attempt) trySetAwaited(digest string) (ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()

	// Follow the chain of attempts that wait for each other.
	for other := a.attempts[digest]; other != nil; other = a.attempts[other.awaitedDigest] {
		if other == a {
			return false
		}
	}
	a.awaitedDigest = digest
	return true
}

// expectedDeltaSize estimates the size of the delta from a candidate, using only the similarity of the
// sketches.
func (a *attempt) expectedDeltaSize(c candidate) int64 {
	return int64((1 - c.similarity) * float64(a.Request.Size))
}
