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

// search returns the candidates for the base of the attempt's layer, the best one first. The base is an old
// layer from which a delta rebuilds the new one. Layers are compared by their sketches, which are small samples
// of their content.
//
// searched is false if there was no search: because the rules reject a delta on this link, or because the whole
// layer has arrived first.
func (a *attempt) search(ctx context.Context) (found []candidate, searched bool, err error) {
	if isProgram(a.Request) {
		return a.ownProgram(), true, nil
	}

	f := a.facts()
	// The rules need the speed of the link, which a download measures. With "delta: always", they do not.
	mustMeasureLink := !f.always && f.rate <= 0
	if !mustMeasureLink && decide(f) == takeLayer {
		return nil, false, nil
	}

	// The layer belongs to an update if this site has earlier images of its repository. The answer is computed
	// on demand and only once, because that reads many manifests.
	isUpdate := sync.OnceValue(func() bool { return len(a.earlierLayers(ctx, a.Request)) > 0 })
	if mustMeasureLink || f.downloadsDuringSearch(isUpdate) {
		found, searched, err = a.searchWhileDownloading(ctx, isUpdate)
		if searched || err != nil || a.hasWholeLayer() {
			return found, searched, err
		}
		// The download was stopped, so that the search below runs without it.
	}
	return a.searchWithoutDownload(ctx)
}

// ownProgram returns the only candidate for a new program of fanout, which is the one that this machine has.
func (a *attempt) ownProgram() []candidate {
	program := a.Content.Local.Programs.Floor()
	if program.Size == 0 {
		return nil
	}
	base := layer{Blob: layerdelta.Blob{Digest: program.Digest, Size: program.Size}, Repository: a.Request.Repository}
	return []candidate{{layer: base, similarity: goodSimilarity}}
}

// searchWithoutDownload gets the sketch of the layer from the source, and then finds the candidates. Its results
// are those of search.
func (a *attempt) searchWithoutDownload(ctx context.Context) (found []candidate, searched bool, err error) {
	a.SetStep(transferv1.DeltaStep_DELTA_STEP_BASE)
	deadline := time.Now().Add(a.facts().answerTimeout())
	if err := a.askWithRetry(ctx, deadline, a.getSketch); err != nil {
		return nil, false, err
	}
	// If the source is slow to answer, askWithRetry downloads the layer in the meantime.
	if a.hasWholeLayer() {
		return nil, false, nil
	}
	return a.findCandidates(ctx), true, nil
}

// searchWhileDownloading downloads the layer. As soon as the speed of the link is known, it lets
// parallelSearch.startIfUseful decide whether a search runs, and whether the download continues. Its results are
// those of search.
func (a *attempt) searchWhileDownloading(
	ctx context.Context, isUpdate func() bool,
) (found []candidate, searched bool, err error) {
	searchCtx, cancelSearch := context.WithCancel(ctx)
	s := &parallelSearch{attempt: a, isUpdate: isUpdate}

	var decideOnce sync.Once
	shouldStop := func() bool {
		if a.rate() > 0 {
			decideOnce.Do(func() { s.startIfUseful(searchCtx) })
		}
		return s.stopDownload.Load()
	}
	err = a.Download(ctx, shouldStop)

	cancelSearch()
	s.running.Wait()
	return s.found, s.searched, err
}

// parallelSearch is a search that may run during the download of the layer.
type parallelSearch struct {
	attempt  *attempt
	isUpdate func() bool

	stopDownload atomic.Bool // set to end the download early
	running      sync.WaitGroup

	// The results may be read only after running.Wait has returned.
	found    []candidate
	searched bool
}

// startIfUseful starts the search in the background, if the rules want one during the download. The speed of
// the link must be known.
func (s *parallelSearch) startIfUseful(ctx context.Context) {
	f := s.attempt.facts()
	switch {
	case decide(f) == takeLayer:
		// A delta is not worthwhile, so the download runs to its end.
	case f.downloadsDuringSearch(s.isUpdate):
		// Bytes are cheap, and a base is unlikely because the layer is no update.
		s.running.Go(func() { s.run(ctx) })
	default:
		// The download may be wasted, so attempt.search continues without it.
		s.stopDownload.Store(true)
	}
}

// run finds the candidates, and stops the download if one of them is promising.
func (s *parallelSearch) run(ctx context.Context) {
	a := s.attempt
	// An error is ignored. Without the sketch, the search finds only the layers of the repository's earlier
	// images.
	_ = a.getSketch(ctx)
	s.found = a.findCandidates(ctx)
	s.searched = true
	s.stopDownload.Store(slices.ContainsFunc(s.found, a.isWorthAsking))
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

// findCandidates returns the possible bases, the most similar one first. It may have to read some of them to
// make their sketches. That can be slow, so it is canceled once the layer cannot wait any longer.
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
