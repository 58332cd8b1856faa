package atomicfile

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// TestReplace_AsRoot: an agent with a user of its own can read what root writes into its directory.
func TestReplace_AsRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	const user = 12345
	dir := t.TempDir()
	if err := os.Chown(dir, user, user); err != nil {
		t.Fatal(err)
	}
	for _, write := range []func(string, []byte, os.FileMode) error{Create, Replace} {
		file := filepath.Join(dir, "ca.key")
		if err := write(file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		fi, err := os.Stat(file)
		if err != nil {
			t.Fatal(err)
		}
		if st, ok := fi.Sys().(*syscall.Stat_t); !ok || st.Uid != user || st.Gid != user {
			t.Errorf("owner: %+v", st)
		}
	}
}

// TestSupersede: who could read a secret can read the next one, and nothing is lost.
func TestSupersede(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "password")
	group := os.Getegid()
	var kept []string
	for i, secret := range []string{"a", "a\n", "b", "a", "b"} {
		old, err := Supersede(file, []byte(secret))
		if err != nil {
			t.Fatal(err)
		}
		kept = append(kept, filepath.Base(old))
		if i > 0 {
			continue
		}
		if err := os.Chmod(file, 0o644); err != nil {
			t.Fatal(err)
		}
		if os.Geteuid() == 0 {
			if group = 12345; os.Chown(file, 0, group) != nil {
				t.Skip("root can't give files away here")
			}
		}
	}
	if got := fmt.Sprint(kept); got != "[. . password.old password.old-2 password.old]" {
		t.Error(got)
	}
	fi, err := os.Stat(file)
	if err != nil {
		t.Fatal(err)
	}
	if st, ok := fi.Sys().(*syscall.Stat_t); !ok || int(st.Gid) != group || fi.Mode().Perm() != 0o640 {
		t.Errorf("%v, %+v", fi.Mode(), st)
	}
	for name, want := range map[string]string{"password": "b", "password.old": "a\n", "password.old-2": "b\n"} {
		if got, err := os.ReadFile(filepath.Join(filepath.Dir(file), name)); string(got) != want || err != nil {
			t.Errorf("%s has %q, %v", name, got, err)
		}
	}
}
