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

// hiddenDirs are the directories that the sandbox of the service's systemd unit hides from the agent, each with
// the setting that makes it visible.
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
func (s *Systemd) Adopt(ctx context.Context, dir string, needed []File) (notes []string, err error) {
	for _, f := range needed {
		if !needsCopy(ctx, *f.Path, dir) {
			continue
		}

		text, err := files.ReadFileUpTo(*f.Path, files.MaxBundle)
		if errors.Is(err, fs.ErrNotExist) {
			continue // the file is created later
		}
		if err != nil {
			return notes, err
		}
		copyPath, err := writeCopy(dir, f.Name, text)
		if err != nil {
			return notes, err
		}

		notes = append(notes, fmt.Sprintf("The service can't read %s where it is, so it uses the copy %s.", *f.Path, copyPath))
		*f.Path = copyPath
	}
	return notes, nil
}

// needsCopy reports whether the service can't read a file where it is. dir is the directory of its configuration.
func needsCopy(ctx context.Context, file, dir string) bool {
	if file == "" {
		return false // no such file is configured
	}
	if filepath.Dir(file) == dir {
		return false // the file already is where its copy would be
	}
	isHidden := unhideSetting(file) != ""
	return isHidden || !isReadableByAgent(ctx, file)
}

// writeCopy writes text to a file in dir, and returns its path. If name is taken by another file, the copy gets
// a similar name.
func writeCopy(dir, name string, text []byte) (string, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	return atomicfile.CreateBeside(filepath.Join(dir, name), text, 0o600)
}

// isReadableByAgent reports whether the user of the service has the permission to read a file.
func isReadableByAgent(ctx context.Context, file string) bool {
	return runCommand(ctx, "runuser", "-u", serviceUser, "--", "test", "-r", file) == nil
}
