package purge

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file deletes a purged image from the registry without harming other images. classifyTags finds out which
// manifests the rest of the repository needs, and deleteManifests deletes the image's other manifests.
//
// A hold is a tag that the agent puts on an image, so that the registry does not collect it.

// inUseError lists the refs and images that still need a manifest of the purged image.
type inUseError struct {
	// records are published refs.
	records []string
	// tags are other tags in the registry.
	tags []string
	// images are held images and indexes that have no tag, in the form repository@digest.
	images []string
	// needsWholeImage is true if the image itself is needed, and not only a part of it. Nothing was deleted then.
	needsWholeImage bool
}

func (e *inUseError) all() []string { return slices.Concat(e.records, e.tags, e.images) }
func (e *inUseError) Error() string { return "the image is used by " + strings.Join(e.all(), ", ") }

// addImage adds a name to e.images, unless it is already there.
func (e *inUseError) addImage(name string) {
	if !slices.Contains(e.images, name) {
		e.images = append(e.images, name)
	}
}

// deleteManifests deletes the image's manifests, except those that something else in the repository needs. The
// manifests are those in rm.note: the image's own, its parts (such as the manifest of each platform), and its
// referrers. For example, if another tag's index shares the arm64 manifest, that part stays.
//
// Deleting a manifest also deletes its tags. deleteManifests returns an *inUseError if a manifest remains
// because it is needed. It deletes no blobs, because only the registry can determine whether anything else
// needs them.
func (rm *removal) deleteManifests(ctx context.Context) error {
	tags, err := rm.readTags(ctx)
	if err != nil {
		return err
	}

	tagsToDelete, needed, users, err := rm.classifyTags(ctx, tags)
	switch {
	case err != nil:
		return err
	case needed.has[rm.digest]:
		users.needsWholeImage = true
		return users
	case rm.isKept():
		// The image was pushed again meanwhile.
		return errBusy
	}

	// The reconciler must check the tags that go with the image. defer queues them only after the deletions.
	for _, ref := range tagsToDelete {
		defer rm.Queue.Add(queue.KeyOf(ref))
	}

	for _, digest := range needed.notContained(rm.note.Manifests) {
		// A registry without the referrers API lists a manifest's referrers under a fallback tag. That list is
		// deleted first.
		err := rm.deleteManifest(ctx, tags[registry.FallbackTag(digest)])
		if err == nil {
			err = rm.deleteManifest(ctx, digest)
		}
		if err == nil {
			continue
		}
		if errors.Is(err, registry.ErrUnavailable) || errors.Is(err, errNotDeleted) {
			return err
		}

		// The registry may have refused because another index lists the manifest.
		indexes := rm.indexesWith(ctx, digest)
		if len(indexes) == 0 {
			return err
		}
		for _, index := range indexes {
			users.addImage(rm.repo + "@" + index)
		}
		if digest == rm.digest {
			break // The parts of the image can't be deleted either.
		}
	}

	if len(users.all()) > 0 {
		return users
	}
	return nil
}

// deleteManifest deletes a manifest, and verifies that it is gone. It does nothing for an empty digest. It
// first checks whether the manifest exists, because a registry that does not support deletions returns an
// error even for a missing manifest.
func (rm *removal) deleteManifest(ctx context.Context, digest string) error {
	if digest == "" {
		return nil
	}

	exists, err := rm.hasManifest(ctx, digest)
	if exists {
		err = ignoreAbsent(rm.Registry.DeleteManifest(ctx, rm.repo, digest))
		if err == nil {
			exists, err = rm.hasManifest(ctx, digest)
		}
	}
	if err != nil {
		return err
	}
	if exists {
		return fmt.Errorf("%s: %w", digest, errNotDeleted)
	}

	return rm.Store.Forget(rm.repo, digest)
}

// indexesWith returns the other indexes in the repository that list a manifest. Some registries refuse to delete
// such a manifest. Only Harbor lists indexes without a tag, so the histories of the records are searched, too.
func (rm *removal) indexesWith(ctx context.Context, digest string) (indexes []string) {
	// An error is ignored, since the result only serves to explain a refusal.
	untagged, _ := rm.Registry.Untagged(ctx, rm.repo)
	candidates := slices.Collect(maps.Keys(untagged))
	for rec := range rm.Node.Catalog().Repository(rm.repo) {
		candidates = append(candidates, rec.GetTarget().GetDigest())
		candidates = append(candidates, rec.GetHistory()...)
	}
	slices.Sort(candidates)

	for _, index := range slices.Compact(candidates) {
		if slices.Contains(rm.note.Manifests, index) {
			continue
		}
		var indexContent contentSet
		if err := indexContent.addRecursive(ctx, rm.readManifest, index); err != nil || !indexContent.has[digest] {
			continue
		}
		if exists, _ := rm.hasManifest(ctx, index); exists {
			indexes = append(indexes, index)
		}
	}
	return indexes
}

// readTags returns the tags of the repository with their digests.
func (rm *removal) readTags(ctx context.Context) (map[string]string, error) {
	tags, err := rm.Registry.TagDigests(ctx, rm.repo)
	if err != nil {
		return nil, ignoreAbsent(err)
	}

	// Not every registry lists the digests together with the tags.
	for tag, digest := range tags {
		if digest == "" {
			tags[tag], err = rm.Registry.Observe(ctx, catalog.Ref{Repository: rm.repo, Tag: tag})
			if err != nil {
				return nil, err
			}
		}
	}
	return tags, nil
}

// classifyTags determines what may be deleted. tags maps each tag of the repository to its digest. The results
// are:
//
//   - tagsToDelete: the tags that are deleted together with the image.
//   - needed: the manifests that the repository's other tags, records and holds need.
//   - users: the other tags, records and holds that share a manifest with the image.
//
// It also sets rm.displayRef, and queues each tag that points to the image but may not be deleted.
func (rm *removal) classifyTags(
	ctx context.Context, tags map[string]string,
) (tagsToDelete []catalog.Ref, needed *contentSet, users *inUseError, err error) {
	needed = new(contentSet)
	users = new(inUseError)
	holds, err := rm.Registry.HoldsFor(rm.repo)
	if err != nil {
		return nil, nil, nil, err
	}

	// addUser marks the manifests under targets as needed. If one of them belongs to the purged image, it also
	// adds name to list. It stores a failure in err, and does nothing after that.
	addUser := func(list *[]string, name string, targets ...string) {
		if err != nil {
			return
		}
		var userContent contentSet
		err = userContent.addRecursive(ctx, rm.readManifest, targets...)
		needed.include(userContent.manifests, nil /* blobs */)
		sharesManifest := len(userContent.notContained(rm.note.Manifests)) < len(rm.note.Manifests)
		if sharesManifest && !slices.Contains(users.all(), name) {
			*list = append(*list, name)
		}
	}

	// Every image that a record of the repository assigns to a group is needed.
	var recordTargets contentSet
	for rec := range rm.Node.Catalog().Repository(rm.repo) {
		addUser(&users.records, pasted.FormatPins(catalog.RefOf(rec).String()), assignedTargets(rec)...)
		recordTargets.include(assignedTargets(rec), nil /* blobs */)
	}

	// The content of a tag in the registry is needed, unless the tag is deleted with the image.
	for _, tag := range slices.Sorted(maps.Keys(tags)) {
		ref := catalog.Ref{Repository: rm.repo, Tag: tag}
		served := tags[tag]
		if _, fallback := registry.IsFallbackTag(tag); fallback || served == "" {
			continue
		}
		if registry.IsHoldTag(tag) {
			holds[served] = true
			continue
		}
		if served == rm.digest {
			managed, err := rm.isManaged(ref)
			if err != nil {
				return nil, nil, nil, err
			}
			if managed {
				tagsToDelete = append(tagsToDelete, ref)
				rm.displayRef = ref
				continue
			}
			// The purge must not delete this tag. Queue it for the reconciler, which may remove or publish it.
			rm.Queue.Add(queue.KeyOf(ref))
		}
		addUser(&users.tags, pasted.FormatPins(ref.String()), served)
	}

	// A held image that no record has is needed, too, unless the purge ends its hold.
	for _, held := range recordTargets.notContained(slices.Sorted(maps.Keys(holds))) {
		if !rm.endsHold(held) {
			addUser(&users.images, rm.repo+"@"+held, held)
		}
	}
	return tagsToDelete, needed, users, err
}

// endsHold reports whether the purge ends the hold of a manifest:
//
//   - The hold of the purged image always ends.
//   - The hold of an unrelated manifest stays.
//   - The hold of a part of the image ends, unless a record needs that hold. It ends even if a cluster runs the part.
func (rm *removal) endsHold(held string) bool {
	if held == rm.digest {
		return true
	}
	if !slices.Contains(rm.note.Manifests, held) {
		return false
	}

	stage, err := rm.Refs.Stage(rm.Node.Catalog(), rm.repo, held)
	return err == nil && !stage.NeedsHold()
}

// isManaged reports whether the purge may delete a tag that points to the image. That is true in two cases:
//
//   - This site has set the tag itself, for a record that its catalog has reached.
//   - Below headquarters, the tag's record has or had the image.
//
// At headquarters, any other tag may be a new push, and is left to the reconciler.
func (rm *removal) isManaged(ref catalog.Ref) (bool, error) {
	snap := rm.Node.Catalog()
	rec, hasRecord := snap.Get(ref)
	if !hasRecord && !rm.Config.Headquarters() {
		// A group that has lost its catalog gets the records again in the order of their revisions. The purge
		// can then arrive before the record that keeps the image. So leave a tag without a record alone.
		return false, nil
	}

	st, err := rm.Refs.Stored(ref)
	isOwn := st.IsOwn(rm.digest) && !st.IsOld()
	delivered := isOwn && st.InEpochOf(snap).BaseRevision <= snap.Position().GetRevision()
	if delivered {
		return true, err
	}
	return !rm.Config.Headquarters() && rm.isOrWasImageOf(rec), err
}
