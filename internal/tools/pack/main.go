// Pack builds what users install: static programs for Linux, packages for Debian and Red Hat, a container image,
// a build for upgrades through the tree, fanoutctl for other systems, and lists of their parts and checksums.
// `make package` runs it. The same commit and the same Go give the same bytes, except for the signatures of OpenPGP.
package main

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/version"
)

// release is what is built.
type release struct {
	dir     string // to write to
	version string // as the programs report it
	archs   []string
	clients []client
	commit  string // "" if it is not known
	time    time.Time
	keys    keys
}

// checksumsFile lists all other files of a release.
const checksumsFile = "checksums.txt"

// client is a platform that gets only fanoutctl.
type client struct{ system, arch string }

func main() {
	if len(os.Args) < 4 {
		fmt.Fprintln(os.Stderr, "usage: go run ./internal/tools/pack VERSION DIRECTORY ARCHITECTURE... [SYSTEM/ARCHITECTURE...], "+
			"in the root of the repository")
		os.Exit(2)
	}
	if err := pack(os.Args[1], os.Args[2], os.Args[3:]); err != nil {
		fmt.Fprintln(os.Stderr, "Error:", err)
		os.Exit(1)
	}
}

// pack builds a release. A target is an architecture of Linux, or a client such as windows/amd64. An empty
// name stands for the version of the source tree.
func pack(name, dir string, targets []string) error {
	commit := checkedOut()
	r := release{dir: dir, version: cmp.Or(name, commit.Version()), commit: commit.Hash, time: commit.Time}
	for _, target := range targets {
		if system, arch, isClient := strings.Cut(target, "/"); isClient {
			r.clients = append(r.clients, client{system, arch})
		} else {
			r.archs = append(r.archs, target)
		}
	}
	if epoch := os.Getenv("SOURCE_DATE_EPOCH"); epoch != "" {
		seconds, err := strconv.ParseInt(epoch, 10, 64)
		if err != nil {
			return fmt.Errorf("SOURCE_DATE_EPOCH: %w", err)
		}
		r.time = time.Unix(seconds, 0).UTC()
	}
	sortable, err := packageVersion(r.version, r.time)
	if err != nil {
		return err
	}
	if r.keys, err = readKeys(os.Getenv); err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if old, err := os.ReadDir(dir); err != nil {
		return err
	} else if len(old) > 0 {
		return fmt.Errorf("%s is not empty: choose another directory", dir)
	}
	for _, step := range []func() error{
		r.build, r.completions, r.parts, func() error { return r.packages(sortable) }, r.image, r.upgradeBuild,
		r.checksums, r.signChecksums,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// checkedOut returns the commit of the working directory, as "go build" would record it.
func checkedOut() version.Commit {
	seconds, _ := strconv.ParseInt(git("log", "-1", "--no-show-signature", "--format=%ct"), 10, 64) // 0 without Git
	return version.Commit{Hash: git("rev-parse", "HEAD"), Time: time.Unix(seconds, 0).UTC(), Dirty: git("status", "--porcelain") != ""}
}

// git returns the output of a git command, or "" without a repository.
func git(args ...string) string {
	out, err := exec.Command("git", args...).Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(out))
}

// run runs a command with more environment variables, and returns its output.
func run(env []string, program string, args ...string) ([]byte, error) {
	cmd := exec.Command(program, args...)
	cmd.Env = append(os.Environ(), env...)
	var errs bytes.Buffer
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w\n%s%s", program, strings.Join(args, " "), err, out, errs.Bytes())
	}
	return out, nil
}

func goCommand() string { return cmp.Or(os.Getenv("GO"), "go") }

// build builds the programs for each architecture and client.
func (r release) build() error {
	for _, arch := range r.archs {
		if err := r.compile("linux", arch, r.programs(arch), "./cmd/..."); err != nil {
			return err
		}
	}
	for _, c := range r.clients {
		if err := r.compile(c.system, c.arch, filepath.Dir(r.clientProgram(c)), "./cmd/fanoutctl"); err != nil {
			return err
		}
	}
	return nil
}

func (r release) clientProgram(c client) string {
	file := filepath.Join(r.dir, c.system+"-"+c.arch, "fanoutctl")
	if c.system == "windows" {
		file += ".exe"
	}
	return file
}

func (r release) programs(arch string) string { return filepath.Join(r.dir, "linux-"+arch) }

// buildEnv returns the environment in which Go builds for a platform.
func buildEnv(system, arch string) []string {
	return []string{"CGO_ENABLED=0", "GOFLAGS=", "GOEXPERIMENT=", "GOAMD64=v1", "GOARM64=v8.0", "GOOS=" + system, "GOARCH=" + arch}
}

// compile builds programs that need no library of the system, and contain nothing of this machine.
func (r release) compile(system, arch, out, packages string) error {
	if err := os.MkdirAll(out, 0o755); err != nil {
		return err
	}
	_, err := run(buildEnv(system, arch),
		goCommand(), "build", "-trimpath", "-buildvcs=false", "-ldflags", "-s -w -X main.version="+r.version, "-o", out+string(filepath.Separator), packages)
	return err
}

// completions writes the completions of fanoutctl for each shell.
func (r release) completions() error {
	tmp, err := os.MkdirTemp("", "fanout-pack-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	if err := r.compile(runtime.GOOS, runtime.GOARCH, tmp, "./cmd/fanoutctl"); err != nil {
		return err
	}
	dir := filepath.Join(r.dir, "completions")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	for _, shell := range []string{"bash", "zsh", "fish"} {
		text, err := run(nil, filepath.Join(tmp, "fanoutctl"), "completion", shell)
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, "fanoutctl."+shell), text, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// packages writes the packages for Debian and Red Hat.
func (r release) packages(sortable string) error {
	manual, err := os.MkdirTemp("", "fanout-manual-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(manual)
	if err := r.copyManual(os.DirFS("."), manual); err != nil {
		return err
	}

	for _, arch := range r.archs {
		env := []string{
			"GOFLAGS=",
			"ARCH=" + arch,
			"DIST=" + r.dir,
			"MANUAL=" + manual + "/",
			"PACKAGE_VERSION=" + sortable,
			"SOURCE_DATE_EPOCH=" + strconv.FormatInt(r.time.Unix(), 10),
			"RPM_KEY=" + r.keys.signingFile,
			"NFPM_RPM_PASSPHRASE=" + r.keys.passphrase,
		}
		for _, format := range []string{"deb", "rpm"} {
			if _, err := run(env, goCommand(), "tool", "-modfile=tools/go.mod", "nfpm", "package",
				"--config", "deploy/packages/nfpm.yaml", "--packager", format, "--target", r.dir); err != nil {
				return err
			}
		}
	}
	return r.removeTildes()
}

// removeTildes renames the packages of a release candidate. GitHub would do that, and so break their checksums.
func (r release) removeTildes() error {
	entries, err := os.ReadDir(r.dir)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		name := strings.ReplaceAll(entry.Name(), "~", ".")
		if name == entry.Name() {
			continue
		}
		if err := os.Rename(filepath.Join(r.dir, entry.Name()), filepath.Join(r.dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// checksums writes the checksums of all files, for "sha256sum --check".
func (r release) checksums() error {
	var list strings.Builder
	err := filepath.WalkDir(r.dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		sum := sha256.New()
		if _, err := io.Copy(sum, f); err != nil {
			return err
		}
		name, err := filepath.Rel(r.dir, path)
		fmt.Fprintf(&list, "%x  %s\n", sum.Sum(nil), filepath.ToSlash(name))
		return err
	})
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(r.dir, checksumsFile), []byte(list.String()), 0o644)
}
