package identity

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
)

// writeFile replaces path atomically.
func writeFile(path string, data []byte, mode os.FileMode) error {
	return atomicfile.Replace(path, data, mode)
}

// writeNew creates path atomically. If the file exists, the error wraps ErrExists.
func writeNew(path string, data []byte, mode os.FileMode) error {
	err := atomicfile.Create(path, data, mode)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s %w; it is not overwritten", path, ErrExists)
	}
	return err
}
