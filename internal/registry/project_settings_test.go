package registry_test

import (
	"context"
	"errors"
	"net/http/httptest"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestHarbor_NewProject: a project gets the settings that it should have, and is not created while these are unknown.
func TestHarbor_NewProject(t *testing.T) {
	t.Parallel()
	h := harbortest.New(harbortest.Config{})
	srv := httptest.NewServer(h)
	t.Cleanup(func() { srv.Close(); h.Close() })
	var settings registry.ProjectSettings
	unknown := errors.New("headquarters is away")
	var err error
	c, nerr := registry.New(registry.Config{Type: registry.TypeHarbor, URL: srv.URL, Username: h.Username(),
		Password:   func() (string, error) { return h.Password(), nil },
		NewProject: func(context.Context, string) (registry.ProjectSettings, error) { return settings, err }})
	must(t, nerr)
	err = unknown
	wantIs(t, c.EnsureRepository(t.Context(), "one/app"), unknown)
	if h.HasProject("one") {
		t.Error("it was created")
	}
	err = nil
	must(t, c.EnsureRepository(t.Context(), "one/app"))
	settings = registry.ProjectSettings{StorageLimit: 5 << 30, Metadata: map[string]string{"public": "true", "auto_scan": "true",
		"retention_id": "7", "severity": "no word"}}
	must(t, c.EnsureRepository(t.Context(), "two/app"))
	for name, want := range map[string]harbortest.Project{
		"one": {Metadata: map[string]string{"public": "false"}},
		"two": {Metadata: map[string]string{"public": "true", "auto_scan": "true"}, Quota: 5 << 30},
	} {
		if got, _ := h.Project(name); !cmp.Equal(got, want) {
			t.Errorf("%s is %+v", name, got)
		}
	}
	got, err := c.ProjectSettings(t.Context(), "two/other")
	must(t, err)
	if want := (registry.ProjectSettings{StorageLimit: 5 << 30, Metadata: map[string]string{"public": "true", "auto_scan": "true"}}); !cmp.Equal(got, want) {
		t.Errorf("it reads %+v", got)
	}

	// Headquarters accepts some vulnerabilities in this project only.
	h.SetProject("own", harbortest.Project{Metadata: map[string]string{"prevent_vul": "true", "reuse_sys_cve_allowlist": "false"}})
	got, err = c.ProjectSettings(t.Context(), "own/app")
	must(t, err)
	if got.Metadata["prevent_vul"] != "" || got.StorageLimit != -1 {
		t.Errorf("it reads %+v", got)
	}
	h.SetProject("cache", harbortest.Project{Proxy: true})
	_, err = c.ProjectSettings(t.Context(), "cache/app")
	wantIs(t, err, registry.ErrNotFound)
}
