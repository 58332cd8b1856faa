package agent

import (
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/config"
)

// smallDisk is a disk that the files in a site's dataDir can fill. Use its method mount as spec.edit. It is measured
// whenever the agent asks, and after each write to the embedded registry. While it is full, the databases can't be written.
type smallDisk struct {
	mu         sync.Mutex
	dir        string
	size       int64
	used, peak int64
	uploaded   atomic.Int64 // bytes that were sent to the registry
}

// growsAFile matches the operations that fail on a full disk.
var growsAFile = regexp.MustCompile(`write$|\.put$|^raft\.|^meta\.open$`)

func (d *smallDisk) mount(cfg *config.Config, e *env.Env) {
	d.dir = cfg.DataDir
	e.DiskSpace = func(string) (free, total int64, ok bool) {
		used, size := d.measure()
		return max(size-used, 0), size, true
	}
	e.DiskFault = func(op string) error {
		if d.wasFull() && growsAFile.MatchString(op) {
			if used, size := d.measure(); used >= size {
				return syscall.ENOSPC
			}
		}
		return nil
	}
	e.WrapRegistry = func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			next.ServeHTTP(w, r)
			if r.Method == http.MethodPut || r.Method == http.MethodPatch {
				d.uploaded.Add(r.ContentLength)
				d.measure()
			}
		})
	}
}

func (d *smallDisk) wasFull() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.used >= d.size
}

// measure adds up the files. The kernel gives them the real time, which is far ahead, so it also gives them the virtual one.
func (d *smallDisk) measure() (used, size int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	seen := map[uint64]bool{} // a file may be moved during the walk
	_ = filepath.Walk(d.dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return nil // it is gone
		}
		if info.ModTime().After(time.Now()) {
			_ = os.Chtimes(path, time.Time{}, time.Now())
		}
		if st := info.Sys().(*syscall.Stat_t); !info.IsDir() && !seen[st.Ino] {
			seen[st.Ino] = true
			used += min(info.Size(), st.Blocks*512) // files of the spool have holes
		}
		return nil
	})
	d.used, d.peak = used, max(d.peak, used)
	return used, d.size
}

func (d *smallDisk) resize(size int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.size = size
}

// keptReserve checks that half of the reserve was free at all times. The spool and the databases may use the other half.
func (d *smallDisk) keptReserve(t testing.TB) {
	t.Helper()
	d.measure()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.peak > d.size-d.size/20 {
		t.Errorf("%d bytes were used of a disk of %d", d.peak, d.size)
	}
}
