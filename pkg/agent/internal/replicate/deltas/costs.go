package deltas

import (
	"slices"

	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// A layer is expected to cost what the last one of its repository did whose size differs by less than similarSizeRatio times.
	similarSizeRatio = 1.5
	// maxCosts bounds the costs of one repository.
	maxCosts = 8
)

// layerCost is the size of a layer, and the bytes that were sent for it.
type layerCost struct{ size, sent int64 }

func (c layerCost) saving(size int64) int64 {
	return int64(float64(size) * max(1-float64(c.sent)/float64(c.size), 0))
}

// addCost notes what has crossed the link for a layer. The caller holds mu.
func (s *Site) addCost(req transfer.Request, sent int64) {
	others := slices.DeleteFunc(s.costs[req.Repository], func(c layerCost) bool { return sizeRatio(c.size, req.Size) < similarSizeRatio })
	makeRoom(s.costs)[req.Repository] = append([]layerCost{{req.Size, sent}}, others[:min(len(others), maxCosts-1)]...)
}

// ImageSaving returns how many of the missing bytes of an image deltas are expected to save, if its layers are not known.
func (s *Site) ImageSaving(repo string, missing int64) (saving int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.costs[repo] {
		if size := min(c.size, missing); sizeRatio(size, c.size) < similarSizeRatio {
			saving += c.saving(size)
			missing -= size
		}
	}
	return saving
}

// Saving returns how many of a blob's missing bytes are not expected to cross the link.
func (s *Site) Saving(repo, digest string, size int64) (saving int64) {
	s.mu.Lock()
	a := s.attempts[digest]
	costs := s.costs[repo]
	if a != nil && a.offer != nil {
		offer := a.offer
		s.mu.Unlock()
		missing, _ := a.Left()
		return max(missing-max(offer.GetSize()-s.spooledBytes(offer.GetDigest()), 0), 0)
	}
	if i := slices.IndexFunc(costs, func(c layerCost) bool { return sizeRatio(c.size, size) < similarSizeRatio }); i >= 0 {
		saving = costs[i].saving(size)
	}
	s.mu.Unlock()
	if saving == 0 || s.spooledBytes(digest) > 0 {
		return 0
	}
	if repos, _ := s.Content.Local.Store.BlobRepositories(digest); len(repos) > 0 {
		return 0
	}
	return saving
}
