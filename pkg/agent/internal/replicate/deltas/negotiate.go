package deltas

import (
	"cmp"
	"context"
	"errors"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// negotiate asks the source about the given bases, and stores the best offer in a.offer. It then has the
// source make that delta, and waits for it as long as decide prefers it to the whole layer. Afterwards a.offer
// may be nil, an estimate, or a delta that is made.
//
// An offer is the source's answer about the delta from one base. At first it is an estimate of the delta's
// size and of the time to make it. Once the source has made the delta, the offer also has its digest.
//
// Two times limit the waiting. The grace period is the time by which a delta may delay an ordinary layer, if
// it saves most of the bytes. The slack is the short delay that is tolerated for each step after that. The
// setting "delta: always" lifts both limits.
func (a *attempt) negotiate(ctx context.Context, bases []candidate) error {
	a.SetStep(transferv1.DeltaStep_DELTA_STEP_MAKE)
	if err := a.compareEstimates(ctx, bases); err != nil || a.offer == nil {
		return err
	}

	// After the deadline, the whole layer is downloaded while the source still works on the delta. Unless the
	// delta is clearly the better choice, that download starts at once.
	deadline := atOnce
	if f := a.facts(); decide(f) == takeDelta {
		deadline = time.Now().Add(seconds(a.offer.GetWaitSeconds()) + f.slack())
		a.earlyBase = a.unpackEarly(ctx, a.base.layer)
	}

	// Ask the source to make the delta. It answers when the delta is made, or after some seconds with a new
	// estimate.
	for a.hasPromisingEstimate() {
		offer, err := a.requestOffer(ctx, a.base, true /* shouldMake */, deadline)
		a.accept(a.base, offer)
		if err != nil {
			return err
		}
	}
	return nil
}

// atOnce is the deadline of a request beside which the download of the whole layer starts without any delay.
var atOnce = time.Time{}

// hasPromisingEstimate reports whether the current offer is still an estimate, and its delta is worth making.
func (a *attempt) hasPromisingEstimate() bool {
	if a.offer == nil || isMade(a.offer) {
		return false
	}
	return decide(a.facts()) != takeLayer
}

// compareEstimates asks the source for an estimate for one base after another, and accepts the best offer. It
// stops early if an offer is good enough, or the requests take too long.
func (a *attempt) compareEstimates(ctx context.Context, bases []candidate) error {
	began := time.Now()
	deadline := began.Add(a.facts().answerTimeout())

	for _, base := range bases {
		offer, err := a.requestOffer(ctx, base, false /* shouldMake */, deadline)
		if err != nil {
			return err
		}

		if a.isMuchBetter(offer) {
			a.accept(base, offer)
			// Other groups need this delta too, so the time to make it does not use up the grace period.
			if offer.GetShared() {
				a.restartGrace(seconds(offer.GetWaitSeconds()))
			}
		}
		if a.hasGoodOffer() || a.hasSearchedLongEnough(began) {
			break
		}
	}
	return nil
}

// isMade reports whether the delta of an offer is made, so that it can be fetched. offer may be nil.
func isMade(offer *transferv1.OfferDeltaResponse) bool { return offer.GetDigest() != "" }

// isMuchBetter reports whether an offer should replace the current one. Estimates are rough, so it must be
// smaller by more than a quarter.
func (a *attempt) isMuchBetter(offer *transferv1.OfferDeltaResponse) bool {
	if offer == nil {
		return false
	}
	return a.offer == nil || offer.GetSize() < a.offer.GetSize()*3/4
}

// hasGoodOffer reports whether the current offer is so good that asking about further bases would gain little.
func (a *attempt) hasGoodOffer() bool {
	if a.offer == nil {
		return false
	}

	// The bases are sorted by similarity, so stop at a similar base: no later one is more similar.
	if a.base.isSimilar() {
		return true
	}

	// After an unrelated base, all later ones are unrelated, too. Only "delta: always" has time to try them.
	if a.base.unrelated && !a.alwaysPrefersDelta() {
		return true
	}

	// Otherwise the offer is good if it saves more than half of the layer.
	return a.offer.GetSize() < a.Request.Size/2
}

// hasSearchedLongEnough reports whether the comparison of bases, which started at began, has used up its time: a
// third of the slack. With "delta: always" it has no limit.
func (a *attempt) hasSearchedLongEnough(began time.Time) bool {
	return !a.alwaysPrefersDelta() && time.Since(began) > a.facts().slack()/3
}

// accept makes an offer and its base the current ones. offer may be nil.
func (a *attempt) accept(base candidate, offer *transferv1.OfferDeltaResponse) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.base = base
	a.offer = offer
}

// offerRequest returns the request that asks the source about a delta.
func (a *attempt) offerRequest(d transfer.Delta) *transferv1.OfferDeltaRequest {
	return &transferv1.OfferDeltaRequest{Purpose: a.Request.Purpose(), Delta: d.Message(), Priority: a.Priority()}
}

// requestOffer asks the source about the delta from a base, and returns nil if the source has no offer. If
// shouldMake is set, it asks the source to make the delta. After the deadline, the download of the whole layer
// may start beside the request.
func (a *attempt) requestOffer(
	ctx context.Context, base candidate, shouldMake bool, deadline time.Time,
) (offer *transferv1.OfferDeltaResponse, err error) {
	err = a.askWithRetry(ctx, deadline, func(ctx context.Context) (err error) {
		req := a.offerRequest(a.deltaFrom(base))
		req.Make = shouldMake
		offer, err = a.askSource(ctx, a.Source, req)
		return err
	})

	// The source's estimate is based only on the starts of the layers. Use the estimate from the sketches if
	// it is smaller.
	if offer != nil && !isMade(offer) {
		offer.Size = min(offer.GetSize(), a.expectedDeltaSize(base))
	}
	return offer, err
}

// askWithRetry calls ask, which sends a request to the source, through raceWithDownload. If the source reports
// that it is unavailable, it may try once more. It does not return the error of ask, since a refusal only
// means that there is no delta.
func (a *attempt) askWithRetry(ctx context.Context, deadline time.Time, ask func(context.Context) error) error {
	var askErr error
	askOnce := func() error {
		return a.raceWithDownload(ctx, deadline, func(ctx context.Context) { askErr = ask(ctx) })
	}
	if err := askOnce(); err != nil {
		return err
	}
	if !errors.Is(askErr, transfer.ErrUnavailable) {
		return nil
	}

	// The source, or a site above it, is unavailable. That is no reason to fetch the whole layer. If not even a
	// download works, fail now, so that a later attempt can still use a delta.
	if err := a.testDownload(ctx); err != nil {
		return err
	}
	return askOnce()
}

// testDownload downloads the layer only until its first new bytes have arrived.
func (a *attempt) testDownload(ctx context.Context) error {
	missingBefore, _ := a.Left()
	hasBegun := func() bool {
		left, _ := a.Left()
		return left < missingBefore
	}
	return a.Download(ctx, hasBegun)
}

// raceWithDownload calls ask, which sends a request to the source. If the answer is overdue (see
// waitUntilOverdue), it also starts to download the whole layer, so that a slow source cannot delay the image.
// Whichever finishes first cancels the other.
//
// With the deadline atOnce the download starts at once, and with "delta: always" it never does.
func (a *attempt) raceWithDownload(ctx context.Context, deadline time.Time, ask func(context.Context)) (err error) {
	askCtx, stop := context.WithCancel(ctx)
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		defer stop()
		ask(askCtx)
	}()

	if a.waitUntilOverdue(askCtx, deadline) {
		isAnswered := func() bool { return askCtx.Err() != nil }
		err = a.Download(ctx, isAnswered) // downloads until the layer is complete or the answer has come
		stop()
	}
	<-answered
	return cmp.Or(context.Cause(ctx), err)
}

// waitUntilOverdue waits until the deadline has passed and the layer's grace period is over. The deadline atOnce
// ignores the grace period. isOverdue is false if ctx ends first.
func (a *attempt) waitUntilOverdue(ctx context.Context, deadline time.Time) (isOverdue bool) {
	if a.alwaysPrefersDelta() {
		return false // time does not matter, so nothing is ever overdue
	}
	if deadline.Equal(atOnce) {
		return ctx.Err() == nil
	}

	if !wait.Sleep(ctx, max(time.Until(deadline), 0)) {
		return false
	}
	// Poll, because the grace period ends early if the layer becomes urgent.
	for a.facts().graceLeft() > 0 {
		if !wait.Sleep(ctx, minSlack) {
			return false
		}
	}
	return true
}
