package deltas

import (
	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// cost sums up the recent layers of a repository that were no first ones. Each new one lowers the weight of the others.
type cost struct{ layers, sent float64 }

// addCost notes what has crossed the link for a layer. The caller holds mu.
func (s *Site) addCost(req transfer.Request, sent int64) {
	const keep = 0.8
	c := s.costs[req.Repository]
	bounded(s.costs)[req.Repository] = cost{keep*c.layers + float64(req.Size), keep*c.sent + float64(sent)}
}

// SparedShare returns the part of a repository's layers that deltas have saved recently, from 0 to 1.
func (s *Site) SparedShare(repo string) float64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.costs[repo]; c.layers > c.sent {
		return 1 - c.sent/c.layers
	}
	return 0
}

// Spared returns how many of a blob's missing bytes are not expected to cross the link. Until there is an offer, it goes by
// the recent layers of the repository.
func (s *Site) Spared(repo, digest string, size int64) int64 {
	s.mu.Lock()
	a := s.attempts[digest]
	offered, delta, deltaSize := a != nil && a.offer != nil, "", int64(0)
	if offered {
		delta, deltaSize = a.offer.GetDigest(), a.offer.GetSize()
	}
	s.mu.Unlock()
	if offered {
		missing, _ := a.Left()
		return max(missing-max(deltaSize-s.received(delta), 0), 0)
	}
	share := s.SparedShare(repo)
	if share == 0 || size < layerdelta.LeastLayer || s.received(digest) > 0 {
		return 0
	}
	if repos, _ := s.Content.Local.Store.BlobRepositories(digest); len(repos) > 0 {
		return 0
	}
	return int64(share * float64(size))
}
