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

// maxPendingImages is the maximum number of published images that wait for their deltas to be made in advance.
// The deltas of further images are made only when a group requests them.
const maxPendingImages = 32

// recordGroupLibraries records that the calling group uses deltas, and which compression libraries it has. A
// receiver needs these libraries to compress a rebuilt layer to its original bytes. Two kinds of requests are
// ignored: those from members of this site's own group, and those without a base, which only ask for a sketch.
func (s *Site) recordGroupLibraries(req *transferv1.OfferDeltaRequest) {
	group := req.GetCaller().GetGroup()
	if group == s.Config.Group || req.GetDelta().GetBase() == "" {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	makeRoom(s.groupLibraries)[group] = req.GetDelta().GetLibraries()
}

// commonLibraries returns the most common set of libraries among the groups that have requested deltas and may
// read all of the given repositories. isShared reports whether more than one group has that set. Only groups
// with the same set can use the same delta.
func (s *Site) commonLibraries(repos ...string) (libraries uint64, isShared bool) {
	s.mu.Lock()
	librariesByGroup := maps.Clone(s.groupLibraries)
	s.mu.Unlock()

	snap := s.Content.Desired.Catalog()
	groupCounts := map[uint64]int{}
	for group, groupSet := range librariesByGroup {
		isForbidden := func(repo string) bool { return !s.Content.InScope(snap, group, repo) }
		if slices.ContainsFunc(repos, isForbidden) {
			continue
		}
		groupCounts[groupSet]++
		if groupCounts[groupSet] > groupCounts[libraries] {
			libraries = groupSet
		}
	}
	return libraries, groupCounts[libraries] > 1
}

// Published is called when an image is published. If several groups are expected to request the same deltas
// for the image, Published has them made in the background, so that none of the groups has to wait.
func (s *Site) Published(rec *catalogv1.Record, imageDigest string) {
	_, isShared := s.commonLibraries(rec.GetRepository())
	if !isShared || s.Content.Local.Registry == nil {
		return
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.pendingImages) == maxPendingImages || s.ctx.Err() != nil {
		return
	}

	image := transfer.Request{Repository: rec.GetRepository(), Tag: rec.GetTag(), Root: imageDigest}
	s.pendingImages = append(s.pendingImages, image)

	// Start a worker only if the list was empty. An image stays in the list while it is being processed, so
	// otherwise a worker is already running.
	if len(s.pendingImages) == 1 {
		s.wg.Go(s.processPendingImages)
	}
}

// processPendingImages makes the deltas for the new layers of each pending image, one delta at a time. It
// returns when no image is left.
func (s *Site) processPendingImages() {
	s.mu.Lock()
	defer s.mu.Unlock()

	for len(s.pendingImages) > 0 {
		image := s.pendingImages[0]
		s.mu.Unlock()
		s.makeDeltasOfImage(image)
		s.mu.Lock()
		s.pendingImages = s.pendingImages[1:]
	}
}

// makeDeltasOfImage makes the deltas for the new layers of all platforms of an image. image.Root is its digest.
func (s *Site) makeDeltasOfImage(image transfer.Request) {
	for _, platform := range s.imagesOf(image.Root) {
		for _, blob := range platform.Layers {
			if s.ctx.Err() != nil {
				return
			}
			req := image
			req.Digest = blob.Digest
			req.Size = blob.Size
			if blob.Size >= layerdelta.MinLayerSize && s.isNewLayer(req) {
				s.makeInAdvance(s.ctx, req)
			}
		}
	}
}

// isNewLayer reports whether the requested layer is in none of the earlier images of its repository. It checks
// only the images whose manifests are in the store.
func (s *Site) isNewLayer(req transfer.Request) bool {
	blob := layerOf(req).Blob
	for _, earlier := range s.catalogImages(req) {
		for _, image := range s.imagesOf(earlier) {
			if slices.Contains(image.Layers, blob) {
				return false
			}
		}
	}
	return true
}

// makeInAdvance makes the delta for the requested layer, and waits until it is made or has failed. It uses the
// base that a group would choose if it has the earlier images.
func (s *Site) makeInAdvance(ctx context.Context, req transfer.Request) {
	// Put the layer's sketch into the cache. The search needs it to compare the candidates.
	s.localSketch(ctx, layerOf(req))

	// No receiver waits yet, so making the sketches of the candidates needs no time limit of its own.
	sketchCtx := ctx
	for _, c := range s.candidates(ctx, sketchCtx, req) {
		libraries, isShared := s.commonLibraries(req.Repository, c.Repository)
		if !isShared || !c.isSimilar() {
			continue
		}
		if hasBase := s.usableBaseSize(ctx, c.layer) == c.Size; hasBase {
			s.makeAndWait(ctx, req, c.layer, libraries)
			return
		}
	}
}

// makeAndWait asks this site itself to make the delta from a base to the requested layer, as a group would. It
// returns when the delta is made or has failed.
func (s *Site) makeAndWait(ctx context.Context, req transfer.Request, base layer, libraries uint64) {
	offerReq := &transferv1.OfferDeltaRequest{
		Purpose:  req.Purpose(),
		Delta:    deltaOf(base, req, libraries).Message(),
		Make:     true,
		Priority: transferv1.Priority_PRIORITY_PUSH,
	}
	// offerOwn returns only an estimate if the delta takes long, so ask again.
	for {
		offer, err := s.offerOwn(ctx, base, offerReq)
		if err != nil || isMade(offer) {
			return
		}
	}
}
