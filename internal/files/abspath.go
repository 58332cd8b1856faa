package files

import "path/filepath"

// Abs replaces each path with its absolute form. An empty path stays empty.
func Abs(paths ...*string) (err error) {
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
