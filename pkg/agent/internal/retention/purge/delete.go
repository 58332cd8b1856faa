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

// This file deletes a purged image from the registry without harming other images. findUsage finds out which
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

	usage, err := rm.findUsage(ctx, tags)
	if err != nil {
		return err
	}
	if usage.needed[rm.digest] {
		usage.users.needsWholeImage = true
		return usage.users
	}
	if rm.isKept() {
		return errBusy // The image was pushed again meanwhile.
	}

	// The reconciler must check the tags that go with the image. defer queues them only after the deletions.
	for _, ref := range usage.tagsToDelete {
		defer rm.Queue.Add(queue.KeyOf(ref))
	}

	if err := rm.deleteUnneeded(ctx, usage, tags); err != nil {
		return err
	}
	if len(usage.users.all()) > 0 {
		return usage.users
	}
	return nil
}

// deleteUnneeded deletes the image's manifests that are not in usage.needed. If the registry refuses because
// another index lists a manifest, that is no error: the index is added to usage.users.
func (rm *removal) deleteUnneeded(ctx context.Context, usage *repositoryUsage, tags map[string]string) error {
	for _, digest := range usage.needed.notContained(rm.note.Manifests) {
		err := rm.deleteWithReferrerList(ctx, digest, tags)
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
			usage.users.addImage(rm.repo + "@" + index)
		}
		if digest == rm.digest {
			break // The parts of the image can't be deleted either.
		}
	}
	return nil
}

// deleteWithReferrerList deletes a manifest. A registry without the referrers API lists the manifest's referrers
// under a fallback tag. If tags has that tag, the list is deleted first.
func (rm *removal) deleteWithReferrerList(ctx context.Context, digest string, tags map[string]string) error {
	if err := rm.deleteManifest(ctx, tags[registry.FallbackTag(digest)]); err != nil {
		return err
	}
	return rm.deleteManifest(ctx, digest)
}

// deleteManifest deletes a manifest, and verifies that it is gone. It does nothing for an empty digest. It
// first checks whether the manifest exists, because a registry that does not support deletions returns an
// error even for a missing manifest.
func (rm *removal) deleteManifest(ctx context.Context, digest string) error {
	if digest == "" {
		return nil
	}

	exists, err := rm.hasManifest(ctx, digest)
	if err != nil {
		return err
	}
	if !exists {
		return rm.Store.Forget(rm.repo, digest)
	}

	if err := ignoreAbsent(rm.Registry.DeleteManifest(ctx, rm.repo, digest)); err != nil {
		return err
	}
	stillExists, err := rm.hasManifest(ctx, digest)
	if err != nil {
		return err
	}
	if stillExists {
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

// repositoryUsage describes what the rest of the repository needs, and what goes with the purged image.
type repositoryUsage struct {
	// needed contains the manifests that the repository's other tags, records and holds need.
	needed digestSet
	// users names those of them that share a manifest with the purged image.
	users *inUseError
	// tagsToDelete are the tags that are deleted together with the image.
	tagsToDelete []catalog.Ref
	// readErr is the first error of addUser in reading a manifest. The other fields are then incomplete.
	readErr error
}

// findUsage examines the records, the tags and the holds of the repository. tags maps each tag to its digest.
func (rm *removal) findUsage(ctx context.Context, tags map[string]string) (*repositoryUsage, error) {
	usage := &repositoryUsage{needed: digestSet{}, users: new(inUseError)}
	holds, err := rm.Registry.HoldsFor(rm.repo)
	if err != nil {
		return nil, err
	}

	// Every image that a record assigns to a group is needed.
	recordTargets := digestSet{}
	for rec := range rm.Node.Catalog().Repository(rm.repo) {
		name := pasted.FormatPins(catalog.RefOf(rec).String())
		targets := assignedTargets(rec)
		rm.addUser(ctx, usage, &usage.users.records, name, targets...)
		recordTargets.add(targets...)
	}

	for _, tag := range slices.Sorted(maps.Keys(tags)) {
		served := tags[tag]
		_, isFallback := registry.IsFallbackTag(tag)
		switch {
		case served == "":
			// The tag was deleted after it was listed.
		case isFallback:
			// The tag only lists the referrers of another manifest.
		case registry.IsHoldTag(tag):
			holds[served] = true
		default:
			if err := rm.classifyTag(ctx, usage, catalog.Ref{Repository: rm.repo, Tag: tag}, served); err != nil {
				return nil, err
			}
		}
	}

	// A held image that no record has is needed, too, unless the purge ends its hold.
	for _, held := range recordTargets.notContained(slices.Sorted(maps.Keys(holds))) {
		if !rm.endsHold(held) {
			rm.addUser(ctx, usage, &usage.users.images, rm.repo+"@"+held, held)
		}
	}
	return usage, usage.readErr
}

// classifyTag adds a tag that points to served either to the tags that are deleted with the image, or to the
// users whose content is needed.
func (rm *removal) classifyTag(ctx context.Context, usage *repositoryUsage, ref catalog.Ref, served string) error {
	if served == rm.digest {
		managed, err := rm.isManaged(ref)
		if err != nil {
			return err
		}
		if managed {
			usage.tagsToDelete = append(usage.tagsToDelete, ref)
			rm.displayRef = ref // Messages name the image by this tag.
			return nil
		}
		// The purge must not delete this tag. Queue it for the reconciler, which may remove or publish it.
		rm.Queue.Add(queue.KeyOf(ref))
	}

	rm.addUser(ctx, usage, &usage.users.tags, pasted.FormatPins(ref.String()), served)
	return nil
}

// addUser marks the manifests under targets as needed. If one of them belongs to the purged image, it also adds
// name to list, which is one of the lists in usage.users. It does nothing once usage.readErr is set.
func (rm *removal) addUser(ctx context.Context, usage *repositoryUsage, list *[]string, name string, targets ...string) {
	if usage.readErr != nil {
		return
	}

	var content contentSet
	usage.readErr = content.addRecursive(ctx, rm.readManifest, targets...)
	usage.needed.add(content.manifests...)

	sharesManifest := slices.ContainsFunc(rm.note.Manifests, func(d string) bool { return content.has[d] })
	if sharesManifest && !slices.Contains(usage.users.all(), name) {
		*list = append(*list, name)
	}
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
	isRecordReached := st.InEpochOf(snap).BaseRevision <= snap.Position().GetRevision()
	if isOwn && isRecordReached {
		return true, err
	}
	return !rm.Config.Headquarters() && rm.isOrWasImageOf(rec), err
}
