//go:build unix

package mirror

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/BurntSushi/toml"
	"go.yaml.in/yaml/v3"
)

// writers put the files below a directory, and return what they say.
var writers = map[string]func(m *Mirror, dir string) (string, error){
	"dir": func(m *Mirror, dir string) (string, error) {
		if err := m.Write(dir); err != nil {
			return err.Error(), err
		}
		return strings.Join(m.Warnings, "\n"), nil
	},
	"script": func(m *Mirror, dir string) (string, error) { return runScript(m.Script(), dir) },
}

func runScript(script, dir string) (string, error) {
	sh := exec.Command("sh", "-s", dir)
	sh.Stdin = strings.NewReader(script)
	out, err := sh.CombinedOutput()
	return string(out), err
}

func filesFor(t *testing.T, site, runtime string, names ...string) *Mirror {
	t.Helper()
	m, err := New(tree(), Options{Site: site, Runtime: runtime, Names: names, Authority: authority, Logins: closedFor()})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// New directories are readable for all, whatever the umask is. Those that exist keep their mode.
func TestWrite_Modes(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o027))
	for how, write := range writers {
		for _, runtime := range Runtimes() {
			m, dir := filesFor(t, "sz-b", runtime, "docker.io=hub"), filepath.Join(t.TempDir(), "it's a node")
			if err := os.Mkdir(dir, 0o700); err != nil {
				t.Fatal(err)
			}
			if said, err := write(m, dir); err != nil {
				t.Fatalf("%s, %s: %v: %s", how, runtime, err, said)
			}
			modes := map[string]os.FileMode{"": 0o700, "etc": 0o755}
			for _, f := range m.Files {
				modes[f.Path], modes[filepath.Dir(f.Path)] = 0o644, 0o755
				if text, err := os.ReadFile(filepath.Join(dir, f.Path)); string(text) != f.Content {
					t.Errorf("%s, %s: %s has %q; error: %v", how, runtime, f.Path, text, err)
				}
			}
			for name, want := range modes {
				if info, err := os.Stat(filepath.Join(dir, name)); err != nil || info.Mode().Perm() != want {
					t.Errorf("%s, %s: /%s does not have the mode %o; error: %v", how, runtime, name, want, err)
				}
			}
		}
	}
}

func TestWrite_KeepsOtherFiles(t *testing.T) {
	for how, write := range writers {
		m, dir := filesFor(t, "sz-b", "k3s"), t.TempDir()
		for range 2 {
			if said, err := write(m, dir); err != nil {
				t.Fatalf("%s: %v: %s", how, err, said)
			}
		}
		file, other := filepath.Join(dir, "etc/rancher/k3s/registries.yaml"), filepath.Join(dir, m.Files[1].Path)
		for old, want := range map[string]string{"mine": "not overwritten", header + "earlier": "sz-off can't be asked"} {
			if err := errors.Join(os.WriteFile(file, []byte(old), 0o600), os.RemoveAll(other)); err != nil {
				t.Fatal(err)
			}
			said, err := write(m, dir)
			if text, _ := os.ReadFile(file); err == nil || !strings.Contains(said, want) || string(text) != old {
				t.Errorf("%s: the file has %q, and the answer is %q", how, text, said)
			}
			if _, err := os.Stat(other); err == nil {
				t.Errorf("%s: %s is written although another file is refused", how, other)
			}
		}
	}
}

func TestWrite_NamesADroppedRegistry(t *testing.T) {
	for how, write := range writers {
		for _, runtime := range []string{"rke2", "podman"} {
			dir := t.TempDir()
			for _, step := range []struct {
				names   []string
				dropped int
			}{{[]string{"docker.io=hub"}, 0}, {[]string{"docker.io=hub", "quay.io=quay"}, 0}, {[]string{"quay.io=quay"}, 1}} {
				said, err := write(filesFor(t, "gd-a", runtime, step.names...), dir)
				if err != nil || strings.Count(said, "no longer has") != step.dropped || strings.Count(said, "has docker.io") != step.dropped {
					t.Errorf("%s, %s, %v: %v: %s", how, runtime, step.names, err, said)
				}
			}
		}
	}
}

func TestScript_CutOff(t *testing.T) {
	script, dir := filesFor(t, "sz-b", "containerd").Script(), t.TempDir()
	said, err := runScript(script[:strings.LastIndex(script, "\nput ")], dir)
	if written, _ := os.ReadDir(dir); err == nil || len(written) > 0 {
		t.Errorf("a part of the script has written %v: %s", written, said)
	}
}

func writeFile(t *testing.T, file, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), 0o644)); err != nil {
		t.Fatal(err)
	}
}

func TestWrite_LosesNoEdit(t *testing.T) {
	const login, other = "    auth: {username: u, password: p}\n", "# mine\n"
	first := filesFor(t, "gd-a", "k3s").Files[0]
	for how, write := range writers {
		for _, tt := range []struct {
			old, names, says, keptBelow string
			refused                     bool
		}{
			{old: first.Content + login, says: "stays as it is"},
			{old: first.Content + other, names: "docker.io=hub", says: "has your own changes", refused: true},
			{old: header + first.body + login, says: "has a login", refused: true},
			{old: header + first.body + other, says: "has lost some lines", keptBelow: copiesDir},
		} {
			dir := t.TempDir()
			writeFile(t, filepath.Join(dir, first.Path), tt.old)
			said, err := write(filesFor(t, "gd-a", "k3s", strings.Fields(tt.names)...), dir)
			text, _ := os.ReadFile(filepath.Join(dir, tt.keptBelow, first.Path))
			if (err != nil) != tt.refused || !strings.Contains(said, tt.says) || string(text) != tt.old {
				t.Errorf("%s, %s: %v: %s\nThe file has:\n%s", how, tt.says, err, said, text)
			}
		}
	}
}

func TestWrite_NamesAFallbackEntry(t *testing.T) {
	const warning = `has the entry "hq.test" under configs`
	for added, warns := range map[string]bool{
		"configs:\n  \"hq.test\":\n    auth: {username: u, password: hidden}\n": true,
		"configs:\r\n# mine\r\n\r\n    hq.test: # old\r\n      tls: {}\r\n":     true,
		"configs: {other.test: {}, 'hq.test': {tls: {}}}\n":                     true,
		"configs:\n  hq.test:5000: {}\n  my.hq.test: {}\n  '*': {}\n":           false,
		"configs:\n  # hq.test:\n":                                              false,
		"configs: {}\nother:\n  hq.test: {}\n":                                  false,
	} {
		for how, write := range writers {
			for _, runtime := range []string{"k3s", "rke2"} {
				m, dir := filesFor(t, "gd-a", runtime, "hq.test"), t.TempDir()
				mirrors, _, _ := strings.Cut(m.Files[0].Content, "configs:")
				writeFile(t, filepath.Join(dir, RegistriesFile(runtime)), mirrors+added)
				said, err := write(m, dir)
				if err != nil || strings.Contains(said, warning) != warns || strings.Contains(said, "hidden") {
					t.Errorf("%s, %s, %q: %v: %s", how, runtime, added, err, said)
				}
			}
		}
	}
}

func TestScript_NamesAFallbackEntryBeforeTheMerge(t *testing.T) {
	for name, warns := range map[string]bool{"hq.test": true, "gd.example.com": false} { // the second is the site itself
		dir := t.TempDir()
		writeFile(t, filepath.Join(dir, RegistriesFile("k3s")), "configs:\n  "+name+": {}\n")
		said, err := runScript(filesFor(t, "gd-a", "k3s", name).Script(), dir)
		if err == nil || strings.Contains(said, "remove that entry") != warns {
			t.Errorf("%s: %v: %s", name, err, said)
		}
	}
}

func TestScript_Login(t *testing.T) {
	for _, runtime := range Runtimes() {
		m, err := New(tree(), Options{Site: "gd-a", Runtime: runtime, Authority: authority, PullAccount: "robot$nodes", Logins: closedFor("**")})
		if err != nil {
			t.Fatal(err)
		}
		dir := t.TempDir()
		if said, err := runScript(m.Script(), dir); err == nil || !strings.Contains(said, "lacks the secret of robot$nodes") {
			t.Errorf("%s without a secret: %s", runtime, said)
		}
		for _, secret := range []string{"Secret-1", `'"$x %s \n` + strings.Repeat("long", 15)} {
			writeFile(t, filepath.Join(dir, SecretFile), secret+"\r\n")
			if said, err := runScript(m.Script(), dir); err != nil {
				t.Fatalf("%s: %s", runtime, said)
			}
			requireLogin(t, m, dir, "robot$nodes:"+secret)
		}
		_, _ = runScript(filesFor(t, "gd-a", runtime).Script(), dir) // it refuses, or leaves that file alone
		requireLogin(t, m, dir, "robot$nodes:")
	}
}

// requireLogin checks that one valid file has a login, and that only its owner can read it.
func requireLogin(t *testing.T, m *Mirror, dir, login string) {
	t.Helper()
	parsers := map[string]func([]byte, any) error{".toml": toml.Unmarshal, ".yaml": yaml.Unmarshal, ".json": json.Unmarshal}
	private := []string{SecretFile}
	for _, f := range m.Files {
		text, _ := os.ReadFile(filepath.Join(dir, f.Path))
		if !strings.Contains(string(text), base64.StdEncoding.EncodeToString([]byte(login))) {
			continue
		}
		private = append(private, f.Path)
		if err := parsers[filepath.Ext(f.Path)](text, new(map[string]any)); err != nil {
			t.Errorf("%s: %v", f.Path, err)
		}
	}
	if len(private) != 2 {
		t.Errorf("%s has the login in %v", m.Runtime, private)
	}
	for _, file := range private {
		if info, err := os.Stat(filepath.Join(dir, file)); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: others can read %s; error: %v", m.Runtime, file, err)
		}
	}
}
