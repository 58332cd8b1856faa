package registry_test

import (
	"fmt"
	"maps"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestHarbor_StatesShowEachChange: whoever changes a tag, the state of its repository is another one then, and
// that of all others stays.
func TestHarbor_StatesShowEachChange(t *testing.T) {
	t.Parallel()
	h, c := harbor(t, harbortest.Config{Knobs: harbortest.Knobs{DeleteRight: true}})
	const repo = "team/app"
	one, two := putIndex(t, c, repo, "a", 1), putIndex(t, c, repo, "b", 2)
	putIndex(t, c, "team/other", "a", 1)
	states := func() map[string]string {
		t.Helper()
		s, err := c.RepositoryStates(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	before := states()
	if len(before) != 2 {
		t.Fatalf("listed %v", before)
	}
	for _, change := range []struct {
		name string
		do   func() error
		same bool
	}{
		{"nothing", func() error { return nil }, true},
		{"the same image under the same tag", func() error { putIndex(t, c, repo, "a", 1); return nil }, true},
		{"an image under a new tag", func() error { putIndex(t, c, repo, "c", 1); return nil }, false},
		{"a tag moves back", func() error { h.SetTag(repo, "b", one); return nil }, false},
		{"a tag is deleted with the API", func() error { return c.DeleteTag(t.Context(), repo, "c") }, false},
		{"an image is deleted", func() error { h.RemoveManifest(repo, two); return nil }, false},
	} {
		if err := change.do(); err != nil {
			t.Fatalf("%s: %v", change.name, err)
		}
		now := states()
		if (now[repo] == before[repo]) != change.same {
			t.Errorf("%s: the state was %q and is %q", change.name, before[repo], now[repo])
		}
		if now["team/other"] != before["team/other"] {
			t.Errorf("%s: the state of another repository changed", change.name)
		}
		before = now
	}
}

// TestHarbor_StatesOnlyWhereTheyShowChanges: an older Harbor changes no time after a push, and one that does not
// know the account lists only public repositories. Neither answer may be taken for "unchanged".
func TestHarbor_StatesOnlyWhereTheyShowChanges(t *testing.T) {
	t.Parallel()
	h, c := harbor(t, harbortest.Config{})
	for version, want := range map[string]error{
		"v2.15.1": registry.ErrUnsupported, "v2.9.5": registry.ErrUnsupported, "v1.99.99": registry.ErrUnsupported,
		"dev": registry.ErrUnsupported, "v2.15.2": nil, "v2.16.0": nil, "v3.0.0": nil,
	} {
		h.Turn(func(k *harbortest.Knobs) { k.Version = version })
		if _, err := c.RepositoryStates(t.Context()); want == nil && err != nil {
			t.Errorf("%s: %v", version, err)
		} else if want != nil {
			wantIs(t, err, want)
		}
	}
	h.Turn(func(k *harbortest.Knobs) { k.Version = "" })
	h.SetPassword("another")
	if s, err := c.RepositoryStates(t.Context()); err == nil {
		t.Errorf("with a wrong password it lists %v", s)
	}
}

// TestHarbor_TagDigests: a hundred artifacts cost one request. What Harbor does not list has no digest.
func TestHarbor_TagDigests(t *testing.T) {
	t.Parallel()
	h, c := harbor(t, harbortest.Config{})
	const repo, tags = "team/deep/app", 250
	want := map[string]string{}
	for i := range tags {
		tag := fmt.Sprintf("v%d", i)
		want[tag] = putIndex(t, c, repo, tag, i)
	}
	want["latest"] = want["v7"]
	h.SetTag(repo, "latest", want["v7"])
	putIndex(t, c, repo, "sha256-0123.sig", tags)
	want["sha256-0123.sig"] = ""

	got, err := c.TagDigests(t.Context(), repo)
	if err != nil || len(got) != len(want) || got["v7"] != "" {
		t.Errorf("without the right to list artifacts: %v: %d tags, want %d", err, len(got), len(want))
	}
	h.Turn(func(k *harbortest.Knobs) { k.ArtifactRight = true })
	h.Requests()
	got, err = c.TagDigests(t.Context(), repo)
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("%v: %d tags, want %d", err, len(got), len(want))
	}
	if n := len(h.Requests()); n > 4 {
		t.Errorf("%d requests for %d tags", n, len(want))
	}
	_, err = c.TagDigests(t.Context(), "team/missing")
	wantIs(t, err, registry.ErrNotFound)
}
