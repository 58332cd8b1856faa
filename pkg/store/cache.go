package store

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"

	bolt "go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/fanout-io/fanout/internal/files/boltfile"
)

// These are the buckets of cache.db, each with its keys and values.
var (
	bucketBlobs       = []byte("blobs")        // digest, repository, mark → see blobs.go
	bucketManifests   = []byte("manifests")    // digest → media type, content
	bucketManifestUse = []byte("manifest-use") // digest → sequence number of the last use, size
	bucketManifestLRU = []byte("manifest-lru") // sequence number of the last use → digest
	bucketCheckpoints = []byte("checkpoints")  // digest → checkpoint
	bucketSketches    = []byte("sketches")     // sequence number → see sketches.go

	// keyManifestBytes is the key in bucketState for the total size of all cached manifests, as manifestCost
	// counts it.
	keyManifestBytes = []byte("manifest-bytes")
)

// cache is the database cache.db, which holds data that can be obtained again. So it is simply emptied when it
// can't be trusted:
//
//   - After a crash of the machine, because transactions do not sync the file: see openMarker. A killed process
//     loses nothing.
//   - When a transaction finds damage. That transaction then runs again on the empty database.
type cache struct {
	path          string
	markerPath    string
	boot          string // the ID of the machine's current boot
	disk          disk
	log           *slog.Logger
	manifestLimit int64

	// updateMu is held during updates, so that no update waits inside bbolt. A transaction that has found
	// damage may never release bbolt's locks.
	updateMu sync.Mutex

	mu     sync.RWMutex // held for writing while db is replaced
	db     *bolt.DB     // nil if a damaged database could not be replaced
	closed bool
	reads  boltfile.Reads

	touchMu sync.Mutex
	// touched is the set of manifests whose last use has not been written to the database yet.
	touched map[key]struct{}
}

// openMarker is the name of a file that exists while the cache is open, and contains the ID of the current
// boot. A marker with another ID shows that the machine went down while the cache was open.
const openMarker = "cache.open"

// crashedWhileOpen reports whether the cache in dir was still open when an earlier boot ended.
func crashedWhileOpen(dir, boot string) bool {
	markedBoot, err := os.ReadFile(filepath.Join(dir, openMarker))
	return err == nil && string(markedBoot) != boot
}

// openCache opens the cache in dir. It starts with an empty cache if the existing file is damaged, or can't be
// trusted after a crash of the machine.
func openCache(dir, boot string, manifestLimit int64, disk disk, log *slog.Logger) (*cache, error) {
	c := &cache{
		path:          filepath.Join(dir, "cache.db"),
		markerPath:    filepath.Join(dir, openMarker),
		boot:          boot,
		disk:          disk,
		log:           log,
		manifestLimit: manifestLimit,
		touched:       make(map[key]struct{}),
	}

	if crashedWhileOpen(dir, boot) {
		log.Warn("the machine went down while the cache was open; starting with an empty one")
		if err := disk.remove("cache.remove", c.path); err != nil {
			return nil, fmt.Errorf("removing the cache: %w", err)
		}
	}
	if err := c.writeMarker(dir); err != nil {
		return nil, fmt.Errorf("opening the cache: %w", err)
	}

	if err := c.openOrRecreateDB(); err != nil {
		return nil, fmt.Errorf("opening the cache: %w", err)
	}
	return c, nil
}

// openOrRecreateDB is like openDB, but starts a new file if the existing one is damaged.
func (c *cache) openOrRecreateDB() error {
	err := c.openDB()
	if !errors.Is(err, ErrDamaged) {
		return err
	}

	c.log.Warn("the cache is damaged; starting with an empty one", "error", err)
	if err := c.disk.remove("cache.remove", c.path); err != nil {
		return err
	}
	return c.openDB()
}

// writeMarker durably records that the cache is open. It must be called before anything is written to the
// cache.
func (c *cache) writeMarker(dir string) error {
	f, err := c.disk.open("cache.marker", c.markerPath, os.O_WRONLY|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return err
	}
	defer f.close()

	if err := f.writeAt([]byte(c.boot), 0); err != nil {
		return err
	}
	if err := f.sync(); err != nil {
		return err
	}
	return c.disk.syncDir("cache.dir.sync", dir)
}

// bootID returns the ID of the machine's current boot. It returns "" if the ID is not available.
func bootID() string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}

// catchDamage calls fn, and returns ErrDamaged if fn panics or causes a memory fault, as bbolt does on a
// damaged file.
func catchDamage(fn func() error) (err error) {
	previous := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(previous)
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", ErrDamaged, p)
		}
	}()
	return fn()
}

// openDB opens the database file and sets c.db. It returns ErrDamaged for any failure that is not caused by a
// lock, the file system or a full disk.
func (c *cache) openDB() error {
	if err := c.disk.injectedError("cache.open"); err != nil {
		return err
	}

	var db *bolt.DB
	err := catchDamage(func() (err error) {
		db, err = boltfile.Open(c.path, &bolt.Options{
			Timeout:      lockTimeout,
			NoSync:       true,
			NoGrowSync:   true,
			FreelistType: bolt.FreelistMapType,
		}, c.log)
		if err != nil {
			return err
		}
		return db.Update(c.initBuckets)
	})
	if errors.Is(err, ErrDamaged) {
		// Leave db open. Close could wait forever for a lock that the failed transaction still holds.
		return diskErr(err)
	}
	if err != nil {
		if db != nil {
			_ = db.Close()
		}
		if isEnvironmentErr(err) {
			return diskErr(err)
		}
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}

	c.db = db
	return nil
}

// isEnvironmentErr reports whether err comes from a lock timeout, the file system or a full disk, and so says
// nothing about the content of the database.
func isEnvironmentErr(err error) bool {
	var pathErr *os.PathError
	return errors.Is(err, berrors.ErrTimeout) || errors.As(err, &pathErr) || errors.Is(diskErr(err), ErrNoSpace)
}

// initBuckets creates the missing buckets. In a new boot, it also removes all checkpoints and records that
// boot.
//
// A checkpoint is the saved state of the hash of a blob that is still arriving. The files of that blob are not
// synced, so the checkpoint is valid only within one boot of the machine, even after a clean stop.
func (c *cache) initBuckets(tx *bolt.Tx) error {
	buckets := [][]byte{
		bucketState, bucketBlobs, bucketManifests, bucketManifestUse, bucketManifestLRU, bucketCheckpoints, bucketSketches,
	}
	for _, b := range buckets {
		if _, err := tx.CreateBucketIfNotExists(b); err != nil {
			return err
		}
	}

	state := tx.Bucket(bucketState)
	if string(state.Get(keyBoot)) == c.boot {
		return nil
	}
	if err := tx.DeleteBucket(bucketCheckpoints); err != nil {
		return err
	}
	if _, err := tx.CreateBucket(bucketCheckpoints); err != nil {
		return err
	}
	return state.Put(keyBoot, []byte(c.boot))
}

// view runs fn in a read-only transaction. fn runs a second time if the first run finds damage. op labels the
// operation for tests: see disk.
func (c *cache) view(op string, fn func(*bolt.Tx) error) error {
	return c.runWithRecovery(op, func(db *bolt.DB) error { return db.View(countingRead(&c.reads, fn)) })
}

// update is like view, for a transaction that writes. It does not use bbolt's batches, so fn runs in the
// caller's goroutine, where a panic can be caught. Without a sync, a commit is so short that batching would
// not help.
func (c *cache) update(op string, fn func(*bolt.Tx) error) error {
	c.updateMu.Lock()
	defer c.updateMu.Unlock()
	return c.runWithRecovery(op, func(db *bolt.DB) error { return db.Update(countingRead(&c.reads, fn)) })
}

// runWithRecovery calls fn with the database. If fn finds damage, it replaces the database with an empty one
// and calls fn again.
func (c *cache) runWithRecovery(op string, fn func(*bolt.DB) error) error {
	if err := c.disk.injectedError(op); err != nil {
		return err
	}

	usedDB, err := c.runOnce(fn)
	if !errors.Is(err, ErrDamaged) {
		return dbErr(err)
	}

	if err := c.replace(usedDB, err); err != nil {
		return err
	}
	_, err = c.runOnce(fn)
	return dbErr(err)
}

// runOnce calls fn with the current database. It also returns that database, so that replace can tell whether
// it is still the current one.
func (c *cache) runOnce(fn func(*bolt.DB) error) (*bolt.DB, error) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	if c.closed {
		return nil, ErrClosed
	}
	if c.db == nil {
		return nil, fmt.Errorf("%w: %s could not be replaced", ErrDamaged, c.path)
	}

	err := catchDamage(func() error { return fn(c.db) })
	if errors.Is(err, berrors.ErrIncompatibleValue) {
		// bbolt found a bucket where a value belongs. That is damage too: the file has an outdated page.
		err = fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return c.db, err
}

// replace discards a damaged database and starts a new file, unless another caller has already done so.
func (c *cache) replace(damaged *bolt.DB, cause error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return ErrClosed
	}

	// If another caller has already replaced the database, there is nothing to do.
	if c.db != damaged {
		return nil
	}

	c.log.Warn("the cache is damaged; continuing with an empty one", "error", cause)
	// Do not close the old database, because Close waits for every lock. Truncating the file frees its disk
	// space although it is still mapped.
	c.db = nil
	_ = os.Truncate(c.path, 0)
	if err := c.disk.remove("cache.remove", c.path); err != nil {
		return fmt.Errorf("removing the cache: %w", err)
	}
	if err := c.openDB(); err != nil {
		return fmt.Errorf("replacing the cache: %w", err)
	}
	return nil
}

// close syncs and closes the database, and then removes the marker.
func (c *cache) close() error {
	// Store the recent uses of manifests. A failure only makes the order of their eviction less exact.
	_ = c.flushTouched()

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil
	}

	c.closed = true
	if c.db == nil {
		return nil
	}

	// The marker may be removed only when all data is on the disk. If the sync fails, the marker stays, and at
	// worst the next start begins with an empty cache.
	syncErr := catchDamage(c.db.Sync)
	if err := catchDamage(c.db.Close); err != nil {
		return fmt.Errorf("closing the cache: %w", err)
	}
	if syncErr != nil {
		return fmt.Errorf("syncing the cache: %w", syncErr)
	}
	return c.disk.remove("cache.marker.remove", c.markerPath)
}
