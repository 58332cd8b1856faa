package causes

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/config"
)

// TestToCreate: the list of names is limited, and always has the requested one.
func TestToCreate(t *testing.T) {
	x := &Explainer{Config: &config.Config{Registry: config.Registry{Type: "oci"}}, Names: &naming.Names{}, Missing: NewMissing()}
	if got := x.ToCreate(cause.NoRepository, "a", maxToCreate).GetText(); got != "repository a" {
		t.Error(got)
	}
	x.Missing.repos = map[string]bool{}
	for i := range maxToCreate + 5 {
		x.Missing.repos[fmt.Sprintf("a/%02d", i)] = true
	}
	for _, c := range []struct{ repo, begin, end string }{
		{"", "repositories a/00, a/01, ", ", a/19 and 5 more"},
		{"a/03", "repositories a/00, a/01, ", ", a/19 and 5 more"},
		{"a/22", "repositories a/22, a/00, ", ", a/18 and 5 more"},
		{"b", "repositories b, a/00, ", ", a/18 and 6 more"},
	} {
		if got := x.ToCreate(cause.NoRepository, c.repo, maxToCreate).GetText(); !strings.HasPrefix(got, c.begin) || !strings.HasSuffix(got, c.end) {
			t.Errorf("%q: %s", c.repo, got)
		}
	}
	if got := x.ToCreate(cause.NoProject, "a/22", maxToCreate).GetText(); got != "project a" {
		t.Errorf("a registry that is not Harbor: %s", got)
	}
	x.Config.Registry.Type = registry.TypeHarbor
	if got := x.ToCreate(cause.NoProject, "a/22", maxToCreate).GetText(); got != "project a" {
		t.Error(got)
	}
}
