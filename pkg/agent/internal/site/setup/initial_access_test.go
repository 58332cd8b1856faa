package setup

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
)

// TestLoadInitialAccess: a file with a mistake keeps a new headquarters from starting with everything allowed, and
// "fanoutd --check" reports it, too.
func TestLoadInitialAccess(t *testing.T) {
	t.Parallel()
	cfg := &config.Config{}
	if a, err := LoadInitialAccess(cfg); a != nil || err != nil {
		t.Errorf("without a file: %v, %v", a, err)
	}
	cfg.Access.Initial = filepath.Join(t.TempDir(), "access.yaml")
	if _, err := LoadInitialAccess(cfg); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a missing file: %v", err)
	}
	if err := os.WriteFile(cfg.Access.Initial, []byte("apiVersion: fanout/v1\nkind: Access\nmetadata: {name: a}\nspec: {bindings: [{role: boss, users: [alice]}]}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, check := range map[string]func() error{
		"the start": func() error { _, err := LoadInitialAccess(cfg); return err },
		"the check": func() error { return Check(cfg, false) },
	} {
		if err := check(); err == nil || !strings.Contains(err.Error(), "access.initial: ") || !strings.Contains(err.Error(), "boss") {
			t.Errorf("%s of a wrong role: %v", name, err)
		}
	}
}
