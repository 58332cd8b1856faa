package deltas

import (
	"cmp"
	"context"
	"errors"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// negotiate chooses a base, and gets an offer for it. If a delta can pay, it waits until the source has made it.
// waited is the time that it took to find the bases.
func (a *attempt) negotiate(ctx context.Context, bases []layerdelta.Blob, waited time.Duration) (err error) {
	began := time.Now()
	// On a busy link each answer waits behind content. So wait no longer than the whole layer would take.
	own, others := a.Left()
	for _, base := range bases {
		offer, err := a.requestOffer(ctx, base, false, began.Add(min(a.slack(), a.transferTime(own+others)-waited)))
		if err != nil {
			return err
		}
		if offer != nil && (a.offer == nil || offer.GetSize() < a.offer.GetSize()*3/4) {
			a.base, a.offer = base, offer
		}
		if a.offer != nil && a.offer.GetSize() < a.Request.Size/2 || a.rate > 0 && time.Since(began) > a.slack()/3 {
			break // another base could not gain much
		}
	}
	due := time.Now() // an estimate knows only the start of the layer, so the delta is made even if it promises nothing
	if a.offer != nil && a.pays(a.offer.GetSize()) {
		due = due.Add(seconds(a.offer.GetWaitSeconds()) + a.slack())
	}
	for err == nil && a.offer != nil && a.offer.GetDigest() == "" && a.pays(0) {
		a.offer, err = a.requestOffer(ctx, a.base, true, due)
	}
	return err
}

// requestOffer returns the offer of the source, or nil if it has none. With "auto", it downloads the layer while
// the answer is overdue.
func (a *attempt) requestOffer(ctx context.Context, base layerdelta.Blob, makeIt bool, due time.Time) (
	*transferv1.OfferDeltaResponse, error) {
	for again := false; ; again = true {
		var offer *transferv1.OfferDeltaResponse
		var refusal error
		err := a.race(ctx, due, func(ctx context.Context) {
			offer, refusal = a.askSource(ctx, a.Source, &transferv1.OfferDeltaRequest{
				Purpose: a.Request.Purpose(), Delta: a.delta(base).Message(), Make: makeIt, Priority: a.Priority(),
			})
		})
		if err != nil || again || !errors.Is(refusal, transfer.ErrUnavailable) {
			return offer, err
		}
		// A source is unavailable. If the layer is unavailable too, fail now: a later attempt can still use a delta.
		before, _ := a.Left()
		if err := a.Download(ctx, func() bool { left, _ := a.Left(); return left < before }); err != nil {
			return nil, err
		}
	}
}

// race calls ask. If that is late, it requests the layer meanwhile, and ends ask when the layer is complete.
func (a *attempt) race(ctx context.Context, due time.Time, ask func(context.Context)) (err error) {
	asking, stop := context.WithCancel(ctx)
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		defer stop()
		ask(asking)
	}()
	if a.rate > 0 {
		if wait.Sleep(asking, time.Until(due)) {
			err = a.Download(ctx, func() bool { return asking.Err() != nil })
		}
		stop()
	}
	<-answered
	return cmp.Or(context.Cause(ctx), err)
}
