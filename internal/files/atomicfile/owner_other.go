//go:build !(darwin || dragonfly || freebsd || linux || netbsd || openbsd)

package atomicfile

import "os"

// keepOwner does nothing on this system. See owner_unix.go.
func keepOwner(*os.File, string, string) {}
