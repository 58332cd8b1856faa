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

// tagged is a tag with its digest.
type tagged struct {
	name, digest string
	moved        time.Time
}

// repositoryView is the state of a repository at the beginning of its collection.
type repositoryView struct {
	c         *collector
	repo      string
	revisions map[string]time.Time
	leftovers []string // directories of deleted manifests
	tags      []tagged
	named     map[string]named
	kept      map[string]bool // manifests
}

func (c *collector) collectRepository(ctx context.Context, repo string, unrepaired map[string]bool,
	cutoff time.Time) (sum Collection, err error) {
	v := &repositoryView{c: c, repo: repo, named: map[string]named{}, kept: map[string]bool{}}
	if err := v.read(cutoff); err != nil {
		return sum, err
	}
	needed := map[string]bool{}
	if c.keep != nil {
		if needed, err = c.keep(repo); err != nil {
			return sum, fmt.Errorf("%w: %w", errKeep, err)
		}
	}
	if err := v.eachPrevious(func(image entry) error { return v.keep(image.digest) }); err != nil {
		return sum, err
	}
	weak, err := v.mark(needed, cutoff)
	if err != nil {
		return sum, err
	}
	if err := v.removeTags(weak, cutoff); err != nil {
		return sum, err
	}
	sum.Manifests, err = v.removeManifests(ctx, cutoff)
	if err != nil {
		return sum, err
	}
	sum.Links, err = v.removeLayers(ctx, needed, unrepaired, cutoff)
	if err != nil {
		return sum, err
	}
	return sum, c.clearEmpty(repo, cutoff)
}

func (v *repositoryView) read(cutoff time.Time) error {
	list, err := entries(v.c.revisionsPath(v.repo), linkFile)
	if err != nil {
		return err
	}
	v.revisions = make(map[string]time.Time, len(list))
	for _, e := range list {
		if e.there {
			v.revisions[e.digest] = e.used
		} else if e.used.Before(cutoff) && oci.ValidDigest(e.digest) {
			v.leftovers = append(v.leftovers, e.digest)
		}
	}
	names, err := os.ReadDir(v.c.tagsPath(v.repo))
	if err != nil {
		return ignoreGone(err)
	}
	for _, d := range names {
		path := filepath.Join(v.c.tagPath(v.repo, d.Name()), currentLink)
		digest, err := readLink(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue // deleted, or a put that was cut off
		}
		if err != nil {
			return err
		}
		fi, err := os.Stat(path)
		if err != nil {
			if ignoreGone(err) == nil {
				continue
			}
			return err
		}
		v.tags = append(v.tags, tagged{d.Name(), digest, fi.ModTime()})
	}
	return nil
}

// mark finds the manifests that stay: those that tags name, that are needed otherwise, or that were used
// recently, all below these, and their referrers. A fallback tag alone keeps nothing: it stays with the
// manifest whose referrers it lists. mark returns the fallback tags that don't stay.
func (v *repositoryView) mark(needed map[string]bool, cutoff time.Time) (weak []tagged, err error) {
	for _, t := range v.tags {
		if _, fallback := oci.IsFallbackTag(t.name); fallback && t.moved.Before(cutoff) {
			weak = append(weak, t)
		} else if err := v.keep(t.digest); err != nil {
			return nil, fmt.Errorf("tag %s: %w", t.name, err)
		}
	}
	for digest, used := range v.revisions {
		if needed[digest] || !used.Before(cutoff) {
			if err := v.keep(digest); err != nil {
				return nil, err
			}
		}
	}
	for more := true; more; {
		more = false
		rest := weak[:0:0]
		for _, t := range weak {
			if subject, _ := oci.IsFallbackTag(t.name); !v.kept[subject] {
				rest = append(rest, t)
				continue
			}
			more = true
			if err := v.keep(t.digest); err != nil {
				return nil, fmt.Errorf("tag %s: %w", t.name, err)
			}
		}
		weak = rest
		for digest := range v.revisions {
			if v.kept[digest] {
				continue
			}
			n, err := v.manifest(digest)
			if err != nil || !v.kept[n.subject] {
				continue // an unreadable manifest that nothing needs may be removed
			}
			more = true
			if err := v.keep(digest); err != nil {
				return nil, err
			}
		}
	}
	return weak, nil
}

func (v *repositoryView) manifest(digest string) (named, error) {
	n, ok := v.named[digest]
	if ok {
		return n, nil
	}
	n, err := v.c.content(digest)
	if err == nil {
		v.named[digest] = n
	}
	return n, err
}

// keep marks a manifest and those below it. It also marks a manifest that the repository lacks: an index may
// be present without some of its platforms, and the referrers of these stay with it. An unreadable manifest
// is an error, as it may name anything.
func (v *repositoryView) keep(root string) error {
	// Clients can nest indexes to any depth, so this does not recurse.
	for todo := []string{root}; len(todo) > 0; todo = todo[1:] {
		digest := todo[0]
		if v.kept[digest] {
			continue
		}
		v.kept[digest] = true
		if _, there := v.revisions[digest]; !there {
			continue
		}
		n, err := v.manifest(digest)
		if err != nil {
			return err
		}
		for _, alias := range n.aliases {
			v.kept[alias] = true
		}
		todo = append(todo, n.all...)
	}
	return nil
}

// removeTags removes fallback tags of manifests that no longer exist.
func (v *repositoryView) removeTags(weak []tagged, cutoff time.Time) error {
	for _, t := range weak {
		if _, err := v.c.remove(v.c.tagPath(v.repo, t.name), currentLink, cutoff); err != nil {
			return err
		}
	}
	return nil
}

func (v *repositoryView) removeManifests(ctx context.Context, cutoff time.Time) (n int, err error) {
	doomed := v.leftovers
	for digest, used := range v.revisions {
		if !v.kept[digest] && used.Before(cutoff) && oci.ValidDigest(digest) {
			doomed = append(doomed, digest)
		}
	}
	if n, err = v.removeLinks(ctx, doomed, v.c.revisionPath, cutoff); err != nil {
		return n, err
	}
	return n, v.forgetHistory(cutoff)
}

// removeLinks removes the links to some content of the repository that have not been used since cutoff, and
// returns how many these were. path returns the directory of a link.
func (v *repositoryView) removeLinks(ctx context.Context, doomed []string, path func(repo, digest string) string,
	cutoff time.Time) (n int, err error) {
	if err := v.forget(doomed); err != nil {
		return 0, err
	}
	for _, digest := range doomed {
		if ctx.Err() != nil {
			return n, ctx.Err()
		}
		taken, err := v.c.remove(path(v.repo, digest), linkFile, cutoff)
		if err != nil {
			return n, err
		}
		if taken {
			n++
		}
	}
	return n, nil
}

// forget notifies those that cache what this registry has, before it is removed: to forget too much costs a
// request, to remember too much a failed delivery.
func (v *repositoryView) forget(digests []string) error {
	if len(digests) == 0 || v.c.forget == nil {
		return nil
	}
	if err := v.c.forget(v.repo, digests...); err != nil {
		return fmt.Errorf("%w: %w", errRemoving, err)
	}
	return nil
}

// forgetHistory removes a tag's history of manifests that no longer exist.
func (v *repositoryView) forgetHistory(cutoff time.Time) error {
	for _, t := range v.tags {
		index := v.c.historyPath(v.repo, t.name)
		list, err := entries(index, linkFile)
		if err != nil {
			return ignoreGone(err)
		}
		for _, e := range list {
			if e.digest == t.digest || !e.used.Before(cutoff) {
				continue
			}
			if _, err := os.Stat(v.c.revisionPath(v.repo, e.digest)); !errors.Is(err, fs.ErrNotExist) {
				continue
			}
			if _, err := v.c.remove(filepath.Join(index, digestPath(e.digest)), linkFile, cutoff); err != nil {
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
	manifests, err := entries(v.c.revisionsPath(v.repo), linkFile)
	if err != nil {
		return 0, err
	}
	used := map[string]bool{}
	maps.Copy(used, unrepaired)
	for _, m := range manifests {
		if !m.there {
			continue // deleted, or not written yet
		}
		n, err := v.manifest(m.digest)
		if err != nil {
			return 0, err
		}
		for _, d := range n.all {
			used[d] = true
		}
	}
	layers, err := entries(v.c.layersPath(v.repo), linkFile)
	if err != nil {
		return 0, err
	}
	// The registry finds a blob that is requested by its SHA-512 through the link by SHA-256, so that link
	// must stay as long.
	slices.SortStableFunc(layers, func(a, b entry) int { return strings.Compare(b.digest, a.digest) })
	stays := func(l entry) bool { return used[l.digest] || needed[l.digest] || !l.used.Before(cutoff) }
	unresolved := map[string]bool{}
	for _, l := range layers {
		if !digests.Long(l.digest) || !l.there || !stays(l) {
			continue
		}
		switch stored, err := v.c.readLongLink(v.repo, l.digest); {
		case err == nil:
			used[stored] = true
		case errors.Is(err, errUnresolved):
			unresolved[l.digest] = true
		case !errors.Is(err, fs.ErrNotExist):
			return 0, err
		}
	}
	var doomed []string
	for _, l := range layers {
		if !stays(l) && oci.KnownDigest(l.digest) {
			doomed = append(doomed, l.digest)
		}
	}
	doomed, err = v.rescueUnresolved(ctx, unresolved, doomed)
	if err != nil {
		return 0, err
	}
	return v.removeLinks(ctx, doomed, v.c.layerPath, cutoff)
}

// clearEmpty removes the directories of a repository that has had no file for the grace period.
func (c *collector) clearEmpty(repo string, cutoff time.Time) error {
	var dirs []string
	root := c.repositoryPath(repo)
	for _, own := range []string{"_manifests", "_layers", "_uploads"} {
		err := filepath.WalkDir(filepath.Join(root, own), func(path string, d fs.DirEntry, err error) error {
			if err != nil {
				return ignoreGone(err)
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
			return ignoreGone(err)
		}
	}
	if fi, err := os.Stat(root); err != nil || !fi.ModTime().Before(cutoff) {
		return ignoreGone(err)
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
	linked, err := c.linked(ctx)
	if err != nil {
		return sum, fmt.Errorf("listing the content of repositories: %w", err)
	}
	prefixes, err := os.ReadDir(filepath.Join(c.root, "blobs", "sha256"))
	if err != nil {
		return sum, ignoreGone(err)
	}
	for _, p := range prefixes {
		dir := filepath.Join(c.root, "blobs", "sha256", p.Name())
		sums, err := os.ReadDir(dir)
		if err != nil {
			return sum, err
		}
		for _, s := range sums {
			if ctx.Err() != nil {
				return sum, ctx.Err()
			}
			if digest := "sha256:" + s.Name(); linked[digest] || !oci.ValidDigest(digest) {
				continue
			}
			var size int64
			if fi, err := os.Stat(filepath.Join(dir, s.Name(), dataFile)); err == nil {
				size = fi.Size()
			}
			taken, err := c.remove(filepath.Join(dir, s.Name()), dataFile, cutoff)
			if err != nil {
				return sum, err
			}
			if taken {
				sum.Blobs++
				sum.Bytes += size
			}
		}
	}
	return sum, nil
}

// linked returns all digests that any repository has, as a blob or as a manifest.
func (c *collector) linked(ctx context.Context) (map[string]bool, error) {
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
			list, err := entries(dir, linkFile)
			if err != nil {
				return nil, err
			}
			for _, e := range list {
				if !e.there {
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
				} else if ignoreGone(err) != nil {
					return nil, err
				}
			}
		}
	}
	return linked, nil
}
