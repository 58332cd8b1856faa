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

var (
	bucketBlobs       = []byte("blobs")        // digest, repository, mark → see blobs.go
	bucketManifests   = []byte("manifests")    // digest → media type, content
	bucketManifestUse = []byte("manifest-use") // digest → sequence number of the last use, size
	bucketManifestLRU = []byte("manifest-lru") // sequence number of the last use → digest
	bucketCheckpoints = []byte("checkpoints")  // digest → checkpoint
	bucketSketches    = []byte("sketches")     // sequence number → see sketches.go
	keyManifestBytes  = []byte("manifest-bytes")
)

// cache is the database cache.db. It is not synced. A killed process loses nothing, but after a crash of the
// machine while the cache was open (cache.open names the boot) the whole cache is discarded. A transaction
// that finds damage discards the file and runs again on an empty one.
//
// Checkpoints refer to files that are not synced either, so they are valid only within one boot, also after a
// clean stop. The transaction that records a new boot also removes the checkpoints of the previous one, and
// runs before all others.
type cache struct {
	path          string
	markerPath    string
	boot          string
	disk          disk
	log           *slog.Logger
	manifestLimit int64

	// updateMu is held during updates, so that no update waits inside bbolt: a transaction that found damage
	// may never release bbolt's locks.
	updateMu sync.Mutex
	mu       sync.RWMutex // held for writing while db is replaced
	db       *bolt.DB     // nil if it could not be replaced
	closed   bool
	reads    boltfile.Reads

	touchMu sync.Mutex
	touched map[key]struct{} // manifests read since their use was last stored
}

// openMarker is the file that names the current boot while the cache is open.
const openMarker = "cache.open"

// crashedWhileOpen reports whether the cache in dir was still open when an earlier boot ended.
func crashedWhileOpen(dir, boot string) bool {
	markedBoot, err := os.ReadFile(filepath.Join(dir, openMarker))
	return err == nil && string(markedBoot) != boot
}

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
	err := c.openDB()
	if errors.Is(err, ErrDamaged) {
		log.Warn("the cache is damaged; starting with an empty one", "error", err)
		if err = disk.remove("cache.remove", c.path); err == nil {
			err = c.openDB()
		}
	}
	if err != nil {
		return nil, fmt.Errorf("opening the cache: %w", err)
	}
	return c, nil
}

// writeMarker durably records that the cache is open, before anything is written to it.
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

// bootID identifies the current boot of the machine. It is empty if the boot is unknown.
func bootID() string {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}

// catchDamage returns ErrDamaged if fn panics or causes a memory fault, as bbolt does on a damaged file.
func catchDamage(fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", ErrDamaged, p)
		}
	}()
	return fn()
}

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
	if err == nil {
		c.db = db
		return nil
	}
	if db != nil && !errors.Is(err, ErrDamaged) {
		_ = db.Close()
	}
	var pathErr *os.PathError
	switch {
	case errors.Is(err, ErrDamaged), errors.Is(err, berrors.ErrTimeout), errors.As(err, &pathErr):
		return diskErr(err)
	}
	if err := diskErr(err); errors.Is(err, ErrNoSpace) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrDamaged, err)
}

func (c *cache) initBuckets(tx *bolt.Tx) error {
	for _, b := range [][]byte{bucketState, bucketBlobs, bucketManifests, bucketManifestUse, bucketManifestLRU,
		bucketCheckpoints, bucketSketches} {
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

func (c *cache) view(op string, fn func(*bolt.Tx) error) error {
	return c.runWithRecovery(op, func(db *bolt.DB) error { return db.View(countingRead(&c.reads, fn)) })
}

// update runs fn in the caller's goroutine, where a panic can be caught. Without a sync a commit is so short
// that batching would not help.
func (c *cache) update(op string, fn func(*bolt.Tx) error) error {
	c.updateMu.Lock()
	defer c.updateMu.Unlock()
	return c.runWithRecovery(op, func(db *bolt.DB) error { return db.Update(countingRead(&c.reads, fn)) })
}

func (c *cache) runWithRecovery(op string, fn func(*bolt.DB) error) error {
	if err := c.disk.injectedError(op); err != nil {
		return err
	}
	db, err := c.runOnce(fn)
	if errors.Is(err, ErrDamaged) {
		if err := c.replace(db, err); err != nil {
			return err
		}
		_, err = c.runOnce(fn)
	}
	return dbErr(err)
}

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
	if errors.Is(err, berrors.ErrIncompatibleValue) { // a stale page has a bucket in place of a value
		err = fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return c.db, err
}

// replace starts a new file, unless another caller has already done so.
func (c *cache) replace(damaged *bolt.DB, cause error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return ErrClosed
	}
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

func (c *cache) close() error {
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
	// Without the marker only synced data can be trusted. If the sync fails, the marker stays, and at worst
	// the next start begins with an empty cache.
	syncErr := catchDamage(c.db.Sync)
	if err := catchDamage(c.db.Close); err != nil {
		return fmt.Errorf("closing the cache: %w", err)
	}
	if syncErr != nil {
		return fmt.Errorf("syncing the cache: %w", syncErr)
	}
	return c.disk.remove("cache.marker.remove", c.markerPath)
}
