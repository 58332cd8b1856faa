package store_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/store"
)

// Both databases return their space at the next start, and keep what they have.
func TestOpen_Compacts(t *testing.T) {
	cfg := store.Config{Dir: t.TempDir(), NoSync: true}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s, err := store.Open(cfg)
	check(err)
	var manifests []string
	for i := range 20 {
		content := fmt.Appendf(make([]byte, 900<<10), "%d", i)
		manifests = append(manifests, digests.Of(content, "sha256:"))
		check(s.PutValue(fmt.Sprint(i), content))
		check(s.PutManifests(store.Manifest{Digest: manifests[i], Content: content}))
	}
	for i := 1; i < 20; i++ {
		check(s.PutValue(fmt.Sprint(i), nil))
	}
	check(s.RemoveManifests(manifests[1:]...))
	incarnation := s.Incarnation()
	check(s.Close())

	s, err = store.Open(cfg)
	check(err)
	defer s.Close()
	for _, name := range []string{"meta.db", "cache.db"} {
		if info, err := os.Stat(filepath.Join(cfg.Dir, name)); err != nil || info.Size() > 4<<20 {
			t.Errorf("%s: %d bytes, %v", name, info.Size(), err)
		}
	}
	_, err = s.Value("0")
	check(err)
	_, err = s.Manifest(manifests[0])
	check(err)
	if s.Incarnation() != incarnation {
		t.Error("the incarnation has changed")
	}
}

// DropManifests continues beyond its first transaction.
func TestDropManifests_Many(t *testing.T) {
	s, err := store.Open(store.Config{Dir: t.TempDir(), NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	var list []store.Manifest
	for i := range 10_500 {
		content := fmt.Append(nil, i)
		list = append(list, store.Manifest{Digest: digests.Of(content, "sha256:"), Content: content})
	}
	inUse := func(digest string) bool { return digest[len(digest)-1] == '0' }
	if err := errors.Join(s.PutManifests(list...), s.DropManifests(inUse)); err != nil {
		t.Fatal(err)
	}
	for _, m := range list {
		if has, err := s.HasManifest(m.Digest); has != inUse(m.Digest) || err != nil {
			t.Fatalf("the store has %s: %v, %v", m.Digest, has, err)
		}
	}
}

// The first call reads the states that an earlier release has stored. Later calls read none.
func TestLastReceipt(t *testing.T) {
	scans := 0
	s, err := store.Open(store.Config{Dir: t.TempDir(), NoSync: true, Fault: func(op string) error {
		if op == "meta.ref.list" {
			scans++
		}
		return nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for i, step := range [][2]int64{{5, 5}, {9, 9}, {7, 9}} {
		err := s.PutRefState(fmt.Sprint("app:", i), store.RefState{Receipt: &store.Receipt{At: time.Unix(step[0], 0)}})
		if last, _ := s.LastReceipt(); err != nil || last.Unix() != step[1] || scans != 1 {
			t.Fatalf("step %d: %v after %d scans, %v", i, last, scans, err)
		}
	}
}
