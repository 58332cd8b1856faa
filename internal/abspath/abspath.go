// Package abspath makes paths absolute, for files that are read later from another directory.
package abspath

import "path/filepath"

// Resolve replaces each path with its absolute form. An empty path stays empty.
func Resolve(paths ...*string) (err error) {
	for _, path := range paths {
		if *path == "" {
			continue
		}
		if *path, err = filepath.Abs(*path); err != nil {
			return err
		}
	}
	return nil
}
