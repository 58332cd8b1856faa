package naming

import (
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
)

// TestSiteStore: what is stored of a repository belongs to its name in the registry. Package refs tests the same
// for the state of a tag.
func TestSiteStore(t *testing.T) {
	t.Parallel()
	under, err := store.Open(store.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = under.Close() })
	with := func(rules ...config.Rename) Store {
		return Store{Store: under, Name: RenameRules(rules).Name}
	}
	plain, mapped := with(), with(config.Rename{Match: "a/**", As: "m/**"})
	digest := registry.DigestOf([]byte("x"))
	if err := mapped.AddBlobs("a/b", digest); err != nil {
		t.Fatal(err)
	}
	for repo, want := range map[string]bool{"a/b": false, "m/b": true} {
		if has, err := plain.HasBlob(repo, digest); has != want || err != nil {
			t.Errorf("%s has the blob: %t, %v; want %t", repo, has, err, want)
		}
	}
}
