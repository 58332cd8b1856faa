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

// negotiate gets an offer for one of some bases. If a delta can pay, it waits until the source has made it.
func (a *attempt) negotiate(ctx context.Context, bases []candidate) (err error) {
	a.SetStep(transferv1.DeltaStep_DELTA_STEP_MAKE)
	began, due := time.Now(), a.answerDue()
	for _, base := range bases {
		offer, err := a.requestOffer(ctx, base, false, due)
		if err != nil {
			return err
		}
		if offer != nil && (a.offer == nil || offer.GetSize() < a.offer.GetSize()*3/4) {
			if a.accept(base, offer); offer.GetShared() { // the time to make it does not count
				a.extendPatience(seconds(offer.GetWaitSeconds()))
			}
		}
		if a.offer != nil && (a.offer.GetSize() < a.Request.Size/2 || a.base.similarity > 0) ||
			a.rate > 0 && time.Since(began) > a.slack()/3 {
			break // another base could not gain much
		}
	}
	due = time.Time{} // an estimate is rough, so the delta is made even if it promises nothing
	if a.offer != nil && a.pays(a.offer.GetSize()) {
		due = time.Now().Add(seconds(a.offer.GetWaitSeconds()) + a.slack())
	}
	for err == nil && a.offer != nil && a.offer.GetDigest() == "" && a.pays(0) {
		var offer *transferv1.OfferDeltaResponse
		offer, err = a.requestOffer(ctx, a.base, true, due)
		a.accept(a.base, offer)
	}
	return err
}

// accept makes an offer the current one.
func (a *attempt) accept(base candidate, offer *transferv1.OfferDeltaResponse) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.base, a.offer = base, offer
}

// answerDue returns when the answer to a question is overdue. On a busy link each answer waits behind content. So an
// attempt without patience waits no longer than the whole layer would take.
func (a *attempt) answerDue() time.Time {
	own, others := a.Left()
	return time.Now().Add(min(a.slack(), a.transferTime(own+others)))
}

func (a *attempt) offerRequest(d transfer.Delta) *transferv1.OfferDeltaRequest {
	return &transferv1.OfferDeltaRequest{Purpose: a.Request.Purpose(), Delta: d.Message(), Priority: a.Priority()}
}

// requestOffer returns the offer of the source, or nil if it has none.
func (a *attempt) requestOffer(ctx context.Context, base candidate, makeIt bool, due time.Time) (
	offer *transferv1.OfferDeltaResponse, err error) {
	err = a.ask(ctx, due, func(ctx context.Context) (err error) {
		req := a.offerRequest(a.delta(base))
		req.Make = makeIt
		offer, err = a.askSource(ctx, a.Source, req)
		return err
	})
	if offer != nil && offer.GetDigest() == "" { // the source has estimated it from the starts of the layers
		offer.Size = min(offer.GetSize(), a.expect(base))
	}
	return offer, err
}

// ask calls a function that asks the source. A refusal is no error. With "auto", it downloads the layer while the answer
// is overdue.
func (a *attempt) ask(ctx context.Context, due time.Time, question func(context.Context) error) error {
	for again := false; ; again = true {
		var refusal error
		err := a.race(ctx, due, func(ctx context.Context) { refusal = question(ctx) })
		if err != nil || again || !errors.Is(refusal, transfer.ErrUnavailable) {
			return err
		}
		// A source is unavailable. If the layer is unavailable too, fail now: a later attempt can still use a delta.
		before, _ := a.Left()
		if err := a.Download(ctx, func() bool { left, _ := a.Left(); return left < before }); err != nil {
			return err
		}
	}
}

// race calls ask. When that is due and no patience is left, it requests the layer meanwhile, and ends ask when the layer
// is complete. If due is zero, it does so at once.
func (a *attempt) race(ctx context.Context, due time.Time, ask func(context.Context)) (err error) {
	asking, stop := context.WithCancel(ctx)
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		defer stop()
		ask(asking)
	}()
	if a.rate > 0 {
		waiting := wait.Sleep(asking, max(time.Until(due), 0))
		for waiting && !due.IsZero() && a.patience() > 0 {
			waiting = wait.Sleep(asking, minSlack)
		}
		if waiting {
			err = a.Download(ctx, func() bool { return asking.Err() != nil })
		}
		stop()
	}
	<-answered
	return cmp.Or(context.Cause(ctx), err)
}
