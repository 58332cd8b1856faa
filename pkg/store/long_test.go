package store_test

import (
	"errors"
	"testing"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/store/storetest"
)

// TestLongDigest: content with a SHA-512 digest is received in parts, verified, and verified again after a
// restart of the machine, like any other. It is found only by that digest.
func TestLongDigest(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	data, short := storetest.Content(1, 3*piece+7)
	long := digests.Of(data, "sha512:")
	write := func(s *store.Store, digest string, content []byte) error {
		in, err := s.Spool().Ingest(digest, int64(len(content)))
		if err != nil {
			return err
		}
		defer in.Close()
		for _, r := range in.Missing() {
			if _, err := in.WriteAt(content[r.Off:r.Off+r.Len], r.Off); err != nil {
				return err
			}
		}
		return in.Commit()
	}
	s := openIn(t, "a", dir)
	in, err := s.Spool().Ingest(long, int64(len(data)))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := in.WriteAt(data[:2*piece], 0); err != nil {
		t.Fatal(err)
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(in.Close())
	must(s.Close())

	s = openIn(t, "a", dir)
	must(write(s, long, data))
	if hashed := s.Spool().Counters().HashedBytes; hashed != piece+7 {
		t.Errorf("%d bytes were hashed after a restart, want %d", hashed, piece+7)
	}
	if _, err := s.Spool().Stat(short); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("under its SHA-256: %v", err)
	}
	wrong := append([]byte{data[0] + 1}, data[1:]...)
	if err := write(s, digests.Of([]byte("other"), long), wrong); !errors.Is(err, store.ErrDigestMismatch) {
		t.Errorf("other content: %v", err)
	}
	must(s.AddBlobs("app/a", long))
	must(s.PutManifests(store.Manifest{MediaType: "m", Digest: long, Content: data}))
	altered := store.Manifest{MediaType: "m", Digest: long, Content: wrong}
	if err := s.PutManifests(altered); !errors.Is(err, store.ErrDigestMismatch) {
		t.Errorf("an altered manifest: %v", err)
	}
	must(s.Close())

	s = openIn(t, "b", dir)
	must(s.Spool().Verify(t.Context(), long))
	if m, err := s.Manifest(long); err != nil || m.Digest != long || len(m.Content) != len(data) {
		t.Errorf("the manifest after a restart: %s, %v", m.Digest, err)
	}
	for digest, want := range map[string]bool{long: true, short: false} {
		if has, err := s.HasBlob("app/a", digest); err != nil || has != want {
			t.Errorf("%s is there: %v, %v", digest, has, err)
		}
	}
}
