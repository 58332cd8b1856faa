package store_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/store/storetest"
)

// claimAll is a Config.Claimed for a caller that has claimed every blob.
func claimAll(string) bool { return true }

func claimNone(string) bool { return false }

// commitAndRead commits a blob, and returns a reader that has been open since its ingest began.
func commitAndRead(t *testing.T, s *store.Store, data []byte) *store.Reader {
	t.Helper()
	in := ingest(t, s, data)
	r := in.NewReader()
	t.Cleanup(func() { r.Close() })
	if err := errors.Join(fill(in, data), in.Commit()); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestMoveTo(t *testing.T) {
	t.Parallel()
	s := open(t, store.Config{Dir: t.TempDir(), SpoolBytes: piece, Claimed: claimAll})
	spool := s.Spool()
	data, digest := storetest.Content(1, 5*piece)
	follower := commitAndRead(t, s, data)

	dir := filepath.Join(t.TempDir(), "registry")
	if err := os.Mkdir(dir, 0o750); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "data")
	if err := spool.MoveTo(digest, path); !errors.Is(err, store.ErrNotFound) {
		t.Fatalf("a move without a sync: %v", err)
	}
	if err := errors.Join(spool.Sync(t.Context(), digest), spool.MoveTo(digest, path)); err != nil {
		t.Fatal(err)
	}

	// A reader continues, and a new one may join it.
	storetest.Check(t, storetest.Disk(spool), data)
	if used, _ := spool.Usage(); used != 0 || len(spool.List()) != 0 {
		t.Errorf("the spool uses %d bytes for %v", used, spool.List())
	}
	follower.Close()
	if _, err := spool.Stat(digest); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("the blob is still there after its last reader: %v", err)
	}

	moved, err := os.ReadFile(path)
	if err != nil || !bytes.Equal(moved, data) {
		t.Fatalf("the moved file differs: %v", err)
	}
	if info, _ := os.Stat(path); info.Mode().Perm() != 0o640 || time.Since(info.ModTime()) > time.Hour {
		t.Errorf("the moved file has the mode %v and the time %v", info.Mode(), info.ModTime())
	}
}

func TestMoveTo_RemoveSparesTheMovedFile(t *testing.T) {
	t.Parallel()
	s := open(t, store.Config{Dir: t.TempDir()})
	data, digest := storetest.Content(1, piece)
	commitAndRead(t, s, data)

	spool := s.Spool()
	path := filepath.Join(t.TempDir(), "data")
	if err := errors.Join(spool.Sync(t.Context(), digest), spool.MoveTo(digest, path), spool.Remove(digest, nil)); err != nil {
		t.Fatal(err)
	}
	if used, _ := spool.Usage(); used != 0 || !exists(path) {
		t.Errorf("the spool uses %d bytes, and the file exists: %v", used, exists(path))
	}
}

func TestMoveTo_FailureKeepsTheBlob(t *testing.T) {
	t.Parallel()
	s := open(t, store.Config{Dir: t.TempDir(), Fault: func(op string) error {
		if op == "move.rename" {
			return syscall.EXDEV
		}
		return nil
	}})
	data, digest := storetest.Content(1, piece)
	r := commitAndRead(t, s, data)

	err := errors.Join(s.Spool().Sync(t.Context(), digest), s.Spool().MoveTo(digest, filepath.Join(t.TempDir(), "data")))
	if !errors.Is(err, syscall.EXDEV) {
		t.Fatalf("the move: %v", err)
	}
	r.Close()
	storetest.Check(t, storetest.Disk(s.Spool()), data)
}

// The new owner of a file does not hash it. So Sync must not accept bytes that have changed since they were hashed.
func TestSync_FindsDamage(t *testing.T) {
	t.Parallel()
	data, digest := storetest.Content(1, 6*piece)

	for name, damage := range map[string]func(*testing.T, *store.Store, string){
		"while the blob was idle": func(t *testing.T, s *store.Store, dir string) {
			finish(t, s, data)
			corrupt(t, blobPath(dir, digest, len(data)), 7, []byte("rot"))
		},
		"between two ingests": func(t *testing.T, s *store.Store, dir string) {
			in := ingest(t, s, data)
			writePieces(t, in, data, 0, 1, 2)
			_ = in.Close()
			corrupt(t, dataPath(dir, digest), 7, []byte("rot"))
			commitAndRead(t, s, data)
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s := open(t, store.Config{Dir: dir})
			damage(t, s, dir)
			if err := s.Spool().Sync(t.Context(), digest); !errors.Is(err, store.ErrDigestMismatch) {
				t.Fatalf("Sync: %v", err)
			}
			wantEmptySpool(t, s, dir)
		})
	}
}

func TestSync_FailureDropsTheBlob(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := open(t, store.Config{Dir: dir, Fault: func(op string) error {
		if op == "ingest.data.sync" {
			return syscall.EIO
		}
		return nil
	}})
	data, digest := storetest.Content(1, piece)
	commitAndRead(t, s, data)

	if err := s.Spool().Sync(t.Context(), digest); !errors.Is(err, store.ErrDamaged) {
		t.Fatalf("Sync: %v", err)
	}
	wantEmptySpool(t, s, dir)
}

// A blob that is larger than the spool keeps its progress when its claim ends, and when the process does.
func TestExempt_KeepsProgress(t *testing.T) {
	t.Parallel()
	cfg := store.Config{Dir: t.TempDir(), SpoolBytes: 2 * piece, Claimed: claimAll}
	s := open(t, cfg)
	large, digest := storetest.Content(1, 8*piece)
	writePieces(t, ingest(t, s, large), large, 0, 1, 2)

	cfg.Dir = clone(t, cfg.Dir)
	cfg.Claimed = claimNone
	s = open(t, cfg)
	other, _ := storetest.Content(2, 2*piece)
	finish(t, s, other)
	s.Spool().Shrink(100 * piece)

	status, err := s.Spool().Stat(digest)
	if err != nil || !status.Exempt || status.Received != 3*piece {
		t.Fatalf("the large blob has the status %+v: %v", status, err)
	}
	if footprint := s.Spool().Footprint(); footprint != (store.Footprint{}) {
		t.Errorf("the spool counts %+v", footprint)
	}
	finish(t, s, large)
}

func TestExempt_FreesTheLimit(t *testing.T) {
	t.Parallel()
	s := open(t, store.Config{Dir: t.TempDir(), SpoolBytes: 2 * piece, Claimed: claimNone})
	first, digest := storetest.Content(1, 2*piece)
	defer ingest(t, s, first).Close()
	second, secondDigest := storetest.Content(2, 2*piece)
	if _, err := s.Spool().Ingest(secondDigest, 2*piece); !errors.Is(err, store.ErrSpoolFull) {
		t.Fatalf("a second blob: %v", err)
	}

	s.Spool().Exempt(digest)
	finish(t, s, second)
}

func TestExempt_NeedsAdmission(t *testing.T) {
	t.Parallel()
	var refusal error
	var lastMissing int64
	s := open(t, store.Config{Dir: t.TempDir(), Claimed: claimAll, Admit: func(_ string, missing int64) error {
		lastMissing = missing
		return refusal
	}})
	data, digest := storetest.Content(1, 3*piece)
	in := ingest(t, s, data)
	writePieces(t, in, data, 0)

	refusal = store.ErrSpoolFull
	if _, err := in.WriteAt(data[piece:], piece); !errors.Is(err, refusal) || lastMissing != 2*piece {
		t.Fatalf("a write with %d missing bytes: %v", lastMissing, err)
	}
	_ = in.Close()
	if _, err := s.Spool().Ingest(digest, 3*piece); !errors.Is(err, refusal) {
		t.Fatalf("a new ingest: %v", err)
	}

	refusal = nil
	finish(t, s, data)
}
