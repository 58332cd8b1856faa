package history

import (
	"context"
	"errors"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Usually the marker, a small image with a counter, reveals that the registry was restored from a backup. But
// in shadow mode the agent writes nothing to the registry, so there is no marker. If the tag of the newest
// push is missing, it may then have been deleted, or lost in a restore. This file tells the two apart: only a
// deletion sends a notification, and only a deletion leaves the content of the image behind.

// maxOtherTags is the largest number of unpublished tags that are read to decide about one missing tag.
const maxOtherTags = 1000

// NoteDeleted remembers the registry's notification that a tag or a manifest was deleted.
func (h *History) NoteDeleted(ev registry.Event) {
	key := ev.Repository + ":" + ev.Tag
	if ev.Tag == "" {
		key = ev.Repository + "@" + ev.Digest
	}
	h.deletions.Add(key, refs.Push{Digest: ev.Digest, At: h.Env.Now()})
}

// DeletionReported reports whether the registry has notified this site that the image of a record was deleted,
// after the record was published and after the last push to its tag. A notification without a digest counts
// only if wasServed is true, which means that the registry is known to have served the image under the tag.
func (h *History) DeletionReported(rec *catalogv1.Record, wasServed bool) bool {
	ref := catalog.RefOf(rec)
	digest := rec.GetTarget().GetDigest()
	// The time of the record comes from the clock of another site, which may be ahead.
	earliestPublishedAt := rec.GetPublishedAt().AsTime().Add(-causes.MaxClockDifference)

	// A notification names either the tag or the manifest: see NoteDeleted.
	for _, key := range []string{ref.String(), ref.Repository + "@" + digest} {
		deletion, _ := h.deletions.Peek(key)
		isAboutImage := deletion.Digest == digest || (deletion.Digest == "" && wasServed)
		if !isAboutImage {
			continue
		}
		if deletion.At.After(earliestPublishedAt) && deletion.At.After(h.Refs.LastPush(ref).At) {
			return true
		}
	}
	return false
}

// HasRemainingContent reports whether the push of a record has left content in the registry, although its tag
// is missing. A backup from before the push would lack that content, so true means that the tag was deleted.
// Either of these counts:
//
//   - The image's manifest, if no other tag can have brought it.
//   - All blobs of the image, if at least one of them belongs to no other image.
func (h *History) HasRemainingContent(ctx context.Context, rec *catalogv1.Record) (bool, error) {
	repo := rec.GetRepository()
	target := rec.GetTarget()
	content, known := h.cachedContent(ctx, target)
	if !known {
		return false, nil
	}

	if _, err := h.Registry.Resolve(ctx, repo, target.GetDigest()); err == nil {
		return h.isOnlyTag(ctx, rec)
	}
	return h.hasRemainingBlobs(ctx, repo, target.GetDigest(), content)
}

// hasRemainingBlobs reports whether the registry has none of the manifests of an image but all of its blobs, and
// at least one of these belongs to no other image.
func (h *History) hasRemainingBlobs(ctx context.Context, repo, imageDigest string, content registry.Closure) (bool, error) {
	for _, m := range content.Manifests {
		_, err := h.Registry.Resolve(ctx, repo, m.Digest)
		if err == nil {
			return false, nil // The manifest still exists.
		}
		if !errors.Is(err, registry.ErrNotFound) {
			return false, err
		}
	}

	blobs := map[string]bool{}
	for _, b := range content.Blobs {
		_, err := h.Registry.StatBlob(ctx, repo, b.GetDigest())
		if errors.Is(err, registry.ErrNotFound) {
			return false, nil
		}
		if err != nil {
			return false, err
		}
		blobs[b.GetDigest()] = true
	}

	// A blob that another image of the repository contains proves nothing, since a backup can have it, too.
	h.dropSharedBlobs(ctx, blobs, repo, imageDigest)
	return len(blobs) > 0, nil
}

// dropSharedBlobs removes each blob from blobs that another image of the repository contains. It checks the
// current and the earlier images of all records, except for the image imageDigest.
func (h *History) dropSharedBlobs(ctx context.Context, blobs map[string]bool, repo, imageDigest string) {
	for other := range h.Desired.Catalog().Repository(repo) {
		images := append([]string{other.GetTarget().GetDigest()}, other.GetHistory()...)
		for _, digest := range images {
			if digest == imageDigest {
				continue
			}
			otherContent, _ := h.cachedContent(ctx, &catalogv1.Descriptor{Digest: digest})
			for _, b := range otherContent.Blobs {
				delete(blobs, b.GetDigest())
			}
		}
	}
}

// isOnlyTag reports whether only the tag of a record can have brought its manifest into the registry. It
// returns false if another tag points to the manifest, if the history of a record contains it, or if there are
// too many tags to check.
func (h *History) isOnlyTag(ctx context.Context, rec *catalogv1.Record) (bool, error) {
	repo := rec.GetRepository()
	digest := rec.GetTarget().GetDigest()

	published := map[string]bool{}
	for other := range h.Desired.Catalog().Repository(repo) {
		published[other.GetTag()] = true
		isOtherTagOfImage := other.GetTag() != rec.GetTag() && other.GetTarget().GetDigest() == digest
		if isOtherTagOfImage || slices.Contains(other.GetHistory(), digest) {
			return false, nil
		}
	}

	// The catalog does not cover unpublished tags, so the registry is asked for each of them.
	requests := 0
	for tag, err := range h.Registry.Tags(ctx, repo) {
		if errors.Is(err, registry.ErrNotFound) {
			break // no tag is left
		}
		if err != nil {
			return false, err
		}
		if published[tag] {
			continue
		}

		requests++
		if requests > maxOtherTags {
			return false, nil
		}
		served, err := h.Registry.Resolve(ctx, repo, tag)
		if err != nil && !errors.Is(err, registry.ErrNotFound) {
			return false, err
		}
		if served.GetDigest() == digest {
			return false, err
		}
	}
	return true, nil
}

// cachedContent returns all manifests and blobs of an image, without a request to the registry. It returns
// false if the store lacks one of the manifests.
func (h *History) cachedContent(ctx context.Context, target *catalogv1.Descriptor) (registry.Closure, bool) {
	readCached := func(_ context.Context, digest string) (registry.Manifest, error) {
		m, err := h.Store.Manifest(digest)
		return registry.Manifest(m), err
	}
	content, err := registry.PlatformSelector{}.Survey(ctx, readCached, target)
	return content, err == nil
}
