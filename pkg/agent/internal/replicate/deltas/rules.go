package deltas

import (
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
)

// This file has the rules by which a site chooses between a delta and the whole layer. They are pure functions
// of the facts. An attempt gathers the facts, and calls decide again whenever it has learned more.
//
// A delta saves bytes on the link, but takes processor time at both ends. Where bytes are expensive, an
// ordinary layer has a grace period: the time by which it may arrive later than a plain download, if that
// saves most of its bytes. Without a grace period, a delta must be about as fast as the layer.

const (
	// slowLink is 50 Mbit/s, in bytes per second. Bytes count as expensive on a link that is slower, and on any link
	// with a bandwidth limit.
	slowLink = 50e6 / 8
	// maxGrace is the full grace period. It is enough for a large delta on machines whose other programs use all cores.
	maxGrace = 5 * time.Minute

	// maxSlowdown is how many times as long as the whole layer a delta may take without a grace period.
	maxSlowdown = 1.1

	// A layer without a grace period gets no delta if it crosses the link within shortTransfer, or at more than fastLink
	// bytes per second. No processor rebuilds layers that fast.
	shortTransfer = 150 * time.Millisecond
	fastLink      = 25 << 20

	// minSlack is the delay that is tolerated for every step.
	minSlack = 500 * time.Millisecond

	// A base that is not known to be similar is a guess. To try it, the source needs about guessTime, plus the time to
	// read the base at guessSpeed bytes per second. A guess is tried only if the download of the layer would take at
	// least guessFactor times as long as the try.
	guessTime   = 100 * time.Millisecond
	guessSpeed  = 50e6
	guessFactor = 5

	// minUnrelatedLayer is the size of the smallest layer for which a base is tried that is known to be unrelated. The
	// rule above is not enough for small layers: on a busy machine every link seems slow, and before its first request
	// for a delta, an agent has to test all its encoders.
	minUnrelatedLayer = 1 << 20
)

// facts are the inputs of the rules: the current state of a layer, of its link, and of the attempt to get a
// delta.
type facts struct {
	always  bool  // the site has "delta: always", so time does not matter
	rate    int64 // the speed of the link in bytes per second, or 0 if it is unknown
	limited bool  // a budget or a configured limit applies to the link

	priority    transferv1.Priority
	clientWaits bool          // a client is waiting to pull the layer
	overtakes   bool          // blobs of a lower priority are being fetched too
	graceUsed   time.Duration // how much of the grace period has passed

	layerBytes int64 // the missing bytes of the layer
	otherBytes int64 // the missing bytes of the other blobs that have the same or a better rank on the link

	// base is the old layer from which the delta would start. It is nil until one is chosen.
	base  *candidate
	offer *offerFacts // nil until the source has made an offer for that base
}

// offerFacts describes the delta that a source has offered.
type offerFacts struct {
	made        bool          // the delta exists; if it does not, the other fields are estimates
	size        int64         // the bytes of the delta that this site has not received yet
	computeTime time.Duration // the time to finish making the delta, and to apply it
}

// verdict is the decision on how to continue with a layer.
type verdict int

const (
	// takeLayer ends the attempt, and the whole layer is fetched.
	takeLayer verdict = iota
	// tryBoth lets the source make the delta, and downloads the layer in the meantime.
	tryBoth
	// takeDelta continues with the next step towards the delta.
	takeDelta
)

// decide returns the verdict for a layer. It applies the rule for the latest stage that the attempt has
// reached: it has an offer, or only a base, or neither.
func decide(f facts) verdict {
	switch {
	case f.layerBytes == 0:
		return takeLayer // the whole layer has arrived already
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
		// The speed of the link is unknown.
		return takeLayer
	case f.overtakes && layerTime < minSlack:
		// Each answer of the source would wait behind the other blobs, and take longer than the layer itself.
		return takeLayer
	case f.graceLeft() > 0:
		// The layer may still be delayed to save bytes.
		return takeDelta
	case f.rate > fastLink || layerTime < shortTransfer:
		// The download is faster than any rebuild.
		return takeLayer
	}
	return takeDelta
}

// decideByBase decides whether to ask the source about a base. A base is similar, known to be unrelated, or
// neither if that is unknown.
func (f facts) decideByBase() verdict {
	if f.base.isSimilar() {
		return takeDelta
	}

	// A delta from an unrelated base only compresses the layer a little better, so an urgent or small layer is
	// fetched whole.
	isUrgentOrSmall := f.priority == transferv1.Priority_PRIORITY_URGENT || f.layerBytes < minUnrelatedLayer
	if f.base.unrelated && isUrgentOrSmall {
		return takeLayer
	}

	// The base is only a guess. Try it only if that takes little time compared with the download.
	tryTime := guessTime + timeFor(f.base.Size, guessSpeed)
	if f.transferTime(f.layerBytes) < guessFactor*tryTime {
		return takeLayer
	}
	return takeDelta
}

// decideByOffer decides whether to wait for an offered delta, or to fetch it if it is made.
func (f facts) decideByOffer() verdict {
	if f.isDeltaWorthwhile(f.offer.size) {
		return takeDelta
	}

	// An estimate is based only on the starts of both layers, so the real delta may be much smaller. That
	// matters only if an empty delta would be worthwhile.
	mayPayOnceMade := !f.offer.made && f.isDeltaWorthwhile(0 /* size */)
	if !mayPayOnceMade {
		return takeLayer
	}
	return f.decideByPoorEstimate()
}

// decideByPoorEstimate decides about a delta that is not worthwhile at its estimated size, but may be at its
// real size.
func (f facts) decideByPoorEstimate() verdict {
	switch {
	case f.always:
		// Time does not matter, so wait for the real size.
		return takeDelta
	case f.base.isSimilar():
		// The base is similar, so the real delta may be small enough.
		return tryBoth
	case f.base.unrelated || f.offer.computeTime > f.transferTime(f.layerBytes):
		// The base is unrelated, or the computation alone takes longer than the download.
		return takeLayer
	}

	// Nothing is known about the base, and the delta could be ready before the download ends.
	return tryBoth
}

// isDeltaWorthwhile reports whether fetching size more bytes of the offered delta is better than fetching the rest of
// the layer.
func (f facts) isDeltaWorthwhile(size int64) bool {
	if float64(size) >= layerdelta.MaxDeltaShare*float64(f.layerBytes) {
		return false
	}
	if f.always {
		return true
	}

	deltaTime := f.offer.computeTime + f.transferTime(size)
	// While the processors work on the delta, the link is not idle: it carries the other blobs.
	aboutAsSoon := float64(deltaTime) <= maxSlowdown*float64(f.transferTime(f.layerBytes+f.otherBytes))

	// During the grace period, a slower delta is also accepted if it saves more than half of the bytes.
	worthWaiting := size < f.layerBytes/2 && deltaTime <= f.transferTime(f.layerBytes)+f.graceLeft()
	return aboutAsSoon || worthWaiting
}

// downloadsDuringSearch reports whether the download of the layer continues while the site searches for a
// base. That wastes bytes if a base is found, which is usual for an update of an existing repository. But
// after a pause, the connections would need time to reach their full speed again.
//
// isUpdate reads many manifests, so it is called only if its result matters.
func (f facts) downloadsDuringSearch(isUpdate func() bool) bool {
	return f.bytesAreFree() && !isUpdate()
}

// shouldAwaitBase reports whether a layer should wait for a base that is still arriving. The base has the
// priority basePriority, and baseBytesLeft of its bytes are missing. The delta, of the size expectedDelta,
// must save most of the layer's bytes, and the base must arrive about as soon as the layer would.
func (f facts) shouldAwaitBase(basePriority transferv1.Priority, baseBytesLeft, expectedDelta int64) bool {
	// On a fast link, a bandwidth limit justifies this wait only during the grace period.
	bytesMatter := f.always || f.rate < slowLink || f.graceLeft() > 0

	comesAsSoon := f.isServedNoLater(basePriority) && baseBytesLeft <= 2*f.layerBytes

	return bytesMatter && comesAsSoon && expectedDelta < f.layerBytes/2
}

// isServedNoLater reports whether the link serves a blob of the given priority no later than this layer.
func (f facts) isServedNoLater(priority transferv1.Priority) bool {
	if f.clientWaits {
		// With a waiting client, the same priority is not enough.
		return priority > f.priority
	}
	return priority >= f.priority
}

// graceLeft returns the rest of the grace period: how much later than without a delta the layer may still
// arrive. Layers for pulls, rollouts and urgent images have no grace period, and neither has any layer on a
// link whose bytes are free.
func (f facts) graceLeft() time.Duration {
	isRolloutOrUrgent := f.priority >= transferv1.Priority_PRIORITY_ROLLOUT
	if f.clientWaits || isRolloutOrUrgent || f.bytesAreFree() {
		return 0
	}
	return max(maxGrace-f.graceUsed, 0)
}

// bytesAreFree reports whether time matters more than bytes on this link, because it is fast and has no limit.
func (f facts) bytesAreFree() bool { return !f.always && f.rate >= slowLink && !f.limited }

// slack returns how much later than planned a step may end, once the grace period is over. It is minSlack plus
// the time that the link needs for a tenth of the layer and for the other blobs.
func (f facts) slack() time.Duration { return minSlack + f.transferTime(f.layerBytes/10+f.otherBytes) }

// answerTimeout returns how long a layer without a grace period waits for an answer of the source. On a busy
// link each answer waits behind content, so the timeout is no longer than the whole layer would take.
func (f facts) answerTimeout() time.Duration {
	return min(f.slack(), f.transferTime(f.layerBytes+f.otherBytes))
}

// transferTime returns how long the link needs for a number of bytes.
func (f facts) transferTime(bytes int64) time.Duration { return timeFor(bytes, f.rate) }

// timeFor returns how long a number of bytes take at a rate in bytes per second. A rate of 0 counts as 1.
func timeFor(bytes, rate int64) time.Duration { return seconds(float64(bytes) / float64(max(rate, 1))) }
