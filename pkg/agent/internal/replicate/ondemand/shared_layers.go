package ondemand

import (
	"context"

	"github.com/fanout-io/fanout/pkg/transfer"
)

// An image on demand gets some layers from kept images. The registry removes those when subscribe.keep moves on, so the
// spool gets copies of them.

// cacheSharedLayers copies the blobs of an image that only the registry has, in the background. Requests for blobs call it, and
// those for manifests do not, so that clients which poll evict nothing.
func (s *Site) cacheSharedLayers(c content) {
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

func (s *Site) copySharedLayers(ctx context.Context, c content) error {
	var neededBytes int64
	for digest, p := range c.image.parts {
		if !s.isReserved(digest) {
			neededBytes += p.size
		}
	}
	if neededBytes > min(s.spoolShare(), s.availableSpace()) {
		return s.temporaryRefusal(reasonNoRoom) // the layers that must travel come first
	}
	for digest, p := range c.image.parts {
		c.request.Digest = digest
		c.request.Size = p.size
		if p.isManifest || !s.isOnlyInRegistry(ctx, c.request) {
			continue
		}
		if err := s.startFetch(c); err != nil {
			return err
		}
	}
	return nil
}

// startFetch starts a fetch, and waits until its blob can be read. A copy from the registry is then complete.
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

// copyFromRegistry copies a blob to the spool, if only the registry has it.
func (s *Site) copyFromRegistry(ctx context.Context, req transfer.Request) error {
	if !s.isOnlyInRegistry(ctx, req) {
		return nil
	}
	blob, err := s.Content.OpenBlob(ctx, req.Repository, req.Digest, 0, -1)
	if err != nil {
		return err
	}
	defer blob.Close()
	return s.Content.Local.SpoolBlob(req.Digest, req.Size, blob)
}
