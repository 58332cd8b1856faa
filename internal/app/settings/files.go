package settings

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/pkg/plan"
)

// maxFiles is the maximum number of YAML files below one directory. It stops the search if the user has named
// the wrong directory.
const maxFiles = 5000

// Files returns the YAML files in the directory path and below it, in the order of their names. It skips
// hidden files and directories. It follows symbolic links, and adds a warning for each link that it can't
// follow. If path is not a directory, or is "-" for standard input, Files returns path itself.
//
// allPaths are all paths that the command was given. A file behind a link is omitted if one of allPaths also
// includes that file, or if an earlier call has reached it through a link. So no file is read twice.
func (r *Reader) Files(path string, allPaths ...string) ([]string, error) {
	info, err := os.Stat(path)
	if path == "-" || err != nil || !info.IsDir() {
		return []string{path}, nil // the caller gets the error when it reads the file
	}

	root, err := realPath(path)
	if err != nil {
		return nil, err
	}

	walker := dirWalker{root: root, readElsewhere: slices.Concat(r.linkedDirs, realPaths(allPaths))}
	if err := walker.visitDir(path); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	r.Warnings = append(r.Warnings, walker.warnings...)
	r.linkedDirs = append(r.linkedDirs, walker.linkedDirs...)
	r.BrokenLinks = append(r.BrokenLinks, walker.brokenLinks...)
	hasYAMLFiles := len(walker.files) > 0 || walker.skippedDuplicate
	if !hasYAMLFiles {
		return nil, fmt.Errorf("%s has no files whose names end with .yaml or .yml", path)
	}
	return walker.files, nil
}

// dirWalker collects the YAML files below one directory. Symbolic links can lead to a file a second time, or
// into a loop. The walker detects both by comparing "real paths": absolute paths without symbolic links.
type dirWalker struct {
	root          string   // the real path of that directory
	readElsewhere []string // the real paths that the command also reads without these links
	linkDepth     int      // the number of links that lead to the current directory

	// These fields are the results.
	files            []string
	skippedDuplicate bool     // a file was omitted, because the command reads it under another path
	linkedDirs       []string // the real paths of the linked directories that were entered
	brokenLinks      []string
	warnings         []plan.Warning
}

// visitDir visits all entries of a directory that are not hidden.
func (w *dirWalker) visitDir(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}

	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		switch {
		case isHidden(e.Name()):
			continue
		case e.IsDir():
			err = w.visitDir(path)
		case e.Type()&fs.ModeSymlink != 0:
			err = w.visitLink(path)
		default:
			err = w.visitFile(path)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// visitFile adds a file to the results if it is a YAML file, and is not read under another path.
func (w *dirWalker) visitFile(path string) error {
	extension := strings.ToLower(filepath.Ext(path))
	if !slices.Contains([]string{".yaml", ".yml"}, extension) {
		return nil
	}
	isBehindLink := w.linkDepth > 0
	if isBehindLink && w.isReadElsewhere(path) {
		w.skippedDuplicate = true
		return nil
	}

	w.files = append(w.files, path)
	if len(w.files) > maxFiles {
		return fmt.Errorf("has more than %d YAML files; check that this is the right directory", maxFiles)
	}
	return nil
}

// isReadElsewhere reports whether one of the paths in w.readElsewhere includes the file at path.
func (w *dirWalker) isReadElsewhere(path string) bool {
	dir, err := realPath(filepath.Dir(path))
	if err != nil {
		return false
	}
	file := filepath.Join(dir, filepath.Base(path))
	return slices.ContainsFunc(w.readElsewhere, func(other string) bool { return isReachable(other, file) })
}

// visitLink follows a symbolic link to a file or a directory.
func (w *dirWalker) visitLink(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		w.warnings = append(w.warnings, plan.Warning{File: path, Text: "is not read, because it is a broken link"})
		w.brokenLinks = append(w.brokenLinks, path)
		return w.visitFile(path) // a broken link with the name of a YAML file is an error when it is read
	}
	if info.IsDir() {
		return w.visitLinkedDir(path)
	}
	return w.visitFile(path)
}

// visitLinkedDir enters the directory to which the link at path points, unless that would repeat files or never
// end.
func (w *dirWalker) visitLinkedDir(path string) error {
	target, err := realPath(path)
	if err != nil {
		return err
	}

	enteredDirs := append([]string{w.root}, w.linkedDirs...)
	for _, entered := range enteredDirs {
		if isReachable(entered, target) {
			return nil // the directory is read under another name
		}
		if isReachable(target, entered) { // the link leads into a loop
			w.warnings = append(w.warnings, plan.Warning{
				File: path,
				Text: "is not read, because it links to a directory above " + entered,
			})
			return nil
		}
	}

	w.linkedDirs = append(w.linkedDirs, target)
	w.linkDepth++
	defer func() { w.linkDepth-- }()
	return w.visitDir(path)
}

// isReachable reports whether a walk of the directory "from" visits the path "to" without following a link.
// That is the case if the paths are equal, or if "to" is below "from" and is not hidden. Both must be real
// paths.
func isReachable(from, to string) bool {
	if from == to {
		return true
	}
	rel, err := filepath.Rel(from, to)
	// The path to a directory outside of from starts with "..", which counts as hidden.
	return err == nil && !slices.ContainsFunc(strings.Split(filepath.ToSlash(rel), "/"), isHidden)
}

func isHidden(name string) bool { return strings.HasPrefix(name, ".") }

// realPaths returns the real paths of paths. It omits those that can't be resolved, since the command gets that
// error when it reads them.
func realPaths(paths []string) (resolved []string) {
	for _, path := range paths {
		if p, err := realPath(path); err == nil {
			resolved = append(resolved, p)
		}
	}
	return resolved
}

// realPath returns the absolute form of a path, with all symbolic links resolved.
func realPath(path string) (string, error) {
	abs, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(abs)
}
