package registry_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

func tags(t *testing.T, c *registry.Client, repo string) string {
	t.Helper()
	var all []string
	for tag, err := range c.Tags(t.Context(), repo) {
		must(t, err)
		all = append(all, tag)
	}
	return strings.Join(all, " ")
}

// TestDeleteTag_Interrupted: if the registry fails between the upload and the deletion of a placeholder, the
// placeholder is not mistaken for an image, and the next read deletes it.
func TestDeleteTag_Interrupted(t *testing.T) {
	h, c := harbor(t, harbortest.Config{Knobs: harbortest.Knobs{Plain: true, NoTagDelete: true}})
	img := registrytest.NewImage(1)
	registrytest.Push(t, c, "app/web", "1", img)
	registrytest.Push(t, c, "app/web", "2", img)
	for _, look := range []func() error{
		func() error { _, err := c.Resolve(t.Context(), "app/web", "1"); return err },
		func() error { _, err := c.Manifest(t.Context(), "app/web", "1"); return err },
		func() error { return c.DeleteTag(t.Context(), "app/web", "1") },
	} {
		registrytest.Push(t, c, "app/web", "1", img)
		var shown string
		restore := h.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
			shown = h.Tag("app/web", "1")
			return r.Method == http.MethodDelete && registry.IsPlaceholder("app/web", "1", shown)
		}, Status: http.StatusBadGateway})
		wantIs(t, c.DeleteTag(t.Context(), "app/web", "1"), registry.ErrUnavailable)
		restore()
		if !registry.IsPlaceholder("app/web", "1", shown) {
			t.Fatalf("the tag shows %s, want its placeholder", shown)
		}
		if err := look(); err != nil {
			wantIs(t, err, registry.ErrNotFound)
		}
		if got := tags(t, c, "app/web"); got != "2" {
			t.Errorf("the tags are %q, want 2 alone", got)
		}
	}
	if got := h.Tag("app/web", "2"); got != img.Manifest.Digest {
		t.Errorf("the other tag shows %q", got)
	}
}

// TestDeleteTag_Disabled: if manifests cannot be deleted, the tag keeps its image, and the client does not
// retry every time.
func TestDeleteTag_Disabled(t *testing.T) {
	h, c := harbor(t, harbortest.Config{Knobs: harbortest.Knobs{Plain: true, NoDelete: true}})
	img := registrytest.NewImage(1)
	registrytest.Push(t, c, "app/web", "1", img)
	registrytest.Push(t, c, "other/web", "2", img)
	wantIs(t, c.DeleteTag(t.Context(), "app/web", "1"), registry.ErrUnsupported)
	h.Requests()
	wantIs(t, c.DeleteTag(t.Context(), "app/web", "1"), registry.ErrUnsupported)
	if err := c.DeleteTag(t.Context(), "other/web", "2"); err == nil ||
		!strings.HasPrefix(err.Error(), "delete tag other/web:2: ") {
		t.Errorf("error %v, want one of this tag", err)
	}
	for _, r := range h.Requests() {
		if r.Method == http.MethodPut {
			t.Errorf("%s was sent though deletion is switched off", r)
		}
	}
	if got := h.Tag("app/web", "1"); got != img.Manifest.Digest {
		t.Errorf("the tag shows %q, want the image", got)
	}
}
