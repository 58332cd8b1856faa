//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package atomicfile

import (
	"os"
	"syscall"
)

// keepOwner gives a new file to the owner and group of the one that it replaces, or else to those of its directory unless
// that is root's, as far as root may do that here.
func keepOwner(f *os.File, file, dir string) {
	for _, path := range []string{file, dir} {
		fi, err := os.Stat(path)
		if err != nil {
			continue
		}
		if st, ok := fi.Sys().(*syscall.Stat_t); ok && (path == file || st.Uid != 0) {
			_ = f.Chown(int(st.Uid), int(st.Gid))
		}
		return
	}
}
