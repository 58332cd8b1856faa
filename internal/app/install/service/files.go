package service

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
)

// hiddenDirs are the directories that the unit hides from the agent, each with the systemd setting that makes
// it visible.
var hiddenDirs = []struct{ dir, setting string }{
	{"/home", "ProtectHome=read-only"},
	{"/root", "ProtectHome=read-only"},
	{"/run/user", "ProtectHome=read-only"},
	{"/tmp", "PrivateTmp=false"},
	{"/var/tmp", "PrivateTmp=false"},
}

// unhideSetting returns the systemd setting that makes a path visible to the agent, or "" if the unit does not
// hide the path.
func unhideSetting(path string) string {
	for _, h := range hiddenDirs {
		if path == h.dir || strings.HasPrefix(path, h.dir+"/") {
			return h.setting
		}
	}
	return ""
}

// File is a file that the agent needs, such as the password of its registry.
type File struct {
	// Path points to the path of the file. Adopt changes that path if it makes a copy.
	Path *string
	// Name is the file name for a copy.
	Name string
}

// LoginFiles returns the files that the agent needs to log in to its registry: the password and the CA.
func LoginFiles(password, caFile *string) []File {
	return []File{{password, "registry-password"}, {caFile, "registry-ca.crt"}}
}

// Adopt copies the files that the service can't read into dir, the directory of its configuration, and changes
// their paths to the copies. It never replaces a file in dir, since the agent may use that file. It returns a
// note for the user about each copy.
func (s *Systemd) Adopt(ctx context.Context, dir string, files []File) (notes []string, err error) {
	for _, f := range files {
		note, err := adoptFile(ctx, f.Path, dir, f.Name)
		if err != nil {
			return notes, err
		}
		if note != "" {
			notes = append(notes, note)
		}
	}
	return notes, nil
}

// adoptFile copies one file for Adopt, if that is needed, and returns the note for the user. It returns "" if
// it makes no copy.
func adoptFile(ctx context.Context, file *string, dir, name string) (string, error) {
	if *file == "" || filepath.Dir(*file) == dir {
		return "", nil
	}
	isVisible := unhideSetting(*file) == ""
	if isVisible && isReadableByAgent(ctx, *file) {
		return "", nil
	}

	text, err := files.ReadFileUpTo(*file, files.MaxBundle)
	if errors.Is(err, fs.ErrNotExist) { // the file is created later
		return "", nil
	}
	if err != nil {
		return "", err
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	copyPath, err := atomicfile.CreateBeside(filepath.Join(dir, name), text, 0o600)
	if err != nil {
		return "", err
	}

	note := fmt.Sprintf("The service can't read %s where it is, so it uses the copy %s.", *file, copyPath)
	*file = copyPath
	return note, nil
}

// isReadableByAgent reports whether the user of the service has the permission to read a file.
func isReadableByAgent(ctx context.Context, file string) bool {
	return runCommand(ctx, "runuser", "-u", serviceUser, "--", "test", "-r", file) == nil
}
