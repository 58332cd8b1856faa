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
// follow. If path is not a directory, Files returns path itself.
//
// allPaths are all paths that the command was given. A file behind a link is omitted if one of allPaths also
// includes that file, so that no file is read twice.
func (r *Reader) Files(path string, allPaths ...string) ([]string, error) {
	info, err := os.Stat(path)
	if path == "-" || err != nil || !info.IsDir() {
		return []string{path}, nil // the caller gets the error when it reads the file
	}

	root, err := realPath(path)
	if err != nil {
		return nil, err
	}

	walker := dirWalker{roots: []string{root}, readElsewhere: slices.Clone(r.linkedDirs)}
	for _, other := range allPaths {
		// If a path can't be resolved, the caller gets the error when it reads that path.
		if resolved, err := realPath(other); err == nil {
			walker.readElsewhere = append(walker.readElsewhere, resolved)
		}
	}
	if err := walker.visitDir(path); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	r.Warnings = append(r.Warnings, walker.warnings...)
	r.linkedDirs = append(r.linkedDirs, walker.roots[1:]...) // roots[0] is path itself
	r.BrokenLinks = append(r.BrokenLinks, walker.brokenLinks...)
	if walker.files == nil && !walker.skippedDuplicate {
		return nil, fmt.Errorf("%s has no files whose names end with .yaml or .yml", path)
	}
	return walker.files, nil
}

// dirWalker collects the YAML files below one directory. Symbolic links can lead to a file a second time, or
// into a loop. The walker detects both by comparing "real paths": absolute paths without symbolic links.
type dirWalker struct {
	roots         []string // the real paths of that directory, and then of the linked directories that were entered
	readElsewhere []string // the real paths that the command also reads without these links
	linkDepth     int      // the number of links that lead to the current directory

	// These fields are the results.
	files            []string
	skippedDuplicate bool // a file was omitted, because the command reads it under another path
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
	if w.linkDepth > 0 && w.isReadElsewhere(path) {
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
	file := filepath.Join(dir, filepath.Base(path))
	includesFile := func(root string) bool { return isReachable(root, file) }
	return err == nil && slices.ContainsFunc(w.readElsewhere, includesFile)
}

// visitLink follows a symbolic link. It skips a link to a directory inside one of w.roots, which would repeat
// files, and a link to a directory above one of w.roots, which would never end.
func (w *dirWalker) visitLink(path string) error {
	info, err := os.Stat(path)
	if err != nil {
		w.warnings = append(w.warnings, plan.Warning{File: path, Text: "is not read, because it is a broken link"})
		w.brokenLinks = append(w.brokenLinks, path)
	}
	if err != nil || !info.IsDir() {
		return w.visitFile(path) // a broken link with the name of a YAML file is an error when it is read
	}

	target, err := realPath(path)
	if err != nil {
		return err
	}
	for _, root := range w.roots {
		if isReachable(root, target) {
			return nil // the directory is read under another name
		}
		if isReachable(target, root) {
			w.warnings = append(w.warnings, plan.Warning{
				File: path,
				Text: "is not read, because it links to a directory above " + root,
			})
			return nil
		}
	}

	w.roots = append(w.roots, target)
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

// realPath returns the absolute form of a path, with all symbolic links resolved.
func realPath(path string) (string, error) {
	abs, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(abs)
}
