package deltas

import (
	"cmp"
	"context"
	"slices"

	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// maxSketched bounds the layers that one search reads to make their sketches. It reads no more once it has found
	// one that is goodEnough.
	maxSketched, goodEnough = 8, 0.8
	// maxCandidates bounds the layers that one search returns, and maxLookups those that it looks up in the store.
	maxCandidates, maxLookups = 16, 256
)

// candidate is a layer that may be the base of a delta.
type candidate struct {
	layer
	similarity float64
}

// candidates returns the layers that this site probably has or is fetching, the most similar to a blob first. Among
// equals, the earlier layers of its repository come first. sketching bounds the time for sketches that are missing.
func (s *Site) candidates(ctx, sketching context.Context, req transfer.Request) (list []candidate) {
	target, best := layerOf(req), 0.0
	target.Sketch = s.sketches.get(req.Digest)
	for _, l := range s.earlierLayers(ctx, req) {
		l.Sketch = s.sketches.get(l.Digest)
		c := candidate{l, target.Sketch.In(l.Sketch)}
		list, best = append(list, c), max(best, c.similarity)
	}
	for i, made := 0, 0; i < len(list) && made < maxSketched && best < goodEnough && target.Sketch != nil; i++ {
		if c := &list[i]; c.Sketch == nil && s.localSize(sketching, c.layer) == c.Size {
			c.Sketch, made = s.localSketch(sketching, c.layer), made+1
			c.similarity = target.Sketch.In(c.Sketch)
			best = max(best, c.similarity)
		}
	}
	bySimilarity := func(a, b candidate) int { return cmp.Compare(b.similarity, a.similarity) }
	others, own := s.sketches.like(target), len(list)
	slices.SortStableFunc(others, bySimilarity)
	for _, c := range others[:min(len(others), maxLookups)] {
		listed := slices.ContainsFunc(list, func(other candidate) bool { return other.Digest == c.Digest })
		if !listed && len(list) < own+maxCandidates/2 && s.mayHave(c.layer) {
			list = append(list, c)
		}
	}
	slices.SortStableFunc(list, bySimilarity)
	return list[:min(len(list), maxCandidates)]
}

// mayHave reports whether the store names a layer or its hold, or whether it is arriving. It asks no registry.
func (s *Site) mayHave(l layer) bool {
	has, _ := s.Content.Local.Store.HasBlob(l.Repository, l.Digest)
	held, _ := s.Content.Local.Registry.HasHold(l.Repository, l.Root)
	_, arriving := s.flightOf(l.Digest)
	return has || held || arriving
}

func (s *Site) flightOf(digest string) (transfer.Progress, bool) {
	for _, f := range s.Content.Fetcher.Active() {
		if f.Digest == digest {
			return f, true
		}
	}
	return transfer.Progress{}, false
}

// deltaOf names the delta from a base to a blob.
func deltaOf(base layer, req transfer.Request, libraries uint64) transfer.Delta {
	d := transfer.Delta{Base: base.Digest, Target: req.Digest, TargetSize: req.Size, Libraries: libraries, BaseRoot: base.Root}
	if base.Repository != req.Repository {
		d.BaseRepository = base.Repository
	}
	return d
}
