package launch

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/upgrade"
)

// installedKeys reads upgrade.KeysFile. It refuses a file that somebody other than root could have written.
func installedKeys() (upgrade.Keys, error) {
	path, err := filepath.EvalSymlinks(upgrade.KeysFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, upgrade.ErrNoKey
	}
	if err != nil {
		return nil, err
	}
	if err := errors.Join(checkOnlyRootWrites(path), checkOnlyRootWrites(filepath.Dir(upgrade.KeysFile))); err != nil {
		return nil, err
	}

	data, err := files.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("%w; run 'chmod 644 %s'", err, upgrade.KeysFile)
	}
	keys, err := upgrade.ParseKeys(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", upgrade.KeysFile, err)
	}
	return keys, nil
}

// checkOnlyRootWrites returns an error if another user can change a file, or any directory above it.
func checkOnlyRootWrites(path string) error {
	const writableByOthers = 0o022
	for ; ; path = filepath.Dir(path) {
		info, err := os.Stat(path)
		if err != nil {
			return err
		}

		// In a sticky directory, only its owner can replace a file.
		isSticky := info.IsDir() && info.Mode()&fs.ModeSticky != 0
		isProtected := info.Mode().Perm()&writableByOthers == 0 || isSticky
		if ownerOf(info) != 0 || !isProtected {
			return fmt.Errorf("only root may be able to change %s: run 'chown root: %[2]s' and 'chmod go-w %[2]s'",
				upgrade.KeysFile, path)
		}
		if path == filepath.Dir(path) {
			return nil
		}
	}
}

func ownerOf(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }
