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

// negotiate gets an offer for one of some bases. If the rules want that delta, it waits until the source has made it.
func (a *attempt) negotiate(ctx context.Context, bases []candidate) error {
	a.SetStep(transferv1.DeltaStep_DELTA_STEP_MAKE)
	if err := a.compareEstimates(ctx, bases); err != nil || a.offer == nil {
		return err
	}
	var deadline time.Time // zero for tryBoth: the download starts at once
	if f := a.facts(); decide(f) == takeDelta {
		deadline = time.Now().Add(seconds(a.offer.GetWaitSeconds()) + f.slack())
		a.early = a.unpackEarly(ctx, a.base.layer)
	}
	// The source answers when the delta is made, or after some seconds with a new estimate.
	for a.offer != nil && !isMade(a.offer) && decide(a.facts()) != takeLayer {
		offer, err := a.requestOffer(ctx, a.base, true, deadline)
		a.accept(a.base, offer)
		if err != nil {
			return err
		}
	}
	return nil
}

// compareEstimates asks the source about one base after another, and accepts the best offer.
func (a *attempt) compareEstimates(ctx context.Context, bases []candidate) error {
	began := time.Now()
	deadline := began.Add(a.facts().answerTimeout())
	for _, base := range bases {
		offer, err := a.requestOffer(ctx, base, false, deadline)
		if err != nil {
			return err
		}
		if a.isMuchBetter(offer) {
			a.accept(base, offer)
			if offer.GetShared() { // other groups need that delta too, so the time to make it does not count
				a.restartGrace(seconds(offer.GetWaitSeconds()))
			}
		}
		if a.hasGoodOffer() || a.searchedLongEnough(began) {
			break
		}
	}
	return nil
}

// isMade reports whether there is an offer, and its delta can be fetched.
func isMade(offer *transferv1.OfferDeltaResponse) bool { return offer.GetDigest() != "" }

// isMuchBetter reports whether an offer should replace the current one. Estimates are rough, so a small gain does not count.
func (a *attempt) isMuchBetter(offer *transferv1.OfferDeltaResponse) bool {
	return offer != nil && (a.offer == nil || offer.GetSize() < a.offer.GetSize()*3/4)
}

// hasGoodOffer reports whether another base could not gain much. The bases come in the order of their similarity.
func (a *attempt) hasGoodOffer() bool {
	if a.offer == nil {
		return false
	}
	nextBasesAreWorse := a.base.similarity > 0 || a.base.unrelated && !a.isAlways()
	return nextBasesAreWorse || a.offer.GetSize() < a.Request.Size/2
}

func (a *attempt) searchedLongEnough(began time.Time) bool {
	return !a.isAlways() && time.Since(began) > a.facts().slack()/3
}

// accept makes an offer the current one.
func (a *attempt) accept(base candidate, offer *transferv1.OfferDeltaResponse) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.base = base
	a.offer = offer
}

func (a *attempt) offerRequest(d transfer.Delta) *transferv1.OfferDeltaRequest {
	return &transferv1.OfferDeltaRequest{Purpose: a.Request.Purpose(), Delta: d.Message(), Priority: a.Priority()}
}

// requestOffer returns the offer of the source, or nil if it has none.
func (a *attempt) requestOffer(ctx context.Context, base candidate, shouldMake bool, deadline time.Time) (
	offer *transferv1.OfferDeltaResponse, err error) {
	err = a.askWithRetry(ctx, deadline, func(ctx context.Context) (err error) {
		req := a.offerRequest(a.deltaFrom(base))
		req.Make = shouldMake
		offer, err = a.askSource(ctx, a.Source, req)
		return err
	})
	if offer != nil && !isMade(offer) { // the source has estimated it from the starts of the layers
		offer.Size = min(offer.GetSize(), a.expectedDeltaSize(base))
	}
	return offer, err
}

// askWithRetry calls a function that asks the source, as race does. A refusal is no error.
func (a *attempt) askWithRetry(ctx context.Context, deadline time.Time, question func(context.Context) error) error {
	var refusal error
	askOnce := func() error {
		return a.raceWithDownload(ctx, deadline, func(ctx context.Context) { refusal = question(ctx) })
	}
	if err := askOnce(); err != nil || !errors.Is(refusal, transfer.ErrUnavailable) {
		return err
	}
	// A source is unavailable. If the layer is unavailable too, fail now: a later attempt can still use a delta.
	before, _ := a.Left()
	hasBegun := func() bool {
		left, _ := a.Left()
		return left < before
	}
	if err := a.Download(ctx, hasBegun); err != nil {
		return err
	}
	return askOnce()
}

// raceWithDownload runs ask. If the source has not answered by the deadline, and the layer has no patience left, race also starts to
// download the whole layer, so that a slow source can't delay the image. The first to finish cancels the other. With a
// zero deadline the download starts at once, and with "delta: always" it never does.
func (a *attempt) raceWithDownload(ctx context.Context, deadline time.Time, ask func(context.Context)) (err error) {
	askCtx, stop := context.WithCancel(ctx)
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		defer stop()
		ask(askCtx)
	}()
	if a.waitUntilOverdue(askCtx, deadline) {
		err = a.Download(ctx, func() bool { return askCtx.Err() != nil })
		stop()
	}
	<-answered
	return cmp.Or(context.Cause(ctx), err)
}

// waitUntilOverdue waits until a deadline has passed and no patience is left. It returns false if ctx ends first, and at
// once with "delta: always". A zero deadline is overdue at once.
func (a *attempt) waitUntilOverdue(ctx context.Context, deadline time.Time) bool {
	if a.isAlways() {
		return false
	}
	if deadline.IsZero() {
		return ctx.Err() == nil
	}
	waiting := wait.Sleep(ctx, max(time.Until(deadline), 0))
	for waiting && a.facts().graceLeft() > 0 { // the layer may become urgent at any time
		waiting = wait.Sleep(ctx, minSlack)
	}
	return waiting
}
