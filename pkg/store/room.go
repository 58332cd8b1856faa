package store

import (
	"os"
	"path/filepath"
)

// The spool shares its disk. So beside its limit it obeys Config.Room, and gives space back when it is asked to.

// limitLocked returns how many bytes the spool may hold now.
func (sp *Spool) limitLocked() int64 {
	if sp.room == nil {
		return sp.limit
	}
	if sp.room() >= sp.limit {
		return sp.limit
	}
	written := sp.used - sp.footprintLocked().Unwritten
	room := min(sp.room(), sp.limit) // measured again: see Footprint.Unwritten
	return min(max(written+room, sp.minLimit), sp.limit)
}

// Footprint describes the bytes that Spool.Usage counts.
type Footprint struct {
	// Unwritten bytes are reserved, and may not be on the disk yet. Read them before you measure the disk. In the other
	// order, the bytes that arrive in between count as free space, and as reserved by nobody.
	Unwritten int64
	// Idle bytes belong to blobs that nobody reads or writes. Shrink can evict them.
	Idle int64
}

// Footprint returns how the spool uses its disk.
func (sp *Spool) Footprint() Footprint {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	return sp.footprintLocked()
}

func (sp *Spool) footprintLocked() Footprint {
	f := Footprint{Unwritten: sp.windowBytes}
	for _, e := range sp.entries {
		if !e.committed {
			f.Unwritten += e.size - e.status().Received
		}
		if e.openCount == 0 {
			f.Idle += e.size
		}
	}
	return f
}

// Shrink evicts idle blobs until it has freed the given bytes and the spool fits on its disk, or none is left. Complete
// blobs go before unfinished ones.
func (sp *Spool) Shrink(bytes int64) {
	sp.mu.Lock()
	var trash []droppedEntry
	if !sp.closed {
		victims, _ := sp.victimsLocked(max(bytes, sp.used-sp.limitLocked()))
		trash = sp.evictLocked(victims)
	}
	sp.mu.Unlock()
	sp.unlink(trash)
}

// ShrinkClosed deletes files of the spool in a store's directory until enough reports true. It is for a disk that is
// too full to open the store. Nobody may have the store open.
func ShrinkClosed(dir string, enough func() bool) {
	sp := &Spool{dir: filepath.Join(dir, "spool")}
	for _, dir := range []string{sp.trashDir(), sp.unverifiedDir(), sp.blobDir(), sp.ingestDir()} {
		files, _ := os.ReadDir(dir)
		for _, f := range files {
			if enough() {
				return
			}
			_ = os.Remove(filepath.Join(dir, f.Name())) // Open removes the other file of an ingest
		}
	}
}
