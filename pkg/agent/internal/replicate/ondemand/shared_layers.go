package ondemand

import (
	"context"
	"io"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// An image on demand gets some layers from kept images. The registry removes those when subscribe.keep moves on, so the
// spool gets copies of them.

// cacheSharedLayers copies the blobs of a manifest that the registry has, in the background. It does so only once, so that
// clients which poll don't evict other images again and again.
func (s *Site) cacheSharedLayers(manifest content, blobs []*catalogv1.Descriptor) {
	digest := manifest.request.Digest
	if _, done := s.copied.Get(digest); done {
		return
	}
	s.copied.Add(digest, true)
	s.fetches.background(func(ctx context.Context) {
		if err := s.copyAll(ctx, manifest, blobs); err != nil {
			s.copied.Remove(digest)
			s.Logger.Debug("the shared layers of an image on demand are not cached", "digest", digest, "error", err)
		}
	})
}

func (s *Site) copyAll(ctx context.Context, c content, blobs []*catalogv1.Descriptor) error {
	var lacking int64
	for _, b := range blobs {
		if !s.hasBegun(b.GetDigest()) {
			lacking += b.GetSize()
		}
	}
	if lacking > min(s.share(), s.room()) {
		return s.postpone(noRoom) // the layers that the client needs come first
	}
	for _, b := range blobs {
		c.request.Digest, c.request.Size = b.GetDigest(), b.GetSize()
		if s.isSpooled(b.GetDigest()) || !s.isHere(ctx, c.request) {
			continue
		}
		if err := s.awaitFetch(c); err != nil {
			return err
		}
	}
	return nil
}

// awaitFetch returns when the fetch of a blob has begun. One from the registry is complete by then.
func (s *Site) awaitFetch(c content) error {
	f, err := s.join(c)
	if err != nil {
		return err
	}
	defer s.leave(f)
	select {
	case <-f.begun:
		return nil
	case <-f.ctx.Done():
		return context.Cause(f.ctx)
	}
}

// copyFromRegistry copies a blob to the spool, if only the registry has it.
func (s *Site) copyFromRegistry(ctx context.Context, req transfer.Request) error {
	if s.isSpooled(req.Digest) || !s.isHere(ctx, req) {
		return nil
	}
	blob, err := s.Content.OpenBlob(ctx, req.Repository, req.Digest, 0, -1)
	if err != nil {
		return err
	}
	defer blob.Close()
	ingest, err := s.Content.Local.Store.Spool().Ingest(req.Digest, req.Size)
	if err != nil {
		return err
	}
	defer ingest.Close()
	buffer := make([]byte, min(store.PieceSize, req.Size))
	for offset := int64(0); offset < req.Size; offset += store.PieceSize {
		piece := buffer[:min(store.PieceSize, req.Size-offset)]
		if _, err := io.ReadFull(blob, piece); err != nil {
			return err
		}
		if _, err := ingest.WriteAt(piece, offset); err != nil {
			return err
		}
	}
	return ingest.Commit()
}
