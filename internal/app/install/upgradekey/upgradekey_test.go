package upgradekey

import (
	"bytes"
	"crypto/ed25519"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/upgrade"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func requireError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Fatalf("got %v, want %q", err, want)
	}
}

// keyText returns a public key in PEM. Equal numbers give equal keys.
func keyText(number byte) string {
	private := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{number}, ed25519.SeedSize))
	return string(upgrade.Keys{private.Public().(ed25519.PublicKey)}.PEM())
}

func writeFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "upgrade.pub")
	must(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// request returns the request to add the keys in a text to the file target.
func request(t *testing.T, text, target string) Request {
	t.Helper()
	r, err := Read(writeFile(t, text))
	must(t, err)
	r.target = target
	return r
}

func skipUnlessRoot(t *testing.T) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root can install keys")
	}
}

// requireInstalls installs the keys in a text, and checks the result.
func requireInstalls(t *testing.T, text, target, want string, wantsChange bool) {
	t.Helper()
	note, err := request(t, text, target).Install()
	must(t, err)
	content, err := os.ReadFile(target)
	must(t, err)
	info, err := os.Stat(target)
	must(t, err)

	if string(content) != want || info.Mode() != 0o644 || (note != "") != wantsChange {
		t.Fatalf("the note is %q, and the file has the mode %v and the content\n%s", note, info.Mode(), content)
	}
}

func TestInstall(t *testing.T) {
	skipUnlessRoot(t)
	target := filepath.Join(t.TempDir(), "installed.pub")
	first, second := keyText(1), keyText(2)

	requireInstalls(t, first, target, first, true)
	requireInstalls(t, first, target, first, false)
	requireInstalls(t, second+second, target, first+second, true)
	requireInstalls(t, first, target, first+second, false)
}

func TestInstall_KeepsTheOwnersFile(t *testing.T) {
	skipUnlessRoot(t)
	commented := "# Alice\n" + keyText(1)

	requireInstalls(t, keyText(2), writeFile(t, strings.TrimSpace(commented)), commented+keyText(2), true)
	requireInstalls(t, keyText(2), writeFile(t, "\n"), keyText(2), true)
	// The agent can't read a file with the mode 0600.
	requireInstalls(t, keyText(1), writeFile(t, commented), commented, true)
}

func TestCheck_RefusesInstalledFile(t *testing.T) {
	skipUnlessRoot(t)
	writable := writeFile(t, keyText(1))
	must(t, os.Chmod(writable, 0o664))
	foreign := writeFile(t, keyText(1))
	must(t, os.Chown(foreign, 1000, 1000))
	link := filepath.Join(t.TempDir(), "link")
	must(t, os.Symlink(writeFile(t, keyText(1)), link))

	for target, want := range map[string]string{
		writable:             "users other than root",
		foreign:              "users other than root",
		link:                 "not a regular file",
		writeFile(t, "text"): "repair or remove",
		writeFile(t, strings.Repeat(keyText(1), 16)): "17 keys",
	} {
		requireError(t, request(t, keyText(2), target).Check(), want)
	}
}

func TestCheck_NeedsRoot(t *testing.T) {
	r := request(t, keyText(1), filepath.Join(t.TempDir(), "installed.pub"))
	r.isRoot = false
	requireError(t, r.Check(), "run the command as root")
}

func TestRead_Refuses(t *testing.T) {
	for text, want := range map[string]string{
		"text": "no public key",
		strings.ReplaceAll(keyText(1), "PUBLIC", "PRIVATE"): "only public keys",
		keyText(1) + keyText(2)[:50]:                        "damaged",
	} {
		_, err := Read(writeFile(t, text))
		requireError(t, err, want)
	}
}
