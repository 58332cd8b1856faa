package setup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
)

// TestReadableSecrets: only files that other users of the machine really can read are reported.
func TestReadableSecrets(t *testing.T) {
	t.Parallel()
	dir, err := os.MkdirTemp("", "secrets") // others can't enter t.TempDir on every system
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	put := func(name string, mode, dirMode os.FileMode) string {
		file := filepath.Join(dir, name)
		for _, err := range []error{
			os.Chmod(dir, 0o755), os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, nil, 0o600), os.Chmod(file, mode), os.Chmod(filepath.Dir(file), dirMode),
		} {
			if err != nil {
				t.Fatal(err)
			}
		}
		return file
	}
	if !isReadableByAll(put("open/file", 0o644, 0o755)) {
		t.Skip("others can't reach the directory for temporary files")
	}
	mount := put("mount/..2026/key", 0o644, 0o755)
	for _, link := range [][2]string{{"..2026", "mount/..data"}, {"..data/key", "mount/key"}, {mount, "link"}} {
		if err := os.Symlink(link[0], filepath.Join(dir, link[1])); err != nil {
			t.Fatal(err)
		}
	}
	for file, want := range map[string]bool{
		put("a", 0o644, 0o755): true, put("b", 0o640, 0o755): false, put("c", 0o600, 0o755): false, put("closed/d", 0o644, 0o750): false,
		filepath.Join(dir, "link"): true, filepath.Join(dir, "mount/key"): false, filepath.Join(dir, "missing"): false,
	} {
		cfg := &config.Config{}
		cfg.TLS.Key, cfg.HTTP.TLS.Key, cfg.Registry.PasswordFile, cfg.Webhook.SecretFile = file, file, file, file
		cfg.Notify = []config.Notify{{URLFile: file, SecretFile: file}}
		cfg.Rollouts.Logins = []config.CheckLogin{{TokenFile: file}}
		got := warnReadableSecrets(cfg)
		if len(got) != map[bool]int{true: 7}[want] {
			t.Errorf("%s: %v", file, got)
		}
		for _, w := range got {
			if !strings.Contains(w.Problem, file) || !strings.Contains(w.Fix, "chmod 600 "+file) {
				t.Errorf("%s: %v", file, w)
			}
		}
	}
}
