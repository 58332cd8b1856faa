package embedded

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry/oci"
)

// tagLink is a tag, with the digest to which it points and the time at which it was last moved.
type tagLink struct {
	name, digest string
	movedAt      time.Time
}

// repositoryView is the state of a repository at the beginning of its collection, and the result of marking
// it.
//
// The storage has each blob once. A repository consists of links, which are small files: one for each manifest
// (the distribution registry calls these "revisions"), one for each blob ("layers", including configs), and
// one for each tag. Collecting a repository removes only links. collectBlobs then removes the blobs that have
// none.
//
// In this file, cutoff is the beginning of the grace period: nothing that was used at or after it is removed.
type repositoryView struct {
	collector *collector
	repo      string

	// revisions contains the digests of the repository's manifests, each with the time of its last use.
	revisions map[string]time.Time
	// deletedManifests are the digests of manifests that were deleted before the cutoff, and whose directories
	// still exist.
	deletedManifests []string
	tags             []tagLink

	// references caches the results of referencesOf.
	references map[string]references
	// kept contains the digests that markKept has marked.
	kept map[string]bool
}

// collectRepository collects the garbage of one repository by mark and sweep. It marks the manifests that must
// stay, and removes the other manifests and then the links to blobs that no manifest needs. unrepaired
// contains the SHA-512 digests whose links repairLongLinks could not repair. Their links stay.
func (c *collector) collectRepository(ctx context.Context, repo string, unrepaired map[string]bool,
	cutoff time.Time) (sum Collection, err error) {
	view := &repositoryView{collector: c, repo: repo, references: map[string]references{}, kept: map[string]bool{}}
	if err := view.read(cutoff); err != nil {
		return sum, err
	}

	keepDigests := map[string]bool{}
	if c.keep != nil {
		if keepDigests, err = c.keep(repo); err != nil {
			return sum, fmt.Errorf("%w: %w", errKeepUnknown, err)
		}
	}

	// The images to which tags pointed until recently stay, too.
	if err := view.eachPrevious(func(image entry) error { return view.markKept(image.digest) }); err != nil {
		return sum, err
	}
	orphanedTags, err := view.mark(keepDigests, cutoff)
	if err != nil {
		return sum, err
	}

	if err := view.removeTags(orphanedTags, cutoff); err != nil {
		return sum, err
	}
	sum.Manifests, err = view.removeManifests(ctx, cutoff)
	if err != nil {
		return sum, err
	}
	sum.Links, err = view.removeLayers(ctx, keepDigests, unrepaired, cutoff)
	if err != nil {
		return sum, err
	}
	return sum, c.removeEmptyRepository(repo, cutoff)
}

// read loads the manifests and the tags of the repository from the storage.
func (v *repositoryView) read(cutoff time.Time) error {
	list, err := listEntries(v.collector.revisionsPath(v.repo), linkFile)
	if err != nil {
		return err
	}
	v.revisions = make(map[string]time.Time, len(list))
	for _, e := range list {
		if e.exists {
			v.revisions[e.digest] = e.lastUsed
		} else if e.lastUsed.Before(cutoff) && oci.ValidDigest(e.digest) {
			v.deletedManifests = append(v.deletedManifests, e.digest)
		}
	}
	return v.readTags()
}

// readTags loads the tags of the repository from the storage.
func (v *repositoryView) readTags() error {
	tagDirs, err := os.ReadDir(v.collector.tagsPath(v.repo))
	if err != nil {
		return ignoreNotExist(err)
	}
	for _, tagDir := range tagDirs {
		path := filepath.Join(v.collector.tagPath(v.repo, tagDir.Name()), currentLink)
		digest, err := readLink(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue // the tag was deleted, or its put was interrupted
		}
		if err != nil {
			return err
		}

		fi, err := os.Stat(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		v.tags = append(v.tags, tagLink{name: tagDir.Name(), digest: digest, movedAt: fi.ModTime()})
	}
	return nil
}

// mark marks the manifests that must stay: the targets of tags, the digests in keepDigests, and the manifests
// that were used at or after the cutoff. It also marks all content below a marked manifest, and its referrers,
// such as signatures.
//
// A fallback tag, sha256-HEX, points to the list of the referrers of the manifest with that digest, its
// subject. Unless the tag has moved since the cutoff, it stays only if its subject stays. mark returns the
// fallback tags that do not stay.
func (v *repositoryView) mark(keepDigests map[string]bool, cutoff time.Time) (orphanedTags []tagLink, err error) {
	var oldFallbackTags []tagLink
	for _, t := range v.tags {
		_, isFallback := oci.IsFallbackTag(t.name)
		if isFallback && t.movedAt.Before(cutoff) {
			oldFallbackTags = append(oldFallbackTags, t)
			continue
		}
		if err := v.markKept(t.digest); err != nil {
			return nil, fmt.Errorf("tag %s: %w", t.name, err)
		}
	}

	for digest, used := range v.revisions {
		if keepDigests[digest] || !used.Before(cutoff) {
			if err := v.markKept(digest); err != nil {
				return nil, err
			}
		}
	}
	return v.markAllReferrers(oldFallbackTags)
}

// markAllReferrers marks the referrers of the marked manifests. It finds them through the given fallback tags,
// and through the subject fields of the manifests. It returns the tags whose subjects remain unmarked.
func (v *repositoryView) markAllReferrers(fallbackTags []tagLink) (orphanedTags []tagLink, err error) {
	orphanedTags = fallbackTags
	// A referrer can have referrers itself, so repeat until a round marks nothing new.
	for {
		withoutSubject, err := v.markFallbackTags(orphanedTags)
		if err != nil {
			return nil, err
		}
		markedTag := len(withoutSubject) < len(orphanedTags)
		orphanedTags = withoutSubject

		markedReferrer, err := v.markReferrers()
		if err != nil {
			return nil, err
		}
		if !markedTag && !markedReferrer {
			return orphanedTags, nil
		}
	}
}

// markFallbackTags marks the list of referrers behind each of the given fallback tags whose subject is marked.
// It returns the other tags.
func (v *repositoryView) markFallbackTags(tags []tagLink) (withoutSubject []tagLink, err error) {
	for _, t := range tags {
		if subject, _ := oci.IsFallbackTag(t.name); !v.kept[subject] {
			withoutSubject = append(withoutSubject, t)
			continue
		}
		if err := v.markKept(t.digest); err != nil {
			return nil, fmt.Errorf("tag %s: %w", t.name, err)
		}
	}
	return withoutSubject, nil
}

// markReferrers marks each unmarked manifest whose subject field names a marked manifest. It reports whether
// there was any.
func (v *repositoryView) markReferrers() (markedAny bool, err error) {
	for digest := range v.revisions {
		if v.kept[digest] {
			continue
		}
		refs, err := v.referencesOf(digest)
		if err != nil {
			continue // an unreadable manifest that nothing needs may be removed
		}
		if !v.kept[refs.subject] {
			continue
		}

		if err := v.markKept(digest); err != nil {
			return false, err
		}
		markedAny = true
	}
	return markedAny, nil
}

// referencesOf returns the digests to which a manifest refers. It caches the result.
func (v *repositoryView) referencesOf(digest string) (references, error) {
	refs, ok := v.references[digest]
	if ok {
		return refs, nil
	}
	refs, err := v.collector.readReferences(digest)
	if err == nil {
		v.references[digest] = refs
	}
	return refs, err
}

// markKept marks a manifest and all content below it. It also marks a manifest that the repository lacks,
// because an index may be present without some of its platforms, and the referrers of those platforms stay
// with the index. It returns an error for an unreadable manifest, which could refer to anything.
func (v *repositoryView) markKept(manifest string) error {
	// Clients can nest indexes to any depth, so this does not recurse.
	for queue := []string{manifest}; len(queue) > 0; queue = queue[1:] {
		digest := queue[0]
		if v.kept[digest] {
			continue
		}
		v.kept[digest] = true
		if _, exists := v.revisions[digest]; !exists {
			continue
		}

		refs, err := v.referencesOf(digest)
		if err != nil {
			return err
		}
		// Referrers may name the manifest by its aliases, which are the forms of its SHA-512 digest.
		for _, alias := range refs.aliases {
			v.kept[alias] = true
		}
		queue = append(queue, refs.all...)
	}
	return nil
}

// removeTags removes the given fallback tags, whose subjects do not stay.
func (v *repositoryView) removeTags(orphanedTags []tagLink, cutoff time.Time) error {
	for _, t := range orphanedTags {
		if _, err := v.collector.removeIfUnused(v.collector.tagPath(v.repo, t.name), currentLink, cutoff); err != nil {
			return err
		}
	}
	return nil
}

// removeManifests removes the unmarked manifests that were last used before the cutoff, and returns their
// number.
func (v *repositoryView) removeManifests(ctx context.Context, cutoff time.Time) (n int, err error) {
	unneeded := v.deletedManifests
	for digest, used := range v.revisions {
		if !v.kept[digest] && used.Before(cutoff) && oci.ValidDigest(digest) {
			unneeded = append(unneeded, digest)
		}
	}

	if n, err = v.removeLinks(ctx, unneeded, v.collector.revisionPath, cutoff); err != nil {
		return n, err
	}
	return n, v.pruneTagHistory(cutoff)
}

// removeLinks removes the repository's links to the unneeded digests, unless they were used at or after the
// cutoff. It returns the number of removed links. linkDir returns the directory of a link.
func (v *repositoryView) removeLinks(ctx context.Context, unneeded []string, linkDir func(repo, digest string) string,
	cutoff time.Time) (n int, err error) {
	if err := v.forget(unneeded); err != nil {
		return 0, err
	}

	for _, digest := range unneeded {
		if ctx.Err() != nil {
			return n, ctx.Err()
		}
		removed, err := v.collector.removeIfUnused(linkDir(v.repo, digest), linkFile, cutoff)
		if err != nil {
			return n, err
		}
		if removed {
			n++
		}
	}
	return n, nil
}

// forget calls Config.Forget before content is removed, so that caches of the registry's content drop these
// digests. Some of them may stay after all, but that is the lesser harm: a cache that forgets too much costs
// one request, while a cache that remembers too much makes a delivery fail.
func (v *repositoryView) forget(digests []string) error {
	if len(digests) == 0 || v.collector.forget == nil {
		return nil
	}
	if err := v.collector.forget(v.repo, digests...); err != nil {
		return fmt.Errorf("%w: %w", errRemoving, err)
	}
	return nil
}

// pruneTagHistory removes the manifests that no longer exist from the history of each tag. That history is a
// directory with a link to each manifest to which the tag has pointed.
func (v *repositoryView) pruneTagHistory(cutoff time.Time) error {
	for _, t := range v.tags {
		historyDir := v.collector.historyPath(v.repo, t.name)
		list, err := listEntries(historyDir, linkFile)
		if err != nil {
			return ignoreNotExist(err)
		}

		for _, e := range list {
			// Keep the entry of the current target, recently used entries, and the entries of manifests that
			// still exist.
			if e.digest == t.digest || !e.lastUsed.Before(cutoff) {
				continue
			}
			if _, err := os.Stat(v.collector.revisionPath(v.repo, e.digest)); !errors.Is(err, fs.ErrNotExist) {
				continue
			}
			if _, err := v.collector.removeIfUnused(filepath.Join(historyDir, digestPath(e.digest)), linkFile, cutoff); err != nil {
				return err
			}
		}
	}
	return nil
}

// removeLayers removes the links to the blobs that no manifest of the repository refers to, and returns their
// number. The links for keepDigests and unrepaired stay.
func (v *repositoryView) removeLayers(ctx context.Context, keepDigests, unrepaired map[string]bool,
	cutoff time.Time) (n int, err error) {
	needed, err := v.referencedDigests()
	if err != nil {
		return 0, err
	}
	maps.Copy(needed, unrepaired)

	layers, err := listEntries(v.collector.layersPath(v.repo), linkFile)
	if err != nil {
		return 0, err
	}
	for _, l := range layers {
		if keepDigests[l.digest] || !l.lastUsed.Before(cutoff) {
			needed[l.digest] = true
		}
	}

	// The registry serves a blob by its SHA-512 digest only if it has both the link by SHA-512 (the "long link")
	// and the link by SHA-256. So a long link must never remain alone. The descending order removes it first.
	slices.SortStableFunc(layers, func(a, b entry) int { return strings.Compare(b.digest, a.digest) })
	unresolved, err := v.addLongLinkTargets(needed, layers)
	if err != nil {
		return 0, err
	}

	var unneeded []string
	for _, l := range layers {
		if !needed[l.digest] && oci.IsSupportedDigest(l.digest) {
			unneeded = append(unneeded, l.digest)
		}
	}

	// The blob of an unresolved long link may be among the unneeded ones. Only its content can identify it.
	removable, err := v.resolveByContent(ctx, unresolved, unneeded)
	if err != nil {
		return 0, err
	}
	return v.removeLinks(ctx, removable, v.collector.layerPath, cutoff)
}

// referencedDigests returns the digests to which the repository's manifests refer.
//
// It lists the manifests again, because some that were selected for removal may have been used and kept in the
// meantime. A manifest that is put after this listing is safe too, since its put marks the blobs to which it
// refers as used.
func (v *repositoryView) referencedDigests() (map[string]bool, error) {
	manifests, err := listEntries(v.collector.revisionsPath(v.repo), linkFile)
	if err != nil {
		return nil, err
	}

	referenced := map[string]bool{}
	for _, m := range manifests {
		if !m.exists {
			continue // the manifest was deleted, or is not written yet
		}
		refs, err := v.referencesOf(m.digest)
		if err != nil {
			return nil, err
		}
		for _, d := range refs.all {
			referenced[d] = true
		}
	}
	return referenced, nil
}

// addLongLinkTargets reads the SHA-256 digest from each needed long link among layers, and adds it to needed.
// It returns the "unresolved" long links, whose files contain no such digest.
func (v *repositoryView) addLongLinkTargets(needed map[string]bool, layers []entry) (map[string]bool, error) {
	unresolved := map[string]bool{}
	for _, l := range layers {
		if !digests.IsSHA512(l.digest) || !l.exists || !needed[l.digest] {
			continue
		}
		stored, err := v.collector.readLongLink(v.repo, l.digest)
		switch {
		case err == nil:
			needed[stored] = true
		case errors.Is(err, errUnresolved):
			unresolved[l.digest] = true
		case !errors.Is(err, fs.ErrNotExist):
			return nil, err
		}
	}
	return unresolved, nil
}

// removeEmptyRepository removes the directories of a repository if they contain no file and have not changed
// since the cutoff.
func (c *collector) removeEmptyRepository(repo string, cutoff time.Time) error {
	var dirs []string
	repoDir := c.repositoryPath(repo)
	for _, subdir := range []string{"_manifests", "_layers", "_uploads"} {
		unused, err := listUnusedDirs(filepath.Join(repoDir, subdir), cutoff)
		if errors.Is(err, errInUse) {
			return nil
		}
		if err != nil {
			return ignoreNotExist(err)
		}
		dirs = append(dirs, unused...)
	}

	fi, err := os.Stat(repoDir)
	if err != nil {
		return ignoreNotExist(err)
	}
	if !fi.ModTime().Before(cutoff) {
		return nil
	}

	// Remove children before their parents. If a request has written into a directory meanwhile, os.Remove
	// fails. The repository is then in use and stays, which is no error.
	for i := len(dirs) - 1; i >= 0; i-- {
		if os.Remove(dirs[i]) != nil {
			return nil
		}
	}

	// Remove the repository's own directory, and the directories above it that are now empty.
	for dir := repoDir; dir != c.repositoriesPath(); dir = filepath.Dir(dir) {
		if os.Remove(dir) != nil {
			return nil
		}
	}
	return nil
}

// errInUse means that a tree of directories contains a file, or has changed since the cutoff.
var errInUse = errors.New("in use")

// listUnusedDirs returns root and all directories below it, parents first. It returns errInUse if the tree is
// in use.
func listUnusedDirs(root string, cutoff time.Time) ([]string, error) {
	var dirs []string
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return ignoreNotExist(err)
		}
		fi, err := d.Info()
		if err != nil {
			return err
		}
		if !d.IsDir() || !fi.ModTime().Before(cutoff) {
			return errInUse
		}
		dirs = append(dirs, path)
		return nil
	})
	return dirs, err
}
