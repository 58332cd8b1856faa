// This file has helpers that read and damage a site's files, and disks that fail or fill up.

package agent

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-boltdb/v2"
	bolt "go.etcd.io/bbolt"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// waitCollected waits for a collection that may take all that the registry has now. The kernel gives files the real
// time, which is far ahead, so they get the virtual one first.
func (s *site) waitCollected() {
	s.t.Helper()
	synctest.Wait()
	now := time.Now()
	must(s.t, filepath.WalkDir(s.storagePath(""), func(path string, _ fs.DirEntry, _ error) error {
		_ = os.Chtimes(path, now, now) // it may be gone
		return nil
	}))
	time.Sleep(time.Second) // longer than the grace period
	until(s.t, "a collection at "+s.name, func() bool {
		return sumMetric("fanout_registry_collection_last_timestamp_seconds", s) > float64(now.Unix()+2)
	})
}

// holdFiles returns the directories of the holds in the site's registry.
func (s *site) holdFiles() []string {
	pullable, _ := filepath.Glob(s.storagePath("repositories/*/*/_manifests/tags/" + registry.HoldPrefix + "*"))
	private, _ := filepath.Glob(s.storagePath("repositories/" + registry.HeldRepository + "/_manifests/tags/*"))
	return append(pullable, private...)
}

// storesImage reports whether the last layer of an image is on the disk of the site's registry.
func (s *site) storesImage(img registrytest.Image) bool {
	_, err := os.Stat(s.storagePath(blobFile(registry.DigestOf(img.Blobs[len(img.Blobs)-1]))))
	return err == nil
}

// storagePath returns the path of a file in the storage of the site's registry.
func (s *site) storagePath(path string) string {
	dir := "data/registry"
	if s.own {
		dir = "registry"
	}
	return filepath.Join(s.dir, dir, "data/docker/registry/v2", path)
}

func blobFile(digest string) string {
	return "blobs/sha256/" + digest[7:9] + "/" + digest[7:] + "/data"
}

// powerCut restarts the site's agent without its cache and its spool, and cuts files of its registry to a size meanwhile.
func (s *site) powerCut(size int64, files ...string) {
	s.t.Helper()
	s.kill()
	for _, file := range files {
		must(s.t, os.Truncate(s.storagePath(file), size))
	}
	must(s.t, os.RemoveAll(filepath.Join(s.dir, "data/store/spool")))
	must(s.t, os.WriteFile(filepath.Join(s.dir, "data/store/cache.open"), []byte("an earlier boot"), 0o600))
	s.start()
	eventually(s.t, s.name+" is ready", func() error { _, err := s.get("/readyz"); return err })
}

func (s *site) dataPath(name string) string { return filepath.Join(s.dir, "data", name) }

// putInDatabase changes a database of a stopped agent.
func (s *site) putInDatabase(name, bucket, key, value string) {
	s.t.Helper()
	db, err := bolt.Open(s.dataPath(name), 0o600, nil)
	must(s.t, err)
	must(s.t, db.Update(func(tx *bolt.Tx) error { return tx.Bucket([]byte(bucket)).Put([]byte(key), []byte(value)) }))
	must(s.t, db.Close())
}

// appendToLog adds an entry to the raft log of a stopped agent.
func (s *site) appendToLog(kind raft.LogType, data []byte) {
	s.t.Helper()
	log, err := raftboltdb.NewBoltStore(s.dataPath("raft/raft.db"))
	must(s.t, err)
	index, err := log.LastIndex()
	var last raft.Log
	must(s.t, errors.Join(err, log.GetLog(index, &last)))
	must(s.t, log.StoreLog(&raft.Log{Index: index + 1, Term: last.Term, Type: kind, Data: data}))
	must(s.t, log.Close())
}

// databaseFiles returns the content of all files in raft and store, by path.
func (s *site) databaseFiles() map[string][]byte {
	files := map[string][]byte{}
	for _, dir := range []string{"raft", "store"} {
		must(s.t, filepath.WalkDir(s.dataPath(dir), func(path string, e fs.DirEntry, err error) error {
			if err == nil && e.Type().IsRegular() {
				files[path], err = os.ReadFile(path)
			}
			return err
		}))
	}
	return files
}

func (s *site) writeNewerStore() { s.putInDatabase("store/meta.db", "state", "format", "2") }

func (s *site) writeNewerEntry() {
	data, err := proto.Marshal(&catalogv1.Command{Level: catalog.FeatureLevel + 1})
	must(s.t, err)
	s.appendToLog(raft.LogCommand, data)
}

func (s *site) writeSnapshot(level uint32, items ...*catalogv1.SnapshotItem) {
	snapshots, err := raft.NewFileSnapshotStore(s.dataPath("raft"), 2, io.Discard)
	must(s.t, err)
	sink, err := snapshots.Create(1, 1000, 9, raft.Configuration{}, 1, nil)
	must(s.t, err)
	header := &catalogv1.SnapshotHeader{Format: 2, Level: level, Position: &catalogv1.Position{}}
	first := &catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Header{Header: header}}
	for _, item := range append([]*catalogv1.SnapshotItem{first}, items...) {
		_, err = protodelim.MarshalTo(sink, item)
		must(s.t, err)
	}
	must(s.t, sink.Close())
}

func (s *site) writeNewerSnapshot() { s.writeSnapshot(catalog.FeatureLevel + 1) }

// harms are what a power cut does to a file.
var harms = map[string]func(content []byte) []byte{
	"empty": func([]byte) []byte { return nil },
	"short": func(b []byte) []byte { return b[:len(bytes.TrimRight(b, "\x00"))/2] },
	"zeros": func(b []byte) []byte { clear(b[min(8192, len(b)/2):]); return b },
}

func (s *site) damageFile(name, harm string) {
	s.t.Helper()
	path := filepath.Join(s.dir, "data", name)
	content, err := os.ReadFile(path)
	must(s.t, err)
	must(s.t, os.WriteFile(path, harms[harm](content), 0o600))
}

// disk decides the result of each operation of some sites' disks.
type disk struct {
	fault atomic.Pointer[func(site, op string) error]
}

func (d *disk) set(f func(site, op string) error) { d.fault.Store(&f) }

// specs returns supervised members of a group that use the disk.
func (d *disk) specs(group string, names ...string) (out []spec) {
	for _, name := range names {
		out = append(out, spec{name: name, group: group, supervised: true, edit: func(_ *config.Config, e *env.Env) {
			e.DiskFault = func(op string) error {
				if f := d.fault.Load(); f != nil && *f != nil {
					return (*f)(name, op)
				}
				return nil
			}
		}})
	}
	return out
}

func (d *disk) startPair(t *testing.T) (hq, city *site) {
	sites := start(t, append(d.specs("hq", "hq-a"), d.specs("hq/c", "c")...)...)
	return sites["hq-a"], sites["c"]
}

// separateMounts is a spec.edit for a site that must copy each blob from its spool into its embedded registry.
func separateMounts(_ *config.Config, e *env.Env) { e.SeparateMounts = true }

// smallDisk is a disk that the files in a site's dataDir can fill. Use its method mount as spec.edit. It is measured
// whenever the agent asks, and after each write to the embedded registry. While it is full, the databases can't be written.
type smallDisk struct {
	mu         sync.Mutex
	dir        string
	size       int64
	used, peak int64
	uploaded   atomic.Int64 // bytes that were sent to the registry
	// hasTwoMounts keeps files from moving from the spool into the registry.
	hasTwoMounts bool
}

// growsAFile matches the operations that fail on a full disk.
var growsAFile = regexp.MustCompile(`write$|\.put$|^raft\.|^meta\.open$`)

func (d *smallDisk) mount(cfg *config.Config, e *env.Env) {
	d.dir = cfg.DataDir
	e.SeparateMounts = d.hasTwoMounts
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

// requireReserveKept checks that half of the reserve was free at all times. The spool and the databases may use
// the other half.
func (d *smallDisk) requireReserveKept(t testing.TB) {
	t.Helper()
	d.measure()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.peak > d.size-d.size/20 {
		t.Errorf("%d bytes were used of a disk of %d", d.peak, d.size)
	}
}

// Three releases fit on the small disk beside its reserve, and four don't.
const smallDiskSize, releaseSize = 20 * mib, 5 * mib

// startSmallCity starts headquarters, and a site "c" with a small disk that must keep its reserve.
func startSmallCity(t *testing.T, extra string, more ...spec) (hq, city *site, d *smallDisk) {
	d = &smallDisk{size: smallDiskSize}
	sites := start(t, append(more, spec{name: "hq-a", group: "hq"}, spec{name: "c", group: "hq/c", extra: extra, edit: d.mount})...)
	t.Cleanup(func() { d.requireReserveKept(t) })
	return sites["hq-a"], sites["c"], d
}

// replaceBlob replaces a blob in the files of a site's embedded registry. It does so atomically, because an agent drops a
// blob that it finds with the wrong size.
func (s *site) replaceBlob(digest string, content []byte) {
	s.t.Helper()
	found := false
	must(s.t, filepath.WalkDir(s.dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || !strings.HasSuffix(path, digest[len("sha256:"):]+"/data") {
			return nil
		}
		found = true
		return atomicfile.Replace(path, content, 0o600)
	}))
	if !found {
		s.t.Fatalf("%s has no file for %s", s.name, digest)
	}
}

// hasOnDisk reports whether some file of the site has a text.
func (s *site) hasOnDisk(text []byte) (found bool) {
	must(s.t, filepath.WalkDir(s.dir, func(path string, _ fs.DirEntry, _ error) error {
		content, _ := os.ReadFile(path) // a directory has none
		found = found || strings.Contains(string(content), string(text))
		return nil
	}))
	return found
}

// hasSpooled reports whether the site's spool has a blob, or a part of it.
func (s *site) hasSpooled(blob []byte) bool {
	files, err := filepath.Glob(filepath.Join(s.dir, "data/store/spool/*", strings.TrimPrefix(registry.DigestOf(blob), "sha256:")+"*"))
	must(s.t, err)
	return len(files) > 0
}
