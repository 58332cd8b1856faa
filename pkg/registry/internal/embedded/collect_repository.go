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

// tagLink is a tag with its digest.
type tagLink struct {
	name, digest string
	movedAt      time.Time
}

// repositoryView is the state of a repository at the beginning of its collection.
type repositoryView struct {
	collector  *collector
	repo       string
	revisions  map[string]time.Time
	leftovers  []string // directories of deleted manifests
	tags       []tagLink
	references map[string]references
	kept       map[string]bool // manifests
}

func (c *collector) collectRepository(ctx context.Context, repo string, unrepaired map[string]bool,
	cutoff time.Time) (sum Collection, err error) {
	view := &repositoryView{collector: c, repo: repo, references: map[string]references{}, kept: map[string]bool{}}
	if err := view.read(cutoff); err != nil {
		return sum, err
	}
	needed := map[string]bool{}
	if c.keep != nil {
		if needed, err = c.keep(repo); err != nil {
			return sum, fmt.Errorf("%w: %w", errKeepUnknown, err)
		}
	}
	if err := view.eachPrevious(func(image entry) error { return view.markKept(image.digest) }); err != nil {
		return sum, err
	}
	orphanedTags, err := view.mark(needed, cutoff)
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
	sum.Links, err = view.removeLayers(ctx, needed, unrepaired, cutoff)
	if err != nil {
		return sum, err
	}
	return sum, c.removeEmptyRepository(repo, cutoff)
}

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
			v.leftovers = append(v.leftovers, e.digest)
		}
	}
	tagDirs, err := os.ReadDir(v.collector.tagsPath(v.repo))
	if err != nil {
		return ignoreNotExist(err)
	}
	for _, tagDir := range tagDirs {
		path := filepath.Join(v.collector.tagPath(v.repo, tagDir.Name()), currentLink)
		digest, err := readLink(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue // deleted, or a put that was cut off
		}
		if err != nil {
			return err
		}
		fi, err := os.Stat(path)
		if err != nil {
			if ignoreNotExist(err) == nil {
				continue
			}
			return err
		}
		v.tags = append(v.tags, tagLink{tagDir.Name(), digest, fi.ModTime()})
	}
	return nil
}

// mark finds the manifests that stay: those that tags name, that are needed otherwise, or that were used
// recently, all below these, and their referrers. A fallback tag alone keeps nothing: it stays with the
// manifest whose referrers it lists. mark returns the fallback tags that don't stay.
func (v *repositoryView) mark(needed map[string]bool, cutoff time.Time) (fallbackTags []tagLink, err error) {
	for _, t := range v.tags {
		if _, fallback := oci.IsFallbackTag(t.name); fallback && t.movedAt.Before(cutoff) {
			fallbackTags = append(fallbackTags, t)
		} else if err := v.markKept(t.digest); err != nil {
			return nil, fmt.Errorf("tag %s: %w", t.name, err)
		}
	}
	for digest, used := range v.revisions {
		if needed[digest] || !used.Before(cutoff) {
			if err := v.markKept(digest); err != nil {
				return nil, err
			}
		}
	}
	for markedMore := true; markedMore; {
		markedMore = false
		rest := fallbackTags[:0:0]
		for _, t := range fallbackTags {
			if subject, _ := oci.IsFallbackTag(t.name); !v.kept[subject] {
				rest = append(rest, t)
				continue
			}
			markedMore = true
			if err := v.markKept(t.digest); err != nil {
				return nil, fmt.Errorf("tag %s: %w", t.name, err)
			}
		}
		fallbackTags = rest
		for digest := range v.revisions {
			if v.kept[digest] {
				continue
			}
			refs, err := v.referencesOf(digest)
			if err != nil || !v.kept[refs.subject] {
				continue // an unreadable manifest that nothing needs may be removed
			}
			markedMore = true
			if err := v.markKept(digest); err != nil {
				return nil, err
			}
		}
	}
	return fallbackTags, nil
}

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

// markKept marks a manifest and those below it. It also marks a manifest that the repository lacks: an index may
// be present without some of its platforms, and the referrers of these stay with it. An unreadable manifest
// is an error, as it may name anything.
func (v *repositoryView) markKept(root string) error {
	// Clients can nest indexes to any depth, so this does not recurse.
	for queue := []string{root}; len(queue) > 0; queue = queue[1:] {
		digest := queue[0]
		if v.kept[digest] {
			continue
		}
		v.kept[digest] = true
		if _, there := v.revisions[digest]; !there {
			continue
		}
		refs, err := v.referencesOf(digest)
		if err != nil {
			return err
		}
		for _, alias := range refs.aliases {
			v.kept[alias] = true
		}
		queue = append(queue, refs.all...)
	}
	return nil
}

// removeTags removes fallback tags of manifests that no longer exist.
func (v *repositoryView) removeTags(orphanedTags []tagLink, cutoff time.Time) error {
	for _, t := range orphanedTags {
		if _, err := v.collector.removeIfUnused(v.collector.tagPath(v.repo, t.name), currentLink, cutoff); err != nil {
			return err
		}
	}
	return nil
}

func (v *repositoryView) removeManifests(ctx context.Context, cutoff time.Time) (n int, err error) {
	unneeded := v.leftovers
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

// removeLinks removes the links to some content of the repository that have not been used since cutoff, and
// returns how many these were. path returns the directory of a link.
func (v *repositoryView) removeLinks(ctx context.Context, unneeded []string, path func(repo, digest string) string,
	cutoff time.Time) (n int, err error) {
	if err := v.forget(unneeded); err != nil {
		return 0, err
	}
	for _, digest := range unneeded {
		if ctx.Err() != nil {
			return n, ctx.Err()
		}
		removed, err := v.collector.removeIfUnused(path(v.repo, digest), linkFile, cutoff)
		if err != nil {
			return n, err
		}
		if removed {
			n++
		}
	}
	return n, nil
}

// forget notifies those that cache what this registry has, before it is removed: to forget too much costs a
// request, to remember too much a failed delivery.
func (v *repositoryView) forget(digests []string) error {
	if len(digests) == 0 || v.collector.forget == nil {
		return nil
	}
	if err := v.collector.forget(v.repo, digests...); err != nil {
		return fmt.Errorf("%w: %w", errRemoving, err)
	}
	return nil
}

// pruneTagHistory removes a tag's history of manifests that no longer exist.
func (v *repositoryView) pruneTagHistory(cutoff time.Time) error {
	for _, t := range v.tags {
		historyDir := v.collector.historyPath(v.repo, t.name)
		list, err := listEntries(historyDir, linkFile)
		if err != nil {
			return ignoreNotExist(err)
		}
		for _, e := range list {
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

// removeLayers removes the links to blobs that no manifest of the repository names. It reads the manifests
// again, since some that were selected for removal may have been used in the meantime. A manifest that is put
// later has renewed what it names.
func (v *repositoryView) removeLayers(ctx context.Context, needed, unrepaired map[string]bool,
	cutoff time.Time) (n int, err error) {
	manifests, err := listEntries(v.collector.revisionsPath(v.repo), linkFile)
	if err != nil {
		return 0, err
	}
	used := map[string]bool{}
	maps.Copy(used, unrepaired)
	for _, m := range manifests {
		if !m.exists {
			continue // deleted, or not written yet
		}
		n, err := v.referencesOf(m.digest)
		if err != nil {
			return 0, err
		}
		for _, d := range n.all {
			used[d] = true
		}
	}
	layers, err := listEntries(v.collector.layersPath(v.repo), linkFile)
	if err != nil {
		return 0, err
	}
	// The registry finds a blob that is requested by its SHA-512 through the link by SHA-256, so that link
	// must stay as long.
	slices.SortStableFunc(layers, func(a, b entry) int { return strings.Compare(b.digest, a.digest) })
	mustStay := func(l entry) bool { return used[l.digest] || needed[l.digest] || !l.lastUsed.Before(cutoff) }
	unresolved := map[string]bool{}
	for _, l := range layers {
		if !digests.Long(l.digest) || !l.exists || !mustStay(l) {
			continue
		}
		switch stored, err := v.collector.readLongLink(v.repo, l.digest); {
		case err == nil:
			used[stored] = true
		case errors.Is(err, errUnresolved):
			unresolved[l.digest] = true
		case !errors.Is(err, fs.ErrNotExist):
			return 0, err
		}
	}
	var unneeded []string
	for _, l := range layers {
		if !mustStay(l) && oci.KnownDigest(l.digest) {
			unneeded = append(unneeded, l.digest)
		}
	}
	unneeded, err = v.resolveByContent(ctx, unresolved, unneeded)
	if err != nil {
		return 0, err
	}
	return v.removeLinks(ctx, unneeded, v.collector.layerPath, cutoff)
}

// removeEmptyRepository removes the directories of a repository that has had no file for the grace period.
func (c *collector) removeEmptyRepository(repo string, cutoff time.Time) error {
	var dirs []string
	root := c.repositoryPath(repo)
	for _, subdir := range []string{"_manifests", "_layers", "_uploads"} {
		err := filepath.WalkDir(filepath.Join(root, subdir), func(path string, d fs.DirEntry, err error) error {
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
		if err != nil {
			if errors.Is(err, errInUse) {
				err = nil
			}
			return ignoreNotExist(err)
		}
	}
	if fi, err := os.Stat(root); err != nil || !fi.ModTime().Before(cutoff) {
		return ignoreNotExist(err)
	}
	for i := len(dirs) - 1; i >= 0; i-- {
		if os.Remove(dirs[i]) != nil {
			return nil // something was written
		}
	}
	// The repository's own directory, and those above it that are now empty.
	for dir := root; dir != c.repositoriesPath(); dir = filepath.Dir(dir) {
		if os.Remove(dir) != nil {
			return nil
		}
	}
	return nil
}

var errInUse = errors.New("in use")

// collectBlobs removes the blobs that no repository has.
func (c *collector) collectBlobs(ctx context.Context, cutoff time.Time) (sum Collection, err error) {
	linked, err := c.linkedDigests(ctx)
	if err != nil {
		return sum, fmt.Errorf("listing the content of repositories: %w", err)
	}
	prefixes, err := os.ReadDir(filepath.Join(c.root, "blobs", "sha256"))
	if err != nil {
		return sum, ignoreNotExist(err)
	}
	for _, prefix := range prefixes {
		dir := filepath.Join(c.root, "blobs", "sha256", prefix.Name())
		blobs, err := os.ReadDir(dir)
		if err != nil {
			return sum, err
		}
		for _, blob := range blobs {
			if ctx.Err() != nil {
				return sum, ctx.Err()
			}
			if digest := "sha256:" + blob.Name(); linked[digest] || !oci.ValidDigest(digest) {
				continue
			}
			var size int64
			if fi, err := os.Stat(filepath.Join(dir, blob.Name(), dataFile)); err == nil {
				size = fi.Size()
			}
			removed, err := c.removeIfUnused(filepath.Join(dir, blob.Name()), dataFile, cutoff)
			if err != nil {
				return sum, err
			}
			if removed {
				sum.Blobs++
				sum.Bytes += size
			}
		}
	}
	return sum, nil
}

// linkedDigests returns all digests that any repository has, as a blob or as a manifest.
func (c *collector) linkedDigests(ctx context.Context) (map[string]bool, error) {
	repos, err := c.repositories()
	if err != nil {
		return nil, err
	}
	linked := map[string]bool{}
	for _, repo := range repos {
		for _, dir := range []string{c.layersPath(repo), c.revisionsPath(repo)} {
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			list, err := listEntries(dir, linkFile)
			if err != nil {
				return nil, err
			}
			for _, e := range list {
				if !e.exists {
					continue
				}
				linked[e.digest] = true
				if strings.HasPrefix(e.digest, "sha256:") {
					continue
				}
				// A link by another algorithm contains the digest by SHA-256.
				target, err := readLink(filepath.Join(dir, digestPath(e.digest), linkFile))
				if err == nil {
					linked[target] = true
				} else if ignoreNotExist(err) != nil {
					return nil, err
				}
			}
		}
	}
	return linked, nil
}
