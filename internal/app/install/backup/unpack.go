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

// Plan describes what a restore does with each file of a backup on this machine. It omits the files that
// already exist with the same content.
type Plan struct {
	// Missing are the files to write. The configuration comes last, because an agent may start as soon as it exists.
	Missing []File
	// Outside are missing files that the restore may not write, because they are outside the allowed directories.
	Outside []string
	// Conflicts are files in the directory of the configuration that exist with different content. A restore
	// would mix the keys of two sites there.
	Conflicts []string
	// Kept are files in other directories that exist with different content, such as a mounted password or the
	// CAs of the system. They are not changed.
	Kept []string
}

// Plan compares the files of the archive with the files on this machine. dirs are the absolute directories
// below which the restore may write.
func (a *Archive) Plan(dirs []string) (*Plan, error) {
	plan := &Plan{}
	for _, f := range slices.Concat(a.Files, []File{a.Config}) {
		current, err := files.ReadFileUpTo(f.Path, files.MaxBundle)
		if errors.Is(err, fs.ErrNotExist) {
			isAllowed := slices.ContainsFunc(dirs, func(dir string) bool { return isBelow(f.Path, dir) })
			if isAllowed {
				plan.Missing = append(plan.Missing, f)
			} else {
				plan.Outside = append(plan.Outside, f.Path)
			}
			continue
		}
		if err != nil {
			return nil, err
		}

		if bytes.Equal(current, f.Data) {
			continue // an earlier attempt has written it
		}
		if isBelow(f.Path, filepath.Dir(a.Config.Path)) {
			plan.Conflicts = append(plan.Conflicts, f.Path)
		} else {
			plan.Kept = append(plan.Kept, f.Path)
		}
	}
	return plan, nil
}

// isBelow reports whether path is inside dir, at any depth. A directory is not below itself.
func isBelow(path, dir string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && rel != "." && filepath.IsLocal(rel)
}

// Create writes the file with its mode and modification time. It never replaces an existing file. If the
// process runs as root, the file and the directories that Create makes get the file's former owner.
func (f File) Create() error {
	if err := f.owner.makeDir(filepath.Dir(f.Path)); err != nil {
		return err
	}
	if err := atomicfile.CreateAsOf(f.Path, f.Data, f.Mode, f.Modified); err != nil {
		return err
	}
	return f.owner.chown(f.Path)
}

// PlaceCatalog writes a saved catalog into the data directory of cfg, where the agent restores it by itself.
// It replaces a catalog that still waits there. It returns the path of the file, or "" if the same catalog was
// already there.
func (a *Archive) PlaceCatalog(cfg *config.Config, saved []byte) (string, error) {
	if err := a.agentOwner(cfg).makeDataDir(cfg.DataDir); err != nil {
		return "", err
	}

	path := filepath.Join(cfg.DataDir, recovery.CatalogFile)
	if current, err := os.ReadFile(path); err == nil && bytes.Equal(current, saved) {
		return "", nil
	}
	return path, atomicfile.Replace(path, saved, 0o600) // the file gets the owner of the directory
}

// agentOwner guesses the account under which the agent runs: the owner of its TLS key. The owner of the
// configuration is only the fallback, because that file may belong to root.
func (a *Archive) agentOwner(cfg *config.Config) owner {
	guess := a.Config.owner
	for _, f := range a.Files {
		if f.Path == cfg.TLS.Key {
			guess = f.owner
		}
	}
	return guess
}

// owner is the Unix account to which a file belonged when the backup was made.
type owner struct {
	user, group string
	uid, gid    int
}

// makeDir creates a directory and its missing parents, and gives them to o. Everybody may enter these
// directories, since each file is protected by its own mode and owner.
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

// makeDataDir is like makeDir, but only o and its group may enter dir itself. An existing directory keeps its
// mode and its owner.
func (o owner) makeDataDir(dir string) error {
	if err := o.makeDir(filepath.Dir(filepath.Clean(dir))); err != nil {
		return err
	}

	err := os.Mkdir(dir, 0o750)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return o.chown(dir)
}

// chown makes o the owner of a file. It does nothing unless the process runs as root. It prefers the names of
// the user and the group to their numeric IDs, which differ between machines.
func (o owner) chown(path string) error {
	if os.Geteuid() != 0 {
		return nil
	}

	if u, err := user.Lookup(o.user); err == nil {
		o.uid, _ = strconv.Atoi(u.Uid) // the ID is a number on every system that has the user root
	}
	if g, err := user.LookupGroup(o.group); err == nil {
		o.gid, _ = strconv.Atoi(g.Gid)
	}

	if err := os.Lchown(path, o.uid, o.gid); err != nil {
		return fmt.Errorf("giving a file to its former owner: %w", err)
	}
	return nil
}
