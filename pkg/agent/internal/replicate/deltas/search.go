package deltas

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// search returns the layers that may be a base. searched is false if the rules want no delta on this link, or if the
// whole layer has arrived first.
func (a *attempt) search(ctx context.Context) (found []candidate, searched bool, err error) {
	f := a.facts()
	isMeasured := f.always || f.rate > 0
	if isMeasured && decide(f) == takeLayer {
		return nil, false, nil
	}
	isUpdate := sync.OnceValue(func() bool { return len(a.earlierLayers(ctx, a.Request)) > 0 })
	if !isMeasured || f.downloadsDuringSearch(isUpdate) {
		found, searched, err = a.searchWhileDownloading(ctx, isUpdate)
		if searched || err != nil || a.isComplete() {
			return found, searched, err
		}
	}
	a.SetStep(transferv1.DeltaStep_DELTA_STEP_BASE)
	if err := a.askWithRetry(ctx, time.Now().Add(a.facts().answerTimeout()), a.getSketch); err != nil || a.isComplete() {
		return nil, false, err
	}
	return a.findCandidates(ctx), true, nil
}

// searchWhileDownloading downloads the layer until the link is measured. Then the rules choose one of three ways: finish the
// download, search while it continues and stop it for a promising base, or stop it so that the caller searches.
func (a *attempt) searchWhileDownloading(ctx context.Context, isUpdate func() bool) (found []candidate, searched bool, err error) {
	searchCtx, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	var stopDownload atomic.Bool
	onMeasured := sync.OnceFunc(func() {
		switch f := a.facts(); {
		case decide(f) == takeLayer: // the download runs to its end
		case f.downloadsDuringSearch(isUpdate):
			running.Go(func() {
				_ = a.getSketch(searchCtx) // without it there are no candidates
				found = a.findCandidates(searchCtx)
				searched = true
				stopDownload.Store(slices.ContainsFunc(found, a.isWorthAsking))
			})
		default:
			stopDownload.Store(true)
		}
	})
	err = a.Download(ctx, func() bool {
		if a.rate() > 0 {
			onMeasured()
		}
		return stopDownload.Load()
	})
	stop()
	running.Wait()
	return found, searched, err
}

// getSketch gets the sketch of the layer from the source, unless this site has it.
func (a *attempt) getSketch(ctx context.Context) error {
	target := layerOf(a.Request)
	_, err := a.sketches.getOrCreate(ctx, target, func() (layerdelta.Sketch, error) {
		answer, err := a.askSource(ctx, a.Source, a.offerRequest(transfer.Delta{Target: target.Digest, TargetSize: target.Size}))
		return answer.GetSketch(), err
	})
	return err
}

// findCandidates is Site.candidates, with as much time for missing sketches as the layer has.
func (a *attempt) findCandidates(ctx context.Context) []candidate {
	sketchCtx, cancel := context.WithCancel(ctx)
	deadline := time.Now().Add(a.facts().answerTimeout())
	var watching sync.WaitGroup
	watching.Go(func() {
		if a.waitUntilOverdue(sketchCtx, deadline) {
			cancel()
		}
	})
	defer watching.Wait()
	defer cancel()
	return a.candidates(ctx, sketchCtx, a.Request)
}

// isWorthAsking reports whether the rules want to ask the source about a candidate.
func (a *attempt) isWorthAsking(c candidate) bool {
	f := a.facts()
	f.base = &c
	return decide(f) != takeLayer
}
