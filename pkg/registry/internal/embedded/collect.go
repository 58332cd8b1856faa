package embedded

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// errCollecting means that another collection, usually of another process, is running in the same storage.
var errCollecting = errors.New("another registry with the same folder is collecting garbage")

// errLocked means that somebody else has locked a file.
var errLocked = errors.New("the file is locked")

// Collection is the result of one garbage collection.
type Collection struct {
	// Manifests is the number of removed manifests. Links is the number of removed links from repositories to
	// blobs.
	Manifests, Links int
	// Blobs is the number of blobs that were removed because no repository had them any more. Bytes is their
	// total size.
	Blobs int
	Bytes int64
	// Took is how long the collection ran.
	Took time.Duration
}

func (c *Collection) add(other Collection) {
	c.Manifests += other.Manifests
	c.Links += other.Links
	c.Blobs += other.Blobs
	c.Bytes += other.Bytes
}

// collector is the garbage collector. It removes the content that nothing needs and that was not used during
// the grace period. The "cutoff" of a collection is the time before which content must have been last used to
// be removed.
//
// The storage has each blob once, and a repository has a link, which is a small file, to each of its blobs and
// manifests. The collector works on one repository after another. In each, it removes the manifests before the
// links to their blobs. At the end, it removes the blobs to which no repository links. So the storage is
// consistent whenever the collector is interrupted.
//
// The registry serves requests meanwhile. That is safe because a request first sets the modification time of
// each object (a blob or a link) on which it relies, and moveAndRemove checks that time again before the
// object is gone.
type collector struct {
	// usage has the paths in the storage, and tracks when content was last used.
	*usage
	// dir is the directory of the embedded registry.
	dir string
	// grace is how long unneeded content must be unused before it is removed.
	grace time.Duration

	// keep returns the digests that must stay in a repository although no tag needs them. It may be nil.
	keep func(repo string) (map[string]bool, error)
	// forget is called before content is removed from a repository, so that caches can drop the digests. It
	// may be nil.
	forget func(repo string, digests ...string) error

	// keepPrevious returns how long a manifest stays after a tag has moved away from it. It may be nil.
	keepPrevious func() time.Duration
	// previousUntil overrides keepPrevious: a manifest is not protected if its tag moved away at or before this
	// time. Only Reclaim sets it.
	previousUntil time.Time

	// beforeStep is set by tests, to stop a collection at a certain step.
	beforeStep func(op string) error
}

// These files are in the directory of the embedded registry.
const (
	// lockFileName is locked during a collection.
	lockFileName = "collect.lock"
	// lastRunFileName has the time of the last collection as its modification time.
	lastRunFileName = "collect.last"
)

// collectedDir is the directory in the storage into which the collector moves an object before it checks the
// object for the last time. The object keeps its original path below that directory.
const collectedDir = "collected"

// atStep calls the tests' function for the step op, if there is one.
func (c *collector) atStep(op string) error {
	if c.beforeStep == nil {
		return nil
	}
	return c.beforeStep(op)
}

// run collects garbage once. If a repository is unreadable, run continues with the others and returns the
// error at the end. It stops at once with errRemoving or errKeepUnknown. It returns errCollecting if another
// collection of the same storage is running.
func (c *collector) run(ctx context.Context) (sum Collection, err error) {
	// The times of files mean nothing while the machine's clock may be wrong.
	if c.env.ClockDoubt() != nil {
		return sum, fmt.Errorf("%w: the clock of this machine is not believed", errKeepUnknown)
	}

	began := time.Now()
	unlock, err := lockFile(filepath.Join(c.dir, lockFileName))
	if errors.Is(err, errLocked) {
		return sum, errCollecting
	}
	if err != nil {
		return sum, err
	}
	defer unlock()
	if err := c.restoreAll(); err != nil {
		return sum, err
	}

	cutoff := c.cutoff(c.grace)
	repos, err := c.repositories()
	if err != nil {
		return sum, fmt.Errorf("listing repositories: %w", err)
	}

	// A "long link" names a blob by its SHA-512 digest. Repair the damaged ones first, because the collection
	// may remove the intact links that a repair needs. The links for the digests in unrepaired must stay.
	unrepaired := c.repairLongLinks(repos)

	var errs []error
	for _, repo := range repos {
		removed, err := c.collectRepository(ctx, repo, unrepaired, cutoff)
		sum.add(removed)
		if ctx.Err() != nil {
			return sum, ctx.Err()
		}
		if errors.Is(err, errRemoving) || errors.Is(err, errKeepUnknown) {
			return sum, err
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("repository %s: %w", repo, err))
		}
	}

	removed, err := c.collectBlobs(ctx, cutoff)
	sum.add(removed)
	sum.Took = time.Since(began)
	if err != nil {
		errs = append(errs, err)
		return sum, errors.Join(errs...)
	}

	// Nothing is left to restore, so this only removes the empty directories below collectedDir.
	errs = append(errs, c.restoreAll())
	return sum, errors.Join(errs...)
}

// errRemoving marks an error during a removal, or from Config.Forget just before it. It ends the whole
// collection, since a file may have been moved aside and not restored.
var errRemoving = errors.New("removing unneeded content")

// errKeepUnknown marks an error that ends the collection, since the collector cannot determine which content
// must stay.
var errKeepUnknown = errors.New("finding out what must be kept")

// repositories lists all repositories, including those without manifests.
func (u *usage) repositories() (repos []string, err error) {
	err = filepath.WalkDir(u.repositoriesPath(), func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return ignoreNotExist(err)
		}
		if !d.IsDir() || !strings.HasPrefix(d.Name(), "_") {
			return nil
		}

		// A directory such as _manifests or _layers shows that its parent is a repository. A repository can
		// have several such directories, so skip it if it was just added.
		repo, err := filepath.Rel(u.repositoriesPath(), filepath.Dir(path))
		if err != nil {
			return err
		}
		if n := len(repos); n == 0 || repos[n-1] != repo {
			repos = append(repos, repo)
		}
		return fs.SkipDir
	})
	return repos, err
}

// ignoreNotExist returns nil if err means that a file does not exist, and otherwise err.
func ignoreNotExist(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// entry is the directory of a link or a blob in the storage.
type entry struct {
	digest string
	// exists is true if the directory contains the link or the blob. Otherwise a request has deleted the file,
	// or its write was interrupted or is in progress.
	exists   bool
	lastUsed time.Time
}

// listEntries lists the directories ALGORITHM/HEX below dir. stampFile is the name of the file in each of them
// whose modification time is the time of the last use.
func listEntries(dir, stampFile string) (list []entry, err error) {
	algorithms, err := os.ReadDir(dir)
	if err != nil {
		return nil, ignoreNotExist(err)
	}

	for _, algorithm := range algorithms {
		sums, err := os.ReadDir(filepath.Join(dir, algorithm.Name()))
		if err != nil {
			return nil, err
		}
		for _, sum := range sums {
			e := entry{digest: algorithm.Name() + ":" + sum.Name()}
			if !anyDigest.MatchString(e.digest) {
				continue
			}

			e.lastUsed, e.exists, err = usedAt(filepath.Join(dir, algorithm.Name(), sum.Name()), stampFile)
			if errors.Is(err, fs.ErrNotExist) {
				continue
			}
			if err != nil {
				return nil, err
			}
			list = append(list, e)
		}
	}
	return list, nil
}

// usedAt returns when the object in dir was last used, which is the modification time of stampFile. If that
// file does not exist, it returns the modification time of dir, and exists is false.
func usedAt(dir, stampFile string) (used time.Time, exists bool, err error) {
	stamp, err := os.Stat(filepath.Join(dir, stampFile))
	if err == nil {
		return stamp.ModTime(), true, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return time.Time{}, false, err
	}

	dirInfo, err := os.Stat(dir)
	if err != nil {
		return time.Time{}, false, err
	}
	return dirInfo.ModTime(), false, nil
}

// readReferences reads a stored manifest, and returns the digests to which it refers.
func (c *collector) readReferences(digest string) (references, error) {
	content, err := os.ReadFile(filepath.Join(c.blobPath(digest), dataFile))
	if err != nil {
		return references{}, fmt.Errorf("manifest %s: %w", digest, err)
	}
	refs, err := parseReferences(content)
	if err != nil {
		return refs, fmt.Errorf("manifest %s: %w", digest, err)
	}

	// A referrer may name this manifest by its SHA-512 digest, or by the half of that digest that fits into a
	// tag.
	long, half := digests.SHA512Names(content)
	refs.aliases = []string{long, half}
	return refs, nil
}

// removeIfUnused removes the directory of an object if the object was last used before the cutoff. stampFile
// is the file in dir that has the time of the last use.
func (c *collector) removeIfUnused(dir, stampFile string, cutoff time.Time) (removed bool, err error) {
	used, _, err := usedAt(dir, stampFile)
	if err != nil {
		return false, ignoreNotExist(err)
	}
	if !used.Before(cutoff) {
		return false, nil
	}

	removed, err = c.moveAndRemove(dir, stampFile, cutoff)
	if err != nil {
		err = fmt.Errorf("%w: %w", errRemoving, err)
	}
	return removed, err
}

// moveAndRemove removes dir safely while requests may use it. It first moves dir into collectedDir, where no
// request finds it, and then checks the time of the last use again. If a request has used the object just
// before the move, it restores dir.
func (c *collector) moveAndRemove(dir, stampFile string, cutoff time.Time) (removed bool, err error) {
	rel, err := filepath.Rel(c.root, dir)
	if err != nil {
		return false, err
	}
	movedDir := filepath.Join(c.root, collectedDir, rel)
	err = os.MkdirAll(filepath.Dir(movedDir), 0o777)
	if errors.Is(err, syscall.ENOSPC) {
		// Remove dir in place. A full disk could never be freed otherwise, and no push succeeds on it anyway.
		return true, os.RemoveAll(dir)
	}
	if err != nil {
		return false, err
	}

	// "take", "judge" and "remove" are the tests' names for the move, the second check, and the removal.
	if err := c.atStep("take"); err != nil {
		return false, err
	}
	if err := os.Rename(dir, movedDir); err != nil {
		return false, ignoreNotExist(err)
	}

	if err := c.atStep("judge"); err != nil {
		return false, err
	}
	used, _, err := usedAt(movedDir, stampFile)
	if err != nil {
		return false, err
	}
	if !used.Before(cutoff) {
		return false, c.restore(movedDir)
	}

	if err := c.atStep("remove"); err != nil {
		return false, err
	}
	return true, os.RemoveAll(movedDir)
}

// restoreAll restores the objects that an interrupted collection has left in collectedDir. The next collection
// may remove them again.
func (c *collector) restoreAll() error {
	movedDir := filepath.Join(c.root, collectedDir)
	if _, err := os.Stat(movedDir); err != nil {
		return ignoreNotExist(err)
	}
	return c.restore(movedDir)
}

// restore moves the files below movedDir back to their original paths, and removes movedDir.
func (c *collector) restore(movedDir string) error {
	err := filepath.WalkDir(movedDir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		return c.restoreFile(path)
	})
	if err != nil {
		return fmt.Errorf("restoring files that were not collected: %w", err)
	}
	return os.RemoveAll(movedDir)
}

// restoreFile puts a file from collectedDir back at its original path. A file that was created at that path in
// the meantime stays, since it is newer.
func (c *collector) restoreFile(moved string) error {
	rel, err := filepath.Rel(filepath.Join(c.root, collectedDir), moved)
	if err != nil {
		return err
	}
	original := filepath.Join(c.root, rel)
	if err := os.MkdirAll(filepath.Dir(original), 0o777); err != nil {
		return err
	}

	// Unlike a rename, a hard link does not replace an existing file.
	err = os.Link(moved, original)
	if err == nil || errors.Is(err, fs.ErrExist) {
		return nil
	}
	// The file system may have no hard links.
	return os.Rename(moved, original)
}

// recoverInterrupted restores the files of an interrupted collection when the registry starts. It does nothing
// if another registry with the same folder is collecting.
func (c *collector) recoverInterrupted() error {
	unlock, err := lockFile(filepath.Join(c.dir, lockFileName))
	if errors.Is(err, errLocked) {
		return nil
	}
	if err != nil {
		return err
	}
	defer unlock()
	return c.restoreAll()
}

// BeforeStep sets a function for tests. It is called before each step of a collection, and an error ends the
// collection.
func (e *Registry) BeforeStep(step func(op string) error) { e.collector.beforeStep = step }

// Collect removes the content that nothing needs and that was not used during the grace period. The registry
// may serve requests meanwhile. But a very slow push can lose a blob that it has not used for the whole grace
// period. The registry then refuses that push, and the client must repeat it.
//
// If a file is unreadable, Collect returns an error, but skips only the repository of that file.
func (e *Registry) Collect(ctx context.Context) (Collection, error) { return e.collector.run(ctx) }
