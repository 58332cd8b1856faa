package deltas

import (
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
)

// This file has the rules that choose between a delta and its layer. They are pure functions of the facts. An attempt
// gathers the facts, and asks again whenever it has learned more.

const (
	// The bytes of a link cost money if it has a limit, or carries less than slowLink bytes per second. There, an
	// ordinary layer may arrive up to maxGrace later, if that saves most of its bytes. That is enough for a large delta
	// on machines whose other programs use all cores.
	slowLink = 50e6 / 8
	maxGrace = 5 * time.Minute
	// Without patience, a delta may take at most maxSlowdown times as long as its layer.
	maxSlowdown = 1.1
	// A layer without patience gets no delta if it crosses the link within shortTransfer, or at more than fastLink bytes
	// per second. No processor rebuilds layers that fast.
	shortTransfer = 150 * time.Millisecond
	fastLink      = 25 << 20
	// minSlack is the delay that every step is allowed.
	minSlack = 500 * time.Millisecond

	// A base that is not known to be similar is a guess. Trying it takes the source about guessTime, and the time to
	// read the base at guessSpeed bytes per second. The layer must need guessFactor times as long on the link.
	guessTime   = 100 * time.Millisecond
	guessSpeed  = 50e6
	guessFactor = 5
	// minUnrelatedLayer is the smallest layer for which an unrelated base is tried. On a busy machine every link seems slow, and
	// the first question costs an agent the test of all its encoders.
	minUnrelatedLayer = 1 << 20
)

// facts is what is known about a layer at one moment.
type facts struct {
	always      bool  // the site has "delta: always", so time does not matter
	rate        int64 // of the link, in bytes per second; 0: not known
	limited     bool  // a budget or a configured limit applies
	priority    transferv1.Priority
	clientWaits bool          // a client waits for the layer
	overtakes   bool          // blobs of a lower priority are being fetched
	graceUsed   time.Duration // how much of the patience is used
	layerBytes  int64         // the bytes that the layer still lacks
	otherBytes  int64         // the bytes of the other blobs that do not come after it

	base  *candidate  // nil: none is chosen yet
	offer *offerFacts // nil: the source has not been asked about the base yet
}

// offerFacts is what a source has said about a delta.
type offerFacts struct {
	made        bool          // otherwise the other fields are estimates
	size        int64         // the bytes that this site still lacks of it
	computeTime time.Duration // until it is made and applied
}

// verdict says how a layer continues.
type verdict int

const (
	// takeLayer ends the attempt, and the layer travels whole.
	takeLayer verdict = iota
	// tryBoth lets the source make the delta, but downloads the layer meanwhile.
	tryBoth
	// takeDelta continues with the next step towards the delta.
	takeDelta
)

// decide returns how a layer continues.
func decide(f facts) verdict {
	switch {
	case f.layerBytes == 0:
		return takeLayer
	case f.offer != nil:
		return f.decideByOffer()
	case f.always:
		return takeDelta
	case f.base != nil:
		return f.decideByBase()
	}
	return f.decideByLink()
}

// decideByLink decides whether to look for a base at all.
func (f facts) decideByLink() verdict {
	layerTime := f.transferTime(f.layerBytes)
	switch {
	case f.rate == 0:
		return takeLayer
	case f.overtakes && layerTime < minSlack: // each answer waits behind the backlog, and would take longer than the layer
		return takeLayer
	case f.graceLeft() > 0:
		return takeDelta
	case f.rate > fastLink || layerTime < shortTransfer:
		return takeLayer
	}
	return takeDelta
}

// decideByBase decides whether to ask the source about a base.
func (f facts) decideByBase() verdict {
	tryTime := guessTime + timeFor(f.base.Size, guessSpeed)
	switch {
	case f.base.similarity > 0:
		return takeDelta
	case f.base.unrelated && (f.priority == transferv1.Priority_PRIORITY_URGENT || f.layerBytes < minUnrelatedLayer):
		return takeLayer // such a delta only compresses the layer a little better
	case f.transferTime(f.layerBytes) < guessFactor*tryTime:
		return takeLayer
	}
	return takeDelta
}

// decideByOffer decides whether to wait for an offered delta, or to fetch one that is made.
func (f facts) decideByOffer() verdict {
	// An estimate is made from the starts of both layers, so a delta may be much smaller than it says.
	mayBeSmaller := !f.offer.made && f.deltaPays(0)
	switch {
	case f.deltaPays(f.offer.size):
		return takeDelta
	case !mayBeSmaller:
		return takeLayer
	case f.always:
		return takeDelta
	case f.base.similarity > 0:
		return tryBoth
	case f.base.unrelated || f.offer.computeTime > f.transferTime(f.layerBytes):
		return takeLayer
	}
	return tryBoth
}

// deltaPays reports whether a delta of the given size is better than the rest of the layer.
func (f facts) deltaPays(size int64) bool {
	if float64(size) >= layerdelta.MaxDeltaShare*float64(f.layerBytes) {
		return false
	}
	if f.always {
		return true
	}
	deltaTime := f.offer.computeTime + f.transferTime(size)
	// While the processors work, the link carries the other blobs.
	aboutAsSoon := float64(deltaTime) <= maxSlowdown*float64(f.transferTime(f.layerBytes+f.otherBytes))
	worthWaiting := size < f.layerBytes/2 && deltaTime <= f.transferTime(f.layerBytes)+f.graceLeft()
	return aboutAsSoon || worthWaiting
}

// downloadsDuringSearch reports whether the link carries the layer while the site searches for a base. That wastes bytes if
// there is one, as an update of a repository usually has. But a pause makes the connections speed up a second time.
// isUpdate reads many manifests, so it is called only if it matters.
func (f facts) downloadsDuringSearch(isUpdate func() bool) bool {
	return f.bytesAreFree() && !isUpdate()
}

// shouldAwaitBase reports whether a layer waits for its base, which is arriving with some priority and lacks some bytes. That
// must save most of the layer's bytes, and the base must come about as soon as the layer would.
func (f facts) shouldAwaitBase(basePriority transferv1.Priority, baseBytesLeft, expectedDelta int64) bool {
	// On a fast link, a limit justifies this wait only while the layer has patience.
	bytesMatter := f.always || f.rate < slowLink || f.graceLeft() > 0
	ranksAsHigh := basePriority >= f.priority
	if f.clientWaits {
		ranksAsHigh = basePriority > f.priority
	}
	comesAsSoon := ranksAsHigh && baseBytesLeft <= 2*f.layerBytes
	return bytesMatter && comesAsSoon && expectedDelta < f.layerBytes/2
}

// graceLeft returns how much later than without a delta the layer may still arrive. Pulls, rollouts and urgent layers have none.
func (f facts) graceLeft() time.Duration {
	isRolloutOrUrgent := f.priority >= transferv1.Priority_PRIORITY_ROLLOUT
	if f.clientWaits || isRolloutOrUrgent || f.bytesAreFree() {
		return 0
	}
	return max(maxGrace-f.graceUsed, 0)
}

// bytesAreFree reports whether the time matters more than the bytes on this link.
func (f facts) bytesAreFree() bool { return !f.always && f.rate >= slowLink && !f.limited }

// slack returns how much later than planned a step may end, once there is no patience left.
func (f facts) slack() time.Duration { return minSlack + f.transferTime(f.layerBytes/10+f.otherBytes) }

// answerTimeout returns how long a layer without patience waits for the answer to a question. On a busy link each answer waits
// behind content. So it waits no longer than the whole layer would take.
func (f facts) answerTimeout() time.Duration {
	return min(f.slack(), f.transferTime(f.layerBytes+f.otherBytes))
}

func (f facts) transferTime(bytes int64) time.Duration { return timeFor(bytes, f.rate) }

func timeFor(bytes, rate int64) time.Duration { return seconds(float64(bytes) / float64(max(rate, 1))) }
