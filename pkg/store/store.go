package store

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	bolt "go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/fanout-io/fanout/internal/files/boltfile"
)

const (
	// DefaultSpoolBytes is the default of Config.SpoolBytes.
	DefaultSpoolBytes = 20 << 30
	// DefaultManifestBytes is the default of Config.ManifestBytes.
	DefaultManifestBytes = 512 << 20
	// DefaultCheckpointBytes is the default of Config.CheckpointBytes.
	DefaultCheckpointBytes = 64 << 20
	// MaxManifestBytes is the maximum size of one manifest.
	MaxManifestBytes = 4 << 20
	// MaxValueBytes is the maximum size of one value of PutValue.
	MaxValueBytes = 1 << 20

	// lockTimeout is how long Open waits for another process to release a database.
	lockTimeout = time.Second
	// batchDelay is how long a write to meta.db waits for other writes, so that they can share one sync.
	batchDelay = time.Millisecond
)

// Config configures a Store. Only Dir is required.
type Config struct {
	// Dir is the directory of the store. It is created if it is missing. Only one process can have it open.
	Dir string

	// SpoolBytes limits the total size of the blobs on disk. 0 means DefaultSpoolBytes.
	SpoolBytes int64
	// Room, if set, returns how many more bytes the spool may write to its disk. The result may be negative.
	// Room must not call the store.
	Room func() int64
	// LeastSpoolBytes is the number of bytes that the spool may hold whatever Room returns. SpoolBytes still
	// applies.
	LeastSpoolBytes int64

	// Claimed, if set, reports whether the caller has reserved the disk space of a blob, whose file it will take with
	// Spool.MoveTo. Such a blob is exempt: it does not count towards SpoolBytes, and is never evicted. After Open, all
	// unfinished blobs and those larger than SpoolBytes are exempt, too. The caller removes those that it does not need.
	Claimed func(digest string) bool
	// Admit, if set, returns an error if the disk has no space for the missing bytes of an exempt blob. It is called
	// when an ingest is opened, and before each write.
	Admit func(digest string, missing int64) error

	// ManifestBytes limits the size of the cache of manifests. 0 means DefaultManifestBytes.
	ManifestBytes int64
	// CheckpointBytes is how much of a blob is hashed between two checkpoints, which save the state of the
	// hash for a restart. 0 means DefaultCheckpointBytes.
	CheckpointBytes int64

	// Incarnation, if set, replaces the stored ID of the store: see Store.Incarnation.
	Incarnation string
	// Logger may be nil.
	Logger *slog.Logger

	// Fault is for tests. It is called before each disk operation, with the operation's label. If it returns
	// an error, the operation fails with that error. A write that fails in this way writes half of its data
	// first.
	Fault func(op string) error
	// NoSync is for tests. It turns fsync off, so data survives a crash of the process, but not a crash of the
	// machine.
	NoSync bool

	// boot replaces bootID in tests.
	boot func() string
}

func (cfg *Config) setDefaults() error {
	if cfg.Dir == "" {
		return fmt.Errorf("%w: Dir is empty: name the directory to keep the store in", ErrInvalid)
	}

	sizes := []struct {
		name         string
		value        *int64
		defaultValue int64
	}{
		{"SpoolBytes", &cfg.SpoolBytes, DefaultSpoolBytes},
		{"ManifestBytes", &cfg.ManifestBytes, DefaultManifestBytes},
		{"CheckpointBytes", &cfg.CheckpointBytes, DefaultCheckpointBytes},
	}
	for _, size := range sizes {
		if *size.value < 0 {
			return fmt.Errorf("%w: %s is %d: it can't be negative", ErrInvalid, size.name, *size.value)
		}
		if *size.value == 0 {
			*size.value = size.defaultValue
		}
	}

	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.boot == nil {
		cfg.boot = bootID
	}
	return nil
}

// minSpoolLimit returns the number of bytes that the spool may hold even if its disk is short of space.
func (cfg *Config) minSpoolLimit() int64 {
	if cfg.Room == nil {
		// The free space is unknown, so the limit is never lowered.
		return cfg.SpoolBytes
	}

	atLeastOnePiece := max(cfg.LeastSpoolBytes, PieceSize)
	return min(atLeastOnePiece, cfg.SpoolBytes)
}

// Store is an open store directory, with the spool and the two databases.
type Store struct {
	dir         string
	disk        disk
	incarnation string

	meta  *bolt.DB
	reads boltfile.Reads // counts the reads of meta
	cache *cache
	spool *Spool

	closeOnce sync.Once
	closeErr  error
}

// PowerCutKey is the key of a value that Open stores if the machine went down while the store was open. Other
// files on the machine may then be truncated. The value stays until the caller has checked these files and
// removes the value.
const PowerCutKey = "power-cut"

// Open opens the store's directory, creates it if it is missing, and repairs the effects of a crash. If the
// directory is open elsewhere, Open returns ErrLocked after about a second.
func Open(cfg Config) (_ *Store, err error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("making the store's directory: %w", err)
	}

	// boot is the ID of the machine's current boot. Comparing it with stored IDs shows a restart of the machine.
	boot := cfg.boot()
	if boot == "" {
		boot = rand.Text() // nothing is known about earlier boots, so each Open counts as a new one
	}

	s := &Store{
		dir:         cfg.Dir,
		incarnation: cfg.Incarnation,
		disk:        disk{injectFailure: cfg.Fault, noSync: cfg.NoSync},
	}
	defer func() {
		if err != nil {
			s.closeDBs()
		}
	}()

	// The lock on meta.db protects the whole directory: nothing else is touched before it is held.
	lastBoot, err := s.openMeta(cfg.Logger)
	if err != nil {
		return nil, err
	}

	// Check for a power cut first, because openCache overwrites the marker file that shows it.
	if crashedWhileOpen(cfg.Dir, boot) {
		if err := s.PutValue(PowerCutKey, []byte(boot)); err != nil {
			return nil, fmt.Errorf("recording a power cut: %w", err)
		}
	}
	s.cache, err = openCache(cfg.Dir, boot, cfg.ManifestBytes, s.disk, cfg.Logger)
	if err != nil {
		return nil, err
	}

	if err := s.openSpool(cfg, lastBoot, boot); err != nil {
		return nil, fmt.Errorf("opening the spool: %w", err)
	}
	return s, nil
}

// openSpool sets s.spool, and loads its blobs from disk. lastBoot is the boot of the machine in which the spool
// was last opened, and boot is the current one.
func (s *Store) openSpool(cfg Config, lastBoot, boot string) error {
	s.spool = &Spool{
		dir:             filepath.Join(cfg.Dir, "spool"),
		disk:            s.disk,
		cache:           s.cache,
		log:             cfg.Logger,
		limit:           cfg.SpoolBytes,
		minLimit:        cfg.minSpoolLimit(),
		room:            cfg.Room,
		claimed:         cfg.Claimed,
		admit:           cfg.Admit,
		checkpointEvery: cfg.CheckpointBytes,
	}

	isNewBoot := lastBoot != boot
	if err := s.spool.load(isNewBoot); err != nil {
		return err
	}
	if !isNewBoot {
		return nil
	}

	// The spool does not sync its files, so load has set the blobs of the earlier boot aside to be verified
	// again. Record the new boot only now. In the other order, a crash in between would leave them trusted.
	return s.update("spool.boot.put", func(tx *bolt.Tx) error {
		return tx.Bucket(bucketState).Put(keyBoot, []byte(boot))
	})
}

// These are the buckets of meta.db, and the keys in bucketState. cache.db has a bucketState, too.
var (
	bucketState  = []byte("state")
	bucketRefs   = []byte("refs")
	bucketValues = []byte("values")

	keyIncarnation = []byte("incarnation")
	keyFormat      = []byte("format")
	keyLastReceipt = []byte("last-receipt")
	// keyBoot has the ID of a boot of the machine. In meta.db, it is the boot in which the spool was last
	// opened. In cache.db, it is the boot to which the checkpoints belong.
	keyBoot = []byte("boot")
)

// openMeta opens and initializes meta.db, and sets s.meta and s.incarnation. It returns the boot of the
// machine in which the spool was last opened.
func (s *Store) openMeta(log *slog.Logger) (lastBoot string, err error) {
	path := filepath.Join(s.dir, "meta.db")

	// bbolt may panic on a damaged file. Return an error that names the file.
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %s: %v; restore it, or move the store's directory away to start with an "+
				"empty one", ErrDamaged, path, p)
		}
	}()

	s.meta, err = s.openMetaFile(path, log)
	if err != nil {
		return "", err
	}

	err = s.meta.Update(func(tx *bolt.Tx) error {
		if err := initMeta(tx); err != nil {
			return err
		}
		state := tx.Bucket(bucketState)
		lastBoot = string(state.Get(keyBoot))
		return s.initIncarnation(state)
	})
	if err != nil {
		return "", diskErr(fmt.Errorf("preparing %s: %w", path, err))
	}
	return lastBoot, s.disk.syncDir("meta.dir.sync", s.dir)
}

// openMetaFile opens and locks the file meta.db. Its errors for a locked or damaged file say what to do.
func (s *Store) openMetaFile(path string, log *slog.Logger) (*bolt.DB, error) {
	if err := s.disk.injectedError("meta.open"); err != nil {
		return nil, fmt.Errorf("opening %s: %w", path, err)
	}
	db, err := boltfile.Open(path, &bolt.Options{
		Timeout:      lockTimeout,
		FreelistType: bolt.FreelistMapType,
		NoSync:       s.disk.noSync,
		NoGrowSync:   s.disk.noSync,
	}, log)
	switch {
	case errors.Is(err, berrors.ErrTimeout):
		return nil, fmt.Errorf("%w: %s: stop the other agent, or give this one a directory of its own",
			ErrLocked, s.dir)
	case errors.Is(err, boltfile.ErrDamaged):
		return nil, fmt.Errorf("%w: %w; restore it, or move the store's directory away to start with an "+
			"empty one", ErrDamaged, err)
	case err != nil:
		return nil, diskErr(fmt.Errorf("opening %s: %w", path, err))
	}
	db.MaxBatchDelay = batchDelay
	return db, nil
}

// initMeta brings a new or existing meta.db to the current format. It fails if the file has a format that this
// program can't read.
func initMeta(tx *bolt.Tx) error {
	for _, b := range [][]byte{bucketState, bucketRefs, bucketValues} {
		if _, err := tx.CreateBucketIfNotExists(b); err != nil {
			return err
		}
	}

	// Earlier versions kept checkpoints here instead of in cache.db.
	if err := tx.DeleteBucket(bucketCheckpoints); err != nil && !errors.Is(err, berrors.ErrBucketNotFound) {
		return err
	}

	state := tx.Bucket(bucketState)
	if format := state.Get(keyFormat); format != nil {
		if err := checkFormat(format); err != nil {
			return fmt.Errorf("%w: %w: use the program that wrote it", ErrDamaged, err)
		}
	}
	return state.Put(keyFormat, []byte(strconv.Itoa(formatVersion)))
}

// initIncarnation sets and stores the store's ID. It takes the configured ID, or else the stored one, or else a
// new random one.
func (s *Store) initIncarnation(state *bolt.Bucket) error {
	s.incarnation = cmp.Or(s.incarnation, string(state.Get(keyIncarnation)))
	if s.incarnation == "" {
		var b [16]byte
		rand.Read(b[:]) // never fails: crypto/rand ends the program instead
		s.incarnation = hex.EncodeToString(b[:])
	}
	return state.Put(keyIncarnation, []byte(s.incarnation))
}

// Close closes the store. Open ingests keep their progress. From now on, they and all readers fail with
// ErrClosed.
func (s *Store) Close() error {
	s.closeOnce.Do(func() {
		s.spool.close()
		s.closeErr = s.closeDBs()
	})
	return s.closeErr
}

func (s *Store) closeDBs() error {
	var errs []error
	if s.cache != nil {
		errs = append(errs, s.cache.close())
	}
	if s.meta != nil {
		errs = append(errs, s.meta.Close())
	}
	return errors.Join(errs...)
}

// Incarnation returns the ID of this store: 32 random hex digits that were chosen when the directory was first
// opened. So a new directory has a new incarnation, unless Config.Incarnation sets one.
func (s *Store) Incarnation() string { return s.incarnation }

// Spool returns the store's cache for blobs.
func (s *Store) Spool() *Spool { return s.spool }

// update runs fn in a synced transaction of meta.db, which may be shared with other calls. fn may run more
// than once. op labels the operation for tests: see disk.
func (s *Store) update(op string, fn func(*bolt.Tx) error) error {
	if err := s.disk.injectedError(op); err != nil {
		return err
	}

	fn = countingRead(&s.reads, fn)
	if s.disk.noSync {
		// Only tests set noSync. Batching has no benefit without a sync, and could hang a test in virtual time:
		// the batch's timer never fires while some goroutine waits for a mutex that the caller holds.
		return dbErr(s.meta.Update(fn))
	}
	return dbErr(s.meta.Batch(fn))
}

// view runs fn in a read-only transaction of meta.db.
func (s *Store) view(op string, fn func(*bolt.Tx) error) error {
	if err := s.disk.injectedError(op); err != nil {
		return err
	}
	return dbErr(s.meta.View(countingRead(&s.reads, fn)))
}

// countingRead wraps fn so that its transaction counts as one read. boltfile.Reads uses the count to release
// mapped pages from time to time. A transaction that reads many pages must count them itself.
func countingRead(reads *boltfile.Reads, fn func(*bolt.Tx) error) func(*bolt.Tx) error {
	return func(tx *bolt.Tx) error {
		reads.Add(tx, 1)
		return fn(tx)
	}
}

// dbErr is like diskErr, but also returns ErrClosed for a closed database.
func dbErr(err error) error {
	if errors.Is(err, berrors.ErrDatabaseNotOpen) {
		return ErrClosed
	}
	return diskErr(err)
}
