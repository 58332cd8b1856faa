package deltas

import (
	"context"
	"maps"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// maxAhead bounds the images that wait until their deltas are made ahead. Those of further images are made on request.
const maxAhead = 32

// noteAsker remembers that a group below uses deltas.
func (s *Site) noteAsker(req *transferv1.OfferDeltaRequest) {
	if group := req.GetCaller().GetGroup(); group != s.Config.Group && req.GetDelta().GetBase() != "" {
		s.mu.Lock()
		defer s.mu.Unlock()
		bounded(s.askers)[group] = req.GetDelta().GetLibraries()
	}
}

// sharedBy returns the most common set of libraries among the groups that use deltas and may read some repositories, and
// reports whether more than one group has it.
func (s *Site) sharedBy(repos ...string) (libraries uint64, several bool) {
	s.mu.Lock()
	askers := maps.Clone(s.askers)
	s.mu.Unlock()
	snap := s.Content.Desired.Catalog()
	groups := map[uint64]int{}
	for group, has := range askers {
		if !slices.ContainsFunc(repos, func(repo string) bool { return !s.Content.InScope(snap, group, repo) }) {
			groups[has]++
			if groups[has] > groups[libraries] {
				libraries = has
			}
		}
	}
	return libraries, groups[libraries] > 1
}

// Published makes the deltas of a new image that several groups will ask for, so that none of them has to wait.
func (s *Site) Published(rec *catalogv1.Record, target string) {
	if _, several := s.sharedBy(rec.GetRepository()); !several || s.Content.Local.Registry == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.ahead) == maxAhead || s.ctx.Err() != nil {
		return
	}
	s.ahead = append(s.ahead, transfer.Request{Repository: rec.GetRepository(), Tag: rec.GetTag(), Root: target})
	if len(s.ahead) == 1 {
		s.wg.Go(s.workAhead)
	}
}

// workAhead makes one delta at a time, until no image waits.
func (s *Site) workAhead() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for ; len(s.ahead) > 0; s.ahead = s.ahead[1:] {
		req := s.ahead[0]
		s.mu.Unlock()
		for _, image := range s.imagesOf(req.Root) {
			for _, b := range image.Layers {
				req.Digest = b.Digest
				req.Size = b.Size
				if b.Size >= layerdelta.MinLayerSize && s.ctx.Err() == nil && s.isNew(req) {
					s.makeAhead(s.ctx, req)
				}
			}
		}
		s.mu.Lock()
	}
}

// isNew reports whether a layer is in no earlier image of its repository, as far as the store knows.
func (s *Site) isNew(req transfer.Request) bool {
	return !slices.ContainsFunc(s.catalogImages(req), func(target string) bool {
		return slices.ContainsFunc(s.imagesOf(target), func(m layerdelta.Image) bool { return slices.Contains(m.Layers, layerOf(req).Blob) })
	})
}

// makeAhead makes the delta from the base that a group chooses if it has the earlier images.
func (s *Site) makeAhead(ctx context.Context, req transfer.Request) {
	s.localSketch(ctx, layerOf(req))
	for _, c := range s.candidates(ctx, ctx, req) {
		libraries, several := s.sharedBy(req.Repository, c.Repository)
		if !several || c.similarity == 0 || s.localSize(ctx, c.layer) != c.Size {
			continue
		}
		ask := &transferv1.OfferDeltaRequest{
			Purpose:  req.Purpose(),
			Delta:    deltaOf(c.layer, req, libraries).Message(),
			Make:     true,
			Priority: transferv1.Priority_PRIORITY_PUSH,
		}
		for {
			if offer, err := s.offerOwn(ctx, c.layer, ask); err != nil || offer.GetDigest() != "" {
				return
			}
		}
	}
}
