package deltas

import (
	"slices"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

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
	makeRoom(s.costs) // limits the number of repositories
	s.costs[req.Repository] = append([]layerCost{{size: req.Size, sent: sent}}, others...)
}

// ImageSaving estimates how many of the missing bytes of an image will be saved by deltas. It is for an image
// whose layers are not known yet, and assumes that they resemble the recent layers of the repository.
func (s *Site) ImageSaving(repo string, missing int64) (saving int64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// Fill the missing bytes with layers like the recent ones. Skip a layer that is much larger than what is left.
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
// uses the source's current offer of a delta if there is one, and otherwise the last layer of a similar size in
// the repository.
func (s *Site) Saving(repo, digest string, size int64) (saving int64) {
	s.mu.Lock()
	var offer *transferv1.OfferDeltaResponse
	a := s.attempts[digest]
	if a != nil {
		offer = a.offer
	}
	usualSaving := savingOfSimilarLayer(s.costs[repo], size)
	s.mu.Unlock()

	if offer != nil {
		layerMissing, _ := a.Left()
		deltaMissing := max(offer.GetSize()-s.spooledBytes(offer.GetDigest()), 0)
		return max(layerMissing-deltaMissing, 0)
	}
	if usualSaving == 0 || s.needsNoDelta(digest) {
		return 0
	}
	return usualSaving
}

// savingOfSimilarLayer returns the bytes that a layer of the given size saves, going by the first of costs that
// has a similar size. It returns 0 if there is none.
func savingOfSimilarLayer(costs []layerCost, size int64) int64 {
	for _, c := range costs {
		if sizeRatio(c.size, size) < similarSizeRatio {
			return c.saving(size)
		}
	}
	return 0
}

// needsNoDelta reports whether a blob has begun to arrive whole, or the registry has it in some repository.
func (s *Site) needsNoDelta(digest string) bool {
	if s.spooledBytes(digest) > 0 {
		return true
	}
	repos, _ := s.Content.Local.Store.BlobRepositories(digest)
	return len(repos) > 0
}
