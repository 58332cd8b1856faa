package deltas

import (
	"context"
	"io"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// At most maxBases layers are tried, from at most maxImages images.
	maxBases, maxImages = 3, 8
	// maxConfig bounds the configs that are read, and configWait how long the one of the new image may take.
	maxConfig  = 1 << 20
	configWait = 3 * time.Second
)

// bases returns the layers in this site's registry that are probably older versions of a blob, the best first.
// until is the deadline for fetching the config of the new image.
func (s *Site) bases(ctx context.Context, req transfer.Request, until time.Time) (found []layerdelta.Blob) {
	repo, local := req.Repository, s.Content.Local
	images, _ := layerdelta.Images(req.Root, func(digest string) ([]byte, error) {
		m, _ := local.Store.Manifest(digest) // whoever asked for the blob has brought its manifest
		return m.Content, nil
	})
	target := layerdelta.Blob{Digest: req.Digest, Size: req.Size}
	at := slices.IndexFunc(images, func(m layerdelta.Image) bool { return slices.Contains(m.Layers, target) })
	if at < 0 {
		return nil
	}
	next := images[at]
	for _, root := range s.localImages(req) {
		olds, _ := layerdelta.Images(root, func(digest string) ([]byte, error) {
			if has, err := local.Store.MayHold(repo, digest); !has {
				return nil, err
			}
			m, err := local.ReadManifest(ctx, repo, digest)
			return m.Content, err
		})
		for _, old := range olds {
			if !old.Fits(next) {
				continue
			}
			base := layerdelta.Base(old, next, slices.Index(next.Layers, target), func(config layerdelta.Blob) []byte {
				return s.config(ctx, req, config, config == next.Config, until)
			})
			if base == target || slices.Contains(found, base) {
				continue
			}
			if size, has := s.localSize(ctx, repo, base.Digest); has && size == base.Size && size > 0 {
				if found = append(found, base); len(found) == maxBases {
					return found
				}
			}
		}
	}
	return found
}

// localImages returns the other images that this site has of a repository: those of the same tag, and then the newest first.
func (s *Site) localImages(req transfer.Request) (roots []string) {
	snap := s.Content.Desired.Catalog()
	records := slices.DeleteFunc(slices.Collect(snap.Repository(req.Repository)), func(rec *catalogv1.Record) bool {
		return catalog.Tombstone(rec) || catalog.SignedDigest(rec.GetTag()) != ""
	})
	slices.SortFunc(records, catalog.CompareAge)
	if own, ok := snap.Get(catalog.Ref{Repository: req.Repository, Tag: req.Tag}); ok {
		records = append([]*catalogv1.Record{own}, records...)
	}
	for _, rec := range records {
		var digests []string
		for _, t := range slices.Backward(catalog.Content(rec)) {
			digests = append(digests, t.Descriptor.GetDigest())
		}
		if st, err := s.Content.Refs.Stored(catalog.RefOf(rec)); err == nil && st.Base != "" {
			digests = append(digests, st.Base)
		}
		for _, digest := range digests {
			if digest == req.Root || slices.Contains(roots, digest) {
				continue
			}
			if has, _ := s.Content.Local.Store.MayHold(req.Repository, digest); has {
				if roots = append(roots, digest); len(roots) == maxImages {
					return roots
				}
			}
		}
	}
	return roots
}

// config returns the content of a config, or nil. That of the new image may still be on its way.
func (s *Site) config(ctx context.Context, req transfer.Request, b layerdelta.Blob, isNew bool, until time.Time) []byte {
	if b.Size <= 0 || b.Size > maxConfig {
		return nil
	}
	content, err := s.head(ctx, req.Repository, b, maxConfig)
	if err == nil || !isNew {
		return content
	}
	ctx, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	req.Digest, req.Size = b.Digest, b.Size
	flight, err := s.Content.Fetcher.Fetch(ctx, req)
	if err != nil {
		return nil
	}
	defer flight.Release()
	r, err := flight.Stream(ctx, 0)
	if err != nil {
		return nil
	}
	defer r.Close()
	content, _ = io.ReadAll(r)
	return content
}
