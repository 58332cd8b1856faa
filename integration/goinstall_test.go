package integration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestGoInstall_Long installs both commands as a user does who has only the address of the repository. A directory takes the
// place of the module proxy. It has the last commit, and the modules that this machine has already.
func TestGoInstall_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("builds both commands again")
	}
	if _, err := os.Stat(filepath.Join("..", ".git")); err != nil {
		t.Skip("needs the repository")
	}
	t.Parallel()
	const module = "github.com/fanout-io/fanout"
	var env []string
	run := func(program string, args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Dir, cmd.Env = "..", append(os.Environ(), env...)
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s %s: %v\n%s", program, strings.Join(args, " "), err, out)
		}
		return strings.TrimSpace(string(out))
	}
	const version = "v1.2.3"
	proxy := t.TempDir()
	versions := filepath.Join(proxy, filepath.FromSlash(module), "@v")
	if err := os.MkdirAll(versions, 0o755); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"list": version, version + ".info": fmt.Sprintf(`{"Version": %q, "Time": "2026-01-01T00:00:00Z"}`, version),
		version + ".mod": run("git", "show", "HEAD:go.mod"),
	} {
		if err := os.WriteFile(filepath.Join(versions, name), []byte(text+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	archive := []string{"archive", "--format=zip", "--prefix=" + module + "@" + version + "/", "-o", filepath.Join(versions, version+".zip"), "HEAD", "--", "."}
	for _, file := range strings.Fields(run("git", "ls-files", "*/go.mod")) {
		archive = append(archive, ":!"+filepath.Dir(file)) // a module of its own
	}
	run("git", archive...)

	bin, cache := t.TempDir(), run("go", "env", "GOMODCACHE")
	env = []string{
		"GOPROXY=file://" + proxy + ",file://" + filepath.Join(cache, "cache", "download"), "GOSUMDB=off", "GONOPROXY=none", "GOWORK=off", "GOBIN=" + bin,
		"GOMODCACHE=" + t.TempDir(), "GOFLAGS=-trimpath -modcacherw", // so that the module cache can be removed
		"CGO_ENABLED=0", // with -trimpath, as for the packages, so Go's cache has the libraries
	}
	for _, command := range []string{"fanoutd", "fanoutctl"} {
		run("go", "install", module+"/cmd/"+command+"@latest")
		if out := run("go", "version", "-m", filepath.Join(bin, command)); !strings.Contains(out, module+"\t"+version) {
			t.Errorf("%s", out)
		}
		run(filepath.Join(bin, command), "--help")
	}
}
