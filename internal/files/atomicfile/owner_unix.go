//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package atomicfile

import (
	"os"
	"syscall"
)

// keepOwner gives the new file f the owner and the group of the file at replacedPath. If that file does not
// exist, f gets the owner and the group of dir, unless dir belongs to root. A failure is ignored, since even
// root may not change owners everywhere.
func keepOwner(f *os.File, replacedPath, dir string) {
	for _, path := range []string{replacedPath, dir} {
		fi, err := os.Stat(path)
		if err != nil {
			continue
		}

		st, ok := fi.Sys().(*syscall.Stat_t)
		if !ok {
			return
		}
		if path == replacedPath || st.Uid != 0 {
			_ = f.Chown(int(st.Uid), int(st.Gid))
		}
		return
	}
}
