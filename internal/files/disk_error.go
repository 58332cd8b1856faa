package files

import (
	"errors"
	"syscall"
)

// IsDiskError reports whether an error means that a disk is full, read-only or failing.
func IsDiskError(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EROFS) ||
		errors.Is(err, syscall.EIO) || errors.Is(err, syscall.ESTALE)
}
