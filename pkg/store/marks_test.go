package store_test

import (
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"
	bolt "go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/store/storetest"
)

// TestManifestIsNotBlob: a record about a manifest does not apply to a blob with the same digest or the
// reverse, and no mark is mistaken for a repository.
func TestManifestIsNotBlob(t *testing.T) {
	t.Parallel()
	s := open(t, store.Config{Dir: t.TempDir()})
	_, d := storetest.Content(1, 1)
	known := func() []bool {
		t.Helper()
		var out []bool
		for _, mark := range []store.Mark{store.HasManifest, store.Listed, store.Begun} {
			has, err := s.Marked("team/app", mark, d)
			if err != nil {
				t.Fatal(err)
			}
			out = append(out, has)
		}
		may, err := s.MayHold("team/app", d)
		if err != nil {
			t.Fatal(err)
		}
		blob, err := s.HasBlob("team/app", d)
		if err != nil {
			t.Fatal(err)
		}
		repos, err := s.BlobRepositories(d)
		if err != nil || (len(repos) == 1) != blob {
			t.Fatal(repos, blob, err)
		}
		return append(out, may, blob)
	}
	for _, step := range []struct {
		what string
		do   func() error
		want []bool // held, listed, begun, may hold, blob
	}{
		{"a delivery begins", func() error { return s.MarkManifests("team/app", store.Begun, d) },
			[]bool{false, false, true, false, false}},
		{"the manifest is put", func() error { return s.MarkManifests("team/app", store.HasManifest, d) },
			[]bool{true, false, true, true, false}},
		{"it is listed", func() error { return s.MarkManifests("team/app", store.Listed, d) },
			[]bool{true, true, true, true, false}},
		{"the same bytes are a layer", func() error { return s.AddBlobs("team/app", d) },
			[]bool{true, true, true, true, true}},
		{"the layer is lost", func() error { return s.RemoveBlob("team/app", d) },
			[]bool{true, true, true, true, false}},
		{"all is lost", func() error { return s.Forget("team/app", d) },
			[]bool{false, false, true, false, false}},
		{"the layer is put", func() error { return s.AddBlobs("team/app", d) },
			[]bool{false, false, true, false, true}},
		{"all is collected", func() error { return s.ForgetAll("team/app", d) },
			[]bool{false, false, false, false, false}},
	} {
		if err := step.do(); err != nil {
			t.Fatal(step.what, err)
		}
		if diff := cmp.Diff(step.want, known()); diff != "" {
			t.Fatalf("%s (-want +got):\n%s", step.what, diff)
		}
	}
	if err := s.MarkManifests("team/app", store.HasManifest, d); err != nil {
		t.Fatal(err)
	}
	if err := s.ForgetDigest(d); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff([]bool{false, false, false, false, false}, known()); diff != "" {
		t.Fatal(diff)
	}
}

// TestPlacesOfFirstRelease: entries that do not distinguish blobs from manifests are hints for mounts and for
// reading a manifest, but do not prove either.
func TestPlacesOfFirstRelease(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := open(t, store.Config{Dir: dir})
	_, d := storetest.Content(1, 1)
	if err := s.AddBlobs("new", d); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	db, err := bolt.Open(filepath.Join(dir, "cache.db"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bolt.Tx) error {
		b := tx.Bucket([]byte("blobs"))
		k, _ := b.Cursor().First()
		digest := k[:len(k)-len("new")]
		for _, place := range []string{"old", "old@begun", "old@referrers"} {
			if err := b.Put(append(digest[:len(digest):len(digest)], place...), []byte{}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}

	s = open(t, store.Config{Dir: dir})
	check := func(what string, got bool, err error, want bool) {
		t.Helper()
		if err != nil || got != want {
			t.Errorf("%s: %v, %v", what, got, err)
		}
	}
	repos, err := s.BlobRepositories(d)
	if err != nil || !cmp.Equal(repos, []string{"new", "old"}) {
		t.Error(repos, err)
	}
	has, err := s.HasBlob("old", d)
	check("has the blob", has, err, false)
	has, err = s.Marked("old", store.HasManifest, d)
	check("has the manifest", has, err, false)
	has, err = s.MayHold("old", d)
	check("may have the manifest", has, err, true)
	has, err = s.Marked("old", store.Listed, d)
	check("lists it", has, err, true)
	has, err = s.Marked("old", store.Begun, d)
	check("was begun", has, err, true)
	if err := s.MarkManifests("old", store.HasManifest, d); err != nil {
		t.Fatal(err)
	}
	if repos, err := s.BlobRepositories(d); err != nil || !cmp.Equal(repos, []string{"new"}) {
		t.Error("once it is known as a manifest:", repos, err)
	}
}
