package deltas

import (
	"cmp"
	"context"
	"slices"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// maxNewSketches bounds the layers that one search reads to make their sketches. It reads no more once it has found
	// one that is goodSimilarity.
	maxNewSketches, goodSimilarity = 8, 0.8
	// maxLookups bounds the layers that it looks up in the store.
	maxLookups = 256
)

// candidate is a layer that may be the base of a delta.
type candidate struct {
	layer
	similarity float64
	unrelated  bool // a similarity of 0 is known
}

func candidateOf(base, target layer) (c candidate) {
	c.similarity, c.unrelated = target.Sketch.Similarity(base.Sketch)
	c.layer = base
	return c
}

// compare orders the more similar candidate first, and one that may be similar before one that is not.
func (c candidate) compare(other candidate) int {
	if c.unrelated == other.unrelated {
		return cmp.Compare(other.similarity, c.similarity)
	} else if c.unrelated {
		return 1
	}
	return -1
}

// candidates returns the layers that this site probably has or is fetching, the most similar to a blob first. Among
// equals, the earlier layers of its repository come first. sketching bounds the time for sketches that are missing.
func (s *Site) candidates(ctx, sketchCtx context.Context, req transfer.Request) (list []candidate) {
	target := layerOf(req)
	isEarlier := map[string]bool{}
	target.Sketch = s.sketches.get(req.Digest)
	for _, l := range s.earlierLayers(ctx, req) {
		l.Sketch = s.sketches.get(l.Digest)
		isEarlier[l.Digest] = true
		list = append(list, candidateOf(l, target))
	}
	if target.Sketch == nil {
		return list
	}
	others := s.sketches.findSimilar(target)
	for _, c := range others[:min(len(others), maxLookups)] {
		if !isEarlier[c.Digest] && s.locate(&c.layer) {
			list = append(list, c)
		}
	}
	isGood := func(c candidate) bool { return c.similarity >= goodSimilarity }
	if len(isEarlier) == 0 && !slices.ContainsFunc(list, isGood) {
		for _, l := range s.siblingLayers(req) {
			if !slices.ContainsFunc(list, func(c candidate) bool { return c.Digest == l.Digest }) {
				list = append(list, candidate{layer: l})
			}
		}
	}
	for i, newSketches := 0, 0; i < len(list) && newSketches < maxNewSketches && !slices.ContainsFunc(list, isGood); i++ {
		if l := list[i].layer; l.Sketch == nil && s.usableBaseSize(sketchCtx, l) == l.Size {
			l.Sketch = s.localSketch(sketchCtx, l)
			newSketches++
			list[i] = candidateOf(l, target)
		}
	}
	list = slices.DeleteFunc(list, func(c candidate) bool { return c.similarity == 0 && !isEarlier[c.Digest] })
	slices.SortStableFunc(list, candidate.compare)
	return list
}

// locate reports whether the store names a layer or its hold, or whether the layer is arriving. If its image is gone, it
// names another repository that has it. It asks no registry.
func (s *Site) locate(l *layer) bool {
	local := s.Content.Local
	_, arriving := s.flightOf(l.Digest) // a layer goes from its flight to the spool, and then to the registry
	arriving = arriving || s.inSpool(l.Digest)
	hasBlob, _ := local.Store.HasBlob(l.Repository, l.Digest)
	hasHold, _ := local.Registry.HasHold(l.Repository, l.Root)
	purged := s.Content.Desired.Catalog().Purged(l.Repository, l.Root)
	if (arriving || hasBlob || hasHold) && !purged {
		return true
	}
	repos, _ := local.Store.BlobRepositories(l.Digest) // by their names in the registry
	for _, repo := range repos {
		if repo != registry.HeldRepository && repo != l.Repository && local.Store.Name(repo) == repo {
			l.Repository = repo
			l.Root = ""
			return true
		}
	}
	return false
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
