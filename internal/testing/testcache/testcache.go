// Package testcache corrects the list of files by which "go test" decides whether it can reuse a package's result.
//
// A test program logs each file that it opens while its tests run. The go command examines all of these files after the
// run, and again before the next one. TestMain calls the functions of this package after M.Run, which closes that log.
// They do nothing if caching is off, as with -count.
package testcache

import (
	"bufio"
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// logFile returns the path of the log, or "" if there is none. Each line has an operation, a space and a name.
func logFile() string {
	if f := flag.Lookup("test.testlogfile"); f != nil {
		return f.Value.String()
	}
	return ""
}

// ForgetTemporaryFiles removes the temporary files from the log. They have no effect on the cache, but agents open
// millions of them, and the go command would resolve the path of each.
func ForgetTemporaryFiles() error {
	if logFile() == "" {
		return nil
	}
	root, err := moduleRoot()
	if err != nil {
		return err
	}
	return forget(logFile(), filepath.Clean(os.TempDir()), root)
}

// forget removes the files below temp from a log. Those of the module stay, since it may be checked out there.
func forget(log, temp, root string) error {
	f, err := os.Open(log)
	if err != nil {
		return err
	}
	defer f.Close()
	var kept bytes.Buffer
	lines := bufio.NewScanner(f)
	lines.Buffer(nil, 16<<20) // tests of bad input open very long names
	for lines.Scan() {
		operation, name, _ := strings.Cut(lines.Text(), " ")
		isFile := operation == "open" || operation == "stat"
		if isFile && within(name, temp) && !within(name, root) {
			continue
		}
		fmt.Fprintln(&kept, lines.Text())
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("reading %s: %w", log, err)
	}
	return os.WriteFile(log, kept.Bytes(), 0o600)
}

func within(path, dir string) bool {
	rest, found := strings.CutPrefix(path, dir)
	return found && (rest == "" || rest[0] == filepath.Separator)
}

// DependOn makes the result depend on files, and on everything in directories. The paths are relative to the root of
// the module. Tests need this for what other programs read on their behalf, such as "go build".
func DependOn(paths ...string) error {
	if logFile() == "" {
		return nil
	}
	root, err := moduleRoot()
	if err != nil {
		return err
	}
	var added bytes.Buffer
	for _, path := range paths {
		err := filepath.WalkDir(filepath.Join(root, path), func(file string, _ fs.DirEntry, err error) error {
			fmt.Fprintln(&added, "stat", file)
			return err
		})
		if err != nil {
			return err
		}
	}
	f, err := os.OpenFile(logFile(), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = added.WriteTo(f)
	return errors.Join(err, f.Close())
}

// moduleRoot returns the nearest directory at or above the tested package that has a go.mod.
func moduleRoot() (string, error) {
	start, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for dir := start; ; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
		if dir == filepath.Dir(dir) {
			return "", fmt.Errorf("no directory above %s has a go.mod", start)
		}
	}
}
