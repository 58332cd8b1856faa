package store

import (
	"os"
	"path/filepath"
)

// The spool shares its disk with other data. So in addition to its fixed limit, it respects the "room", which
// is the number of bytes that Config.Room still allows it to write, and gives space back on request.

// limitLocked returns how many bytes the spool may hold now: the bytes that it has written plus the room on
// the disk, but at least minLimit and at most limit. The caller holds sp.mu.
func (sp *Spool) limitLocked() int64 {
	if sp.room == nil {
		return sp.limit
	}
	// If the disk has room for a whole spool, skip footprintLocked, which visits every entry.
	if sp.room() >= sp.limit {
		return sp.limit
	}

	// Measure the room again, after Unwritten is read. In the other order, bytes that arrive in between would
	// count both as written and as room.
	written := sp.used - sp.footprintLocked().Unwritten
	room := min(sp.room(), sp.limit)

	allowed := max(written+room, sp.minLimit)
	return min(allowed, sp.limit)
}

// Footprint describes the bytes that Spool.Usage counts.
type Footprint struct {
	// Unwritten is the number of bytes that are reserved, but may not be on the disk yet. Read it before you
	// measure the disk's free space. In the other order, the bytes that arrive in between would count as free,
	// and also as no longer reserved.
	Unwritten int64
	// Idle is the number of bytes in blobs that nobody reads or writes. Shrink can evict them.
	Idle int64
}

// Footprint returns how the spool uses its disk.
func (sp *Spool) Footprint() Footprint {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	return sp.footprintLocked()
}

func (sp *Spool) footprintLocked() Footprint {
	// A window, the ring buffer for a blob that does not fit, counts as unwritten with its whole capacity.
	f := Footprint{Unwritten: sp.windowBytes}
	for _, e := range sp.entries {
		if e.exempt.Load() {
			continue
		}
		if !e.committed {
			f.Unwritten += e.size - e.status().Received
		}
		if e.openCount == 0 {
			f.Idle += e.size
		}
	}
	return f
}

// Shrink evicts idle blobs until it has freed the given number of bytes and the spool fits on its disk, or
// until no idle blob is left. It evicts committed blobs before unfinished blobs.
func (sp *Spool) Shrink(bytes int64) {
	sp.mu.Lock()
	var trash []droppedEntry
	if !sp.closed {
		excess := sp.used - sp.limitLocked()
		victims, _ := sp.victimsLocked(max(bytes, excess))
		trash = sp.evictLocked(victims)
	}
	sp.mu.Unlock()
	sp.deleteDropped(trash)
}

// ShrinkClosed deletes files of the spool in a store's directory until enough returns true. It is meant for a
// disk that is too full to open the store. The store must not be open.
func ShrinkClosed(dir string, enough func() bool) {
	// This Spool only supplies the names of the directories.
	paths := &Spool{dir: filepath.Join(dir, "spool")}
	leastValuableFirst := []string{paths.trashDir(), paths.unverifiedDir(), paths.blobDir(), paths.ingestDir()}
	for _, subdir := range leastValuableFirst {
		files, _ := os.ReadDir(subdir)
		for _, f := range files {
			if enough() {
				return
			}
			// An unfinished blob has two files. If only one of them is deleted, the next Open removes the other.
			_ = os.Remove(filepath.Join(subdir, f.Name()))
		}
	}
}
