package registry_test

import (
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestHarbor_Vulnerable: an image that a rule forbids to pull can be replaced, and its tag is not immutable.
func TestHarbor_Vulnerable(t *testing.T) {
	h, c := harbor(t, harbortest.Config{})
	old, next := registrytest.NewImage(1), registrytest.NewImage(2)
	registrytest.Push(t, c, "app/team/web", "1", old)
	h.SetProject("app", harbortest.Project{Vulnerable: []string{old.Manifest.Digest}})
	_, err := c.Resolve(t.Context(), "app/team/web", "1")
	wantIs(t, err, registry.ErrPullRule)
	wantNot(t, err, registry.ErrImmutable, registry.ErrNotFound)
	h.Turn(func(k *harbortest.Knobs) { k.ArtifactRight = true })
	d, err := c.Resolve(t.Context(), "app/team/web", "1")
	must(t, err)
	if d.GetDigest() != old.Manifest.Digest {
		t.Errorf("the tag shows %s, want %s", d.GetDigest(), old.Manifest.Digest)
	}
	h.Turn(func(k *harbortest.Knobs) { k.ArtifactRight = false })
	registrytest.Push(t, c, "app/team/web", "1", next)
	if got := h.Tag("app/team/web", "1"); got != next.Manifest.Digest {
		t.Errorf("the tag shows %s, want %s", got, next.Manifest.Digest)
	}

	h.SetProject("app", harbortest.Project{Vulnerable: []string{"*"}, Immutable: []string{"app/team/*"}})
	err = c.PutManifest(t.Context(), "app/team/web", "1", old.Manifest)
	wantIs(t, err, registry.ErrImmutable)
	wantNot(t, err, registry.ErrPullRule)
}
