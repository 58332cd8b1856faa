package backup

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/config"
)

// Plan says what happens to each file of a backup on this machine. It leaves out those that are there already.
type Plan struct {
	// Missing are the files to write. The configuration comes last, because an agent may start as soon as it exists.
	Missing []File
	// Outside are missing, too, but are not below the directories that may be written.
	Outside []string
	// Conflicts have other content in the directory of the configuration. They would mix the keys of two sites.
	Conflicts []string
	// Kept have other content elsewhere, like a mounted password or the CAs of the system.
	Kept []string
}

// Plan compares the files with those of this machine. dirs are the absolute directories below which it may write.
func (a *Archive) Plan(dirs []string) (*Plan, error) {
	plan := &Plan{}
	for _, f := range slices.Concat(a.Files, []File{a.Config}) {
		current, err := files.ReadFileUpTo(f.Path, files.MaxBundle)
		isMissing := errors.Is(err, fs.ErrNotExist)
		isAllowed := slices.ContainsFunc(dirs, func(dir string) bool { return isBelow(f.Path, dir) })
		switch {
		case isMissing && isAllowed:
			plan.Missing = append(plan.Missing, f)
		case isMissing:
			plan.Outside = append(plan.Outside, f.Path)
		case err != nil:
			return nil, err
		case bytes.Equal(current, f.Data): // an earlier attempt has written it
		case isBelow(f.Path, filepath.Dir(a.Config.Path)):
			plan.Conflicts = append(plan.Conflicts, f.Path)
		default:
			plan.Kept = append(plan.Kept, f.Path)
		}
	}
	return plan, nil
}

func isBelow(path, dir string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && rel != "." && filepath.IsLocal(rel)
}

// Create writes the file with its mode and its time. It never replaces one. If root calls it, the file and the
// directories that it creates belong to the file's former owner.
func (f File) Create() error {
	if err := f.owner.makeDir(filepath.Dir(f.Path)); err != nil {
		return err
	}
	if err := atomicfile.CreateAsOf(f.Path, f.Data, f.Mode, f.Modified); err != nil {
		return err
	}
	return f.owner.chown(f.Path)
}

// PlaceCatalog puts a saved catalog where the agent of a configuration restores it by itself, in place of an earlier one. It
// returns the path, or "" if the same catalog was there already.
func (a *Archive) PlaceCatalog(cfg *config.Config, saved []byte) (string, error) {
	agentOwner := a.Config.owner
	for _, f := range a.Files {
		if f.Path == cfg.TLS.Key { // the configuration may belong to root
			agentOwner = f.owner
		}
	}
	if err := agentOwner.makeDir(filepath.Dir(filepath.Clean(cfg.DataDir))); err != nil {
		return "", err
	}
	err := os.Mkdir(cfg.DataDir, 0o750)
	if err == nil {
		err = agentOwner.chown(cfg.DataDir)
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return "", err
	}
	path := filepath.Join(cfg.DataDir, recovery.CatalogFile)
	if current, err := os.ReadFile(path); err == nil && bytes.Equal(current, saved) {
		return "", nil
	}
	return path, atomicfile.Replace(path, saved, 0o600) // it gets the owner of the directory
}

// owner is the account to which a file belonged.
type owner struct {
	user, group string
	uid, gid    int
}

// makeDir creates a directory and those above it. Everybody may enter them, since each file has its own mode and owner.
func (o owner) makeDir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := o.makeDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	return o.chown(dir)
}

// chown changes the owner of a file, if the process runs as root. It prefers the names of the user and the group to their
// numbers, which differ between machines.
func (o owner) chown(path string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	if u, err := user.Lookup(o.user); err == nil {
		o.uid, _ = strconv.Atoi(u.Uid) // a number on every system that has root
	}
	if g, err := user.LookupGroup(o.group); err == nil {
		o.gid, _ = strconv.Atoi(g.Gid)
	}
	if err := os.Lchown(path, o.uid, o.gid); err != nil {
		return fmt.Errorf("giving a file to its former owner: %w", err)
	}
	return nil
}
