package deltas

import (
	"slices"

	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// similarSizeRatio is the factor by which the sizes of two layers may differ for them to count as versions
	// of the same layer. A new layer is expected to cost as much as the last such layer of its repository.
	similarSizeRatio = 1.5
	// maxCosts is the maximum number of layerCosts that are kept for one repository.
	maxCosts = 8
)

// layerCost records how many bytes have crossed the link for a layer. The estimates of savings in this file
// are based on these records. They affect displayed figures and the order of images, but not the decision to
// use a delta.
type layerCost struct {
	size int64 // the size of the layer
	sent int64 // the size of its delta, or of the layer if that was fetched whole
}

// saving returns the bytes that a layer of the given size saves, if it saves the same share as this one.
func (c layerCost) saving(size int64) int64 {
	return int64(float64(size) * max(1-float64(c.sent)/float64(c.size), 0))
}

// addCost records how many bytes have crossed the link for the requested layer. It replaces the records for
// layers of a similar size. The caller must hold s.mu.
func (s *Site) addCost(req transfer.Request, sent int64) {
	hasSimilarSize := func(c layerCost) bool { return sizeRatio(c.size, req.Size) < similarSizeRatio }
	others := slices.DeleteFunc(s.costs[req.Repository], hasSimilarSize)
	others = others[:min(len(others), maxCosts-1)]
	makeRoom(s.costs)[req.Repository] = append([]layerCost{{req.Size, sent}}, others...)
}

// ImageSaving estimates how many of the missing bytes of an image will be saved by deltas. It is for an image
// whose layers are not known yet, and assumes that they resemble the recent layers of the repository.
func (s *Site) ImageSaving(repo string, missing int64) (saving int64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, c := range s.costs[repo] {
		size := min(c.size, missing)
		if sizeRatio(size, c.size) < similarSizeRatio {
			saving += c.saving(size)
			missing -= size
		}
	}
	return saving
}

// Saving estimates how many of a blob's missing bytes will not have to cross the link, because of a delta. It
// uses the current offer for the blob if there is one, and otherwise the last layer of a similar size in the
// repository.
func (s *Site) Saving(repo, digest string, size int64) (saving int64) {
	s.mu.Lock()
	a := s.attempts[digest]
	costs := s.costs[repo]
	if a != nil && a.offer != nil {
		offer := a.offer
		s.mu.Unlock()
		missing, _ := a.Left()

		deltaMissing := max(offer.GetSize()-s.spooledBytes(offer.GetDigest()), 0)
		return max(missing-deltaMissing, 0)
	}

	hasSimilarSize := func(c layerCost) bool { return sizeRatio(c.size, size) < similarSizeRatio }
	if i := slices.IndexFunc(costs, hasSimilarSize); i >= 0 {
		saving = costs[i].saving(size)
	}
	s.mu.Unlock()

	// No delta is expected for a blob that has begun to arrive whole, or that the registry already has in some
	// repository.
	if saving == 0 || s.spooledBytes(digest) > 0 {
		return 0
	}
	if repos, _ := s.Content.Local.Store.BlobRepositories(digest); len(repos) > 0 {
		return 0
	}
	return saving
}
