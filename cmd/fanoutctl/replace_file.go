package main

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/text/advice"
)

// replaceFile replaces a file atomically and durably with the content that write produces. If write fails, the
// file is not replaced. If name is a symbolic link, the target of the link is replaced.
func replaceFile(name string, write func(io.Writer) error) error {
	name, err := fileToReplace(name)
	if err != nil {
		return err
	}

	dir := filepath.Dir(name)
	temp, err := os.CreateTemp(dir, "."+filepath.Base(name)+".*")
	var pathErr *fs.PathError
	if errors.As(err, &pathErr) {
		// Report the name that the user gave, not that of the temporary file.
		return &fs.PathError{Op: "write", Path: name, Err: pathErr.Err}
	}
	if err != nil {
		return err
	}

	if err := writeAndClose(temp, write); err != nil {
		return errors.Join(err, os.Remove(temp.Name()))
	}
	if err := os.Rename(temp.Name(), name); err != nil {
		return errors.Join(err, os.Remove(temp.Name()))
	}
	return atomicfile.SyncDir(dir)
}

// writeAndClose fills f with the content that write produces, and syncs it. It closes f in any case.
func writeAndClose(f *os.File, write func(io.Writer) error) error {
	if err := write(f); err != nil {
		return errors.Join(err, f.Close())
	}
	return errors.Join(f.Sync(), f.Close())
}

// fileToReplace returns the path that a rename must replace in order to write to name. It follows symbolic
// links, and returns an error unless the path is a regular file or does not exist yet. A rename onto a link,
// pipe or device would replace that entry itself, and the data would not arrive where the user expects it.
func fileToReplace(name string) (string, error) {
	entry, err := os.Lstat(name)
	if errors.Is(err, fs.ErrNotExist) {
		return name, nil
	}
	if err != nil {
		return "", err
	}
	if entry.Mode().IsRegular() {
		return name, nil
	}

	// Unlike Lstat, Stat follows links. So it fails only for a link whose target can't be reached.
	target, err := os.Stat(name)
	if err != nil {
		return "", &advice.Error{
			What: "following a symbolic link: " + err.Error(),
			Err:  err,
			Hint: "Check that the disk of its target is mounted, or name the target itself.",
		}
	}
	if !target.Mode().IsRegular() {
		return "", &advice.Error{What: name + " is not a regular file", Hint: `Name a file. To write to a pipe, use "-" and redirect stdout.`}
	}
	return filepath.EvalSymlinks(name)
}
