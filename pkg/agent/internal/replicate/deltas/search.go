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

// search returns the candidates for the base of the attempt's layer, the best one first. searched is false if
// there was no search: because the rules reject a delta on this link, or because the whole layer has arrived
// first.
func (a *attempt) search(ctx context.Context) (found []candidate, searched bool, err error) {
	f := a.facts()
	// With "delta: always", the speed of the link does not matter, so it need not be measured.
	isMeasured := f.always || f.rate > 0
	if isMeasured && decide(f) == takeLayer {
		return nil, false, nil
	}

	// The layer belongs to an update if this site has earlier images of its repository.
	isUpdate := sync.OnceValue(func() bool { return len(a.earlierLayers(ctx, a.Request)) > 0 })
	if !isMeasured || f.downloadsDuringSearch(isUpdate) {
		found, searched, err = a.searchWhileDownloading(ctx, isUpdate)
		if searched || err != nil || a.hasWholeLayer() {
			return found, searched, err
		}
	}

	// Search without a download.
	a.SetStep(transferv1.DeltaStep_DELTA_STEP_BASE)
	deadline := time.Now().Add(a.facts().answerTimeout())
	err = a.askWithRetry(ctx, deadline, a.getSketch)
	if err != nil || a.hasWholeLayer() {
		return nil, false, err
	}
	return a.findCandidates(ctx), true, nil
}

// searchWhileDownloading downloads the layer until the speed of the link is known. It then continues in one of
// three ways:
//
//   - If a delta is not worthwhile, it finishes the download, without a search.
//   - If bytes are cheap and the layer is no update, it searches while the download continues, and stops the
//     download if it finds a promising base. Only in this case is searched true.
//   - Otherwise it stops the download, so that the caller searches.
func (a *attempt) searchWhileDownloading(
	ctx context.Context, isUpdate func() bool,
) (found []candidate, searched bool, err error) {
	searchCtx, stop := context.WithCancel(ctx)
	var running sync.WaitGroup
	var stopDownload atomic.Bool

	onMeasured := sync.OnceFunc(func() {
		f := a.facts()
		switch {
		case decide(f) == takeLayer:
			// The download runs to its end.
		case f.downloadsDuringSearch(isUpdate):
			running.Go(func() {
				// An error is ignored. Without the sketch, the search finds only the layers of the
				// repository's earlier images.
				_ = a.getSketch(searchCtx)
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

// getSketch requests the sketch of the attempt's layer from the source, unless this site already has it.
func (a *attempt) getSketch(ctx context.Context) error {
	target := layerOf(a.Request)
	_, err := a.sketches.getOrCreate(ctx, target, func() (layerdelta.Sketch, error) {
		// A request without a base asks for the sketch.
		req := a.offerRequest(transfer.Delta{Target: target.Digest, TargetSize: target.Size})
		answer, err := a.askSource(ctx, a.Source, req)
		return answer.GetSketch(), err
	})
	return err
}

// findCandidates calls Site.candidates, and stops the making of missing sketches once the layer cannot wait
// any longer.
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

// isWorthAsking reports whether the rules allow asking the source for a delta from a candidate.
func (a *attempt) isWorthAsking(c candidate) bool {
	f := a.facts()
	f.base = &c
	return decide(f) != takeLayer
}
