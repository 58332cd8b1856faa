package store_test

import (
	"slices"
	"testing"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/store"
)

func TestDropManifests_KeepsWhatIsInUseOrIndexed(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s, err := store.Open(store.Config{Dir: t.TempDir(), SpoolBytes: 1 << 20, NoSync: true})
	check(err)
	defer s.Close()
	put := func(content string) string {
		m := store.Manifest{MediaType: "a/b", Digest: digests.Of([]byte(content), ""), Content: []byte(content)}
		check(s.PutManifests(m))
		check(s.MarkManifests("app", store.HasManifest, m.Digest))
		check(s.MarkManifests("app", store.Begun, m.Digest))
		return m.Digest
	}
	used, indexed, gone := put("used"), put("indexed"), put("gone")
	inUse := func(digest string) bool { return digest == store.Stored(used) }
	check(s.ForgetAll("app", used, gone))
	check(s.AddBlobs("app", used))

	places, err := s.Places("", 10, inUse)
	if want := []store.Place{{Repository: "app", Digest: indexed, Manifest: true}}; err != nil || !slices.Equal(places, want) {
		t.Errorf("the places are %v (error %v), want %v", places, err, want)
	}
	check(s.ForgetAll("app", used))
	check(s.DropManifests(inUse))
	for digest, want := range map[string]bool{used: true, indexed: true, gone: false} {
		if has, err := s.HasManifest(digest); err != nil || has != want {
			t.Errorf("%s is stored: %t (error %v), want %t", digest, has, err, want)
		}
	}
}
