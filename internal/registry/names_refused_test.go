package registry_test

import (
	"net/http"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	pkgregistry "github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestMissingRepository: the client distinguishes a registry that does not create repositories from a
// repository without a push.
func TestMissingRepository(t *testing.T) {
	var made registrytest.RepositoriesMade
	d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL(), made.Habit)
	c := client(t, registry.Config{URL: d.URL})
	blob := registrytest.Bytes(1, 100)
	_, err := c.Resolve(t.Context(), "team/app", "1")
	wantIs(t, err, registry.ErrNotFound)
	wantNot(t, err, registry.ErrNoRepository)
	_, err = c.PushBlob(t.Context(), "team/app", registry.DigestOf(blob), registrytest.Whole(blob),
		"team/other")
	wantIs(t, err, registry.ErrNoRepository, registry.ErrNotFound)
	made.Make("team/app")
	pushBlob(t, c, "team/app", blob)
}

func TestRefusedNames(t *testing.T) {
	d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL(), registrytest.FlatNames(2))
	c := client(t, registry.Config{URL: d.URL})
	blob := registrytest.Bytes(1, 100)
	pushBlob(t, c, "team/app", blob)
	_, err := c.Resolve(t.Context(), "team/app/web", "1") // by HEAD, whose response has no body
	wantIs(t, err, registry.ErrName)
	_, err = c.PushBlob(t.Context(), "team/app/web", registry.DigestOf(blob), registrytest.Whole(blob))
	wantIs(t, err, registry.ErrName)
}

// TestHarbor_Names: the error is about the name, even if the account may not create projects.
func TestHarbor_Names(t *testing.T) {
	for _, knobs := range []harbortest.Knobs{{}, {NoProjectRight: true}} {
		_, c := harbor(t, harbortest.Config{Knobs: knobs})
		for _, repo := range []string{"my--team/app", "a__b/app"} {
			err := c.EnsureRepository(t.Context(), repo)
			wantIs(t, err, registry.ErrProjectName)
			wantNot(t, err, registry.ErrNoProject)
		}
		wantIs(t, c.EnsureRepository(t.Context(), "web"), registry.ErrNameWithoutProject)
		_, err := c.Resolve(t.Context(), "web", "1")
		wantIs(t, err, registry.ErrNameWithoutProject)
	}
}

// TestMissingRepository_WithoutCode: Gitea returns no code for an upload to an owner that does not exist.
func TestMissingRepository_WithoutCode(t *testing.T) {
	h, c := harbor(t, harbortest.Config{Knobs: harbortest.Knobs{Plain: true}})
	h.AddFault(harbortest.Fault{Match: harbortest.On("POST", "/uploads/"), Status: http.StatusNotFound,
		ContentType: "text/plain", Body: "Not found."})
	blob := registrytest.Bytes(1, 100)
	_, err := c.PushBlob(t.Context(), "team/app", registry.DigestOf(blob), registrytest.Whole(blob))
	wantIs(t, err, registry.ErrNoRepository, registry.ErrNotFound)
}
