package ondemand

import (
	"context"

	"github.com/fanout-io/fanout/pkg/transfer"
)

// An image that is served on demand may share layers with images that the group keeps, and these layers are
// read from the registry. But the registry removes them when newer tags displace the kept images (see
// subscribe.keep). So the shared layers are copied into the spool, the agent's disk cache.

// cacheSharedLayers runs copySharedLayers in the background, unless that is already running for the image. It
// is called only when a client requests a blob. So clients that only poll a tag evict nothing from the spool.
func (s *Site) cacheSharedLayers(c content) {
	// Root is the digest of the image or referrer that contains the blob.
	target := c.request.Root
	if _, isRunning := s.copying.LoadOrStore(target, true); isRunning {
		return
	}

	s.fetches.runInBackground(func(ctx context.Context) {
		defer s.copying.Delete(target)
		if err := s.copySharedLayers(ctx, c); err != nil {
			s.Logger.Debug("the shared layers of an image on demand are not cached", "digest", target, "error", err)
		}
	})
}

// copySharedLayers copies an image's blobs from the registry into the spool, unless the spool already has
// them. It copies nothing unless the whole image fits, because the layers that must cross the link need the
// space more.
func (s *Site) copySharedLayers(ctx context.Context, c content) error {
	var neededBytes int64
	for digest, p := range c.image.parts {
		if !s.isReserved(digest) {
			neededBytes += p.size
		}
	}
	if neededBytes > min(s.maxFetchBytes(), s.availableSpace()) {
		return s.temporaryRefusal(reasonNoRoom)
	}

	for digest, p := range c.image.parts {
		if p.isManifest {
			continue
		}
		layer := c // The layer has the same record and image as the blob that the client has requested.
		layer.request.Digest = digest
		layer.request.Size = p.size
		if !s.isOnlyInRegistry(ctx, layer.request) {
			continue
		}
		// The copy runs as a fetch, so that the limits for fetches apply. The fetch calls copyFromRegistry.
		if err := s.startFetch(layer); err != nil {
			return err
		}
	}
	return nil
}

// startFetch starts the fetch of a blob, and waits until the blob can be read. If the blob is copied from the
// registry, the copy is complete by then.
func (s *Site) startFetch(c content) error {
	f, err := s.joinFetch(c)
	if err != nil {
		return err
	}
	defer s.leaveFetch(f)

	select {
	case <-f.started:
		return nil
	case <-f.ctx.Done():
		return context.Cause(f.ctx)
	}
}

// copyFromRegistry copies a blob from the registry into the spool. It does nothing unless only the registry
// has the blob.
func (s *Site) copyFromRegistry(ctx context.Context, req transfer.Request) error {
	if !s.isOnlyInRegistry(ctx, req) {
		return nil
	}
	const fromStart, toEnd = 0, -1
	blob, err := s.Content.OpenBlob(ctx, req.Repository, req.Digest, fromStart, toEnd)
	if err != nil {
		return err
	}
	defer blob.Close()
	return s.Content.Local.SpoolBlob(req.Digest, req.Size, blob)
}
