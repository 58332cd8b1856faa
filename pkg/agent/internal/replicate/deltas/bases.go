package deltas

import (
	"cmp"
	"context"
	"slices"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// maxNewSketches is the maximum number of layers that one search reads in order to make their sketches.
	maxNewSketches = 8
	// goodSimilarity is the similarity of a candidate at which the search stops making sketches.
	goodSimilarity = 0.8
	// maxLookups is the maximum number of cached layers that one search looks up in the store.
	maxLookups = 256
)

// candidate is a layer that may become the base of a delta: the old layer from which the new one, the target,
// is rebuilt. The two are compared by their sketches, which are small samples of their content. There are
// three cases:
//
//   - similarity > 0: the layers are similar.
//   - unrelated is true: they have little in common.
//   - Neither: it is unknown, because a sketch is missing or allows no conclusion.
type candidate struct {
	layer
	// similarity is the estimated share of the target's content that this layer has, from 0 to 1.
	similarity float64
	// unrelated is true if the sketches show that the layers have little in common.
	unrelated bool
}

// candidateOf compares the sketches of two layers, and returns base as a candidate for target.
func candidateOf(base, target layer) (c candidate) {
	c.similarity, c.unrelated = target.Sketch.Similarity(base.Sketch)
	c.layer = base
	return c
}

// isSimilar reports whether the sketches show that the candidate has some of the target's content.
func (c candidate) isSimilar() bool { return c.similarity > 0 }

// hasGoodCandidate reports whether a candidate is so similar that the search need not continue.
func hasGoodCandidate(list []candidate) bool {
	return slices.ContainsFunc(list, func(c candidate) bool { return c.similarity >= goodSimilarity })
}

// hasCandidate reports whether the layer with the given digest is among the candidates.
func hasCandidate(list []candidate, digest string) bool {
	return slices.ContainsFunc(list, func(c candidate) bool { return c.Digest == digest })
}

// compare sorts candidates by falling similarity. Those that are known to be unrelated come after those whose
// similarity is unknown.
func (c candidate) compare(other candidate) int {
	if c.unrelated == other.unrelated {
		return cmp.Compare(other.similarity, c.similarity)
	}
	if c.unrelated {
		return 1
	}
	return -1
}

// candidates returns the possible bases for the requested layer, the most similar one first. Among equally
// similar candidates, the layers of earlier images of the same repository come first. This site probably has
// each candidate, or is fetching it.
//
// It may read some candidates to make their missing sketches. sketchCtx limits the time for that.
func (s *Site) candidates(ctx, sketchCtx context.Context, req transfer.Request) (list []candidate) {
	target := layerOf(req)
	target.Sketch = s.sketches.get(req.Digest)

	// Begin with the layers of the repository's earlier images. They are candidates even without sketches.
	inEarlierImage := map[string]bool{}
	for _, l := range s.earlierLayers(ctx, req) {
		l.Sketch = s.sketches.get(l.Digest)
		inEarlierImage[l.Digest] = true
		list = append(list, candidateOf(l, target))
	}
	if target.Sketch == nil {
		return list
	}

	// Add the similar layers of any repository, if this site still has them.
	others := s.sketches.findSimilar(target)
	for _, c := range others[:min(len(others), maxLookups)] {
		if inEarlierImage[c.Digest] {
			continue
		}
		if isHere := s.locate(&c.layer); isHere {
			list = append(list, c)
		}
	}

	// For the first image of a repository, also try its siblings, such as shop/api for shop/web.
	isFirstImage := len(inEarlierImage) == 0
	if isFirstImage && !hasGoodCandidate(list) {
		for _, l := range s.siblingLayers(req) {
			if !hasCandidate(list, l.Digest) {
				list = append(list, candidate{layer: l})
			}
		}
	}

	s.makeMissingSketches(sketchCtx, list, target)

	// A layer from elsewhere remains a candidate only if it is known to be similar.
	list = slices.DeleteFunc(list, func(c candidate) bool { return c.similarity == 0 && !inEarlierImage[c.Digest] })
	slices.SortStableFunc(list, candidate.compare)
	return list
}

// makeMissingSketches makes the sketches that the candidates lack, and updates their similarity in list. It
// stops when it has a good candidate, or has read maxNewSketches layers.
func (s *Site) makeMissingSketches(ctx context.Context, list []candidate, target layer) {
	newSketches := 0
	for i := range list {
		if newSketches >= maxNewSketches || hasGoodCandidate(list) {
			return
		}

		base := list[i].layer
		// usableBaseSize is 0 if the registry lacks the layer, which then can't be read for a sketch.
		if base.Sketch == nil && s.usableBaseSize(ctx, base) == base.Size {
			base.Sketch = s.localSketch(ctx, base)
			newSketches++
			list[i] = candidateOf(base, target)
		}
	}
}

// locate looks for a layer at this site, and may change l to say where it is. found is true if the site probably
// has the layer or is fetching it. locate sends no request to the registry.
//
// The layer's image, whose digest is l.Root, may be gone or purged, while another repository has the layer.
// locate then sets l.Repository to that repository, and clears l.Root.
func (s *Site) locate(l *layer) (found bool) {
	local := s.Content.Local
	if s.isPresentOrArriving(*l) && !s.Content.Desired.Catalog().Purged(l.Repository, l.Root) {
		return true
	}

	names, _ := local.Store.BlobRepositories(l.Digest)
	for _, name := range names {
		repo, ok := local.CatalogName(name)
		if ok && repo != registry.HeldRepository && repo != l.Repository {
			l.Repository = repo
			l.Root = ""
			return true
		}
	}
	return false
}

// isPresentOrArriving reports whether this site is fetching a layer, or has it in the spool or in its repository.
// A layer also counts as present if a hold tag protects its image.
func (s *Site) isPresentOrArriving(l layer) bool {
	// An arriving layer is first in a flight (a running transfer), then in the spool, and then in the registry.
	// Check in that order, so that it is not missed while it moves on.
	if _, isInFlight := s.flightOf(l.Digest); isInFlight || s.inSpool(l.Digest) {
		return true
	}
	hasBlob, _ := s.Content.Local.Store.HasBlob(l.Repository, l.Digest)
	hasHold, _ := s.Content.Local.Registry.HasHold(l.Repository, l.Root)
	return hasBlob || hasHold
}

// flightOf returns the progress of the running transfer of a blob. It returns false if this site is not
// fetching the blob.
func (s *Site) flightOf(digest string) (transfer.Progress, bool) {
	for _, f := range s.Content.Fetcher.Active() {
		if f.Digest == digest {
			return f, true
		}
	}
	return transfer.Progress{}, false
}

// deltaOf returns the identity of the delta from a base to the requested blob. libraries is the set of
// compression libraries with which the receiver can compress the rebuilt layer again.
func deltaOf(base layer, req transfer.Request, libraries uint64) transfer.Delta {
	d := transfer.Delta{
		Base:       base.Digest,
		Target:     req.Digest,
		TargetSize: req.Size,
		Libraries:  libraries,
		BaseRoot:   base.Root,
	}
	if base.Repository != req.Repository {
		d.BaseRepository = base.Repository
	}
	return d
}
