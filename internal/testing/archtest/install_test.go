package archtest_test

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestInstallable: "go install" builds both commands from the address of the repository. It refuses a module that
// replaces or excludes others, and has only what is committed. TestGoInstall_Long of package integration tries it.
func TestInstallable(t *testing.T) {
	root := filepath.Join("..", "..", "..")
	run := func(program string, args ...string) []byte {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), program, args...)
		cmd.Dir, cmd.Stderr = root, os.Stderr
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s %s: %v", program, strings.Join(args, " "), err)
		}
		return out
	}
	var mod struct {
		Module           struct{ Path string }
		Replace, Exclude []any
	}
	if err := json.Unmarshal(run("go", "mod", "edit", "-json"), &mod); err != nil {
		t.Fatal(err)
	}
	if mod.Module.Path != module || len(mod.Replace)+len(mod.Exclude) > 0 {
		t.Errorf("go.mod of %s replaces %v and excludes %v", mod.Module.Path, mod.Replace, mod.Exclude)
	}

	var ignored []string
	if _, err := os.Stat(filepath.Join(root, ".git")); err == nil {
		ignored = strings.Split(string(run("git", "ls-files", "-z", "--others", "--ignored", "--exclude-standard")), "\x00")
	}
	list := run("go", "list", "-e", "-deps", "-json=ImportPath,Dir,GoFiles,EmbedFiles,Error", "./cmd/fanoutd", "./cmd/fanoutctl")
	ours := 0
	for dec := json.NewDecoder(strings.NewReader(string(list))); ; {
		var p struct {
			ImportPath, Dir     string
			GoFiles, EmbedFiles []string
			Error               *struct{ Err string }
		}
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		if p.Error != nil {
			t.Errorf("%s can't be built without cgo: %s", p.ImportPath, p.Error.Err)
		}
		rel, ok := strings.CutPrefix(p.ImportPath, module+"/")
		if !ok {
			continue
		}
		ours++
		for _, file := range slices.Concat(p.GoFiles, p.EmbedFiles) {
			if slices.Contains(ignored, rel+"/"+file) {
				t.Errorf("the commands need %s/%s, which .gitignore keeps out of the repository", rel, file)
			}
		}
	}
	if ours < 20 {
		t.Errorf("the commands have only %d packages of this module", ours)
	}
}
