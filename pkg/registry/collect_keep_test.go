package registry_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// Content that is needed for other reasons stays, such as the blobs of a delivery that takes days. Forget is
// called before anything is removed.
func TestCollect_KeepAndForget(t *testing.T) {
	dir := t.TempDir()
	kept, other := registrytest.NewImage(1, layer(1)), registrytest.NewImage(2, layer(2))
	needed := map[string]bool{registry.DigestOf(layer(3)): true, kept.Manifest.Digest: true}
	forgotten := map[string]bool{}
	e := embedded(t, registry.EmbeddedConfig{
		Dir: dir, Grace: grace,
		Keep: func(r string) (map[string]bool, error) {
			if r == repo {
				return needed, nil
			}
			return nil, nil
		},
		Forget: func(r string, digests ...string) error {
			have := stored(t, dir)["blobs"]
			for _, d := range digests {
				forgotten[r+"@"+d] = true
				if !slices.Contains(have, d) {
					t.Errorf("%s went before it was forgotten", d)
				}
			}
			return nil
		},
	})
	c := client(t, registry.Config{URL: e.URL()})
	registrytest.Push(t, c, repo, "", kept)
	registrytest.Push(t, c, repo, "", other)
	for _, seed := range []uint64{3, 4} {
		_, err := c.PushBlob(t.Context(), repo, registry.DigestOf(layer(seed)), registrytest.Whole(layer(seed)))
		must(t, err)
	}
	age(t, dir, 2*grace)
	collect(t, e)
	if diff := cmp.Diff(digests(kept.Blobs, [][]byte{kept.Manifest.Content, layer(3)}),
		slices.Sorted(slices.Values(stored(t, dir)["blobs"]))); diff != "" {
		t.Errorf("blobs (-want +got):\n%s", diff)
	}
	want := map[string]bool{}
	for _, d := range digests(other.Blobs, [][]byte{other.Manifest.Content, layer(4)}) {
		want[repo+"@"+d] = true
	}
	if diff := cmp.Diff(want, forgotten); diff != "" {
		t.Errorf("forgotten (-want +got):\n%s", diff)
	}
}

// Nothing is removed while it is unknown what must stay. The next attempt follows before the interval is
// over.
func TestCollect_WaitsForKeep(t *testing.T) {
	dir := folderWithGarbage(t)
	asked, collected := 0, make(chan registry.Collection, 10)
	embedded(t, registry.EmbeddedConfig{
		Dir: dir, Grace: grace, Collect: 500 * time.Millisecond,
		Keep: func(string) (map[string]bool, error) {
			if asked++; asked < 3 {
				return nil, errors.New("not read yet")
			}
			return nil, nil
		},
		Collected: func(c registry.Collection, err error) {
			if err != nil || asked < 3 {
				t.Errorf("collected after %d questions: %v", asked, err)
			}
			collected <- c
		},
	})
	select {
	case c := <-collected:
		if c.Blobs != 3 {
			t.Errorf("took %+v", c)
		}
	case <-time.After(20 * time.Second):
		t.Fatal("nothing was collected")
	}
}

// Nothing is removed if the agent's records cannot be updated.
func TestCollect_WaitsForForget(t *testing.T) {
	dir := t.TempDir()
	e := embedded(t, registry.EmbeddedConfig{Dir: dir, Grace: grace,
		Forget: func(string, ...string) error { return errors.New("disk full") }})
	registrytest.Push(t, client(t, registry.Config{URL: e.URL()}), repo, "", registrytest.NewImage(1, layer(1)))
	age(t, dir, 2*grace)
	before := stored(t, dir)
	if _, err := e.Collect(t.Context()); err == nil {
		t.Error("no error")
	}
	if diff := cmp.Diff(before, stored(t, dir)); diff != "" {
		t.Errorf("storage changed (-before +after):\n%s", diff)
	}
}
