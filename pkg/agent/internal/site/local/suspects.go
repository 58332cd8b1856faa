package local

import (
	"errors"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
)

// This file tracks suspect blobs. A blob becomes suspect when the agent sees damage in it, and stays suspect
// until a read of all its bytes matches its digest. Until then, the agent treats it as missing from every
// repository.
//
// The set of suspect blobs is saved in the store, because only a full read can reveal wrong bytes. The results
// of the last read and the last upload are kept only in memory, so the agent repeats both once after a
// restart.

const (
	// suspectKeys is the prefix of the store's keys for suspect blobs. The digest follows it.
	suspectKeys = "damaged/"
	// maxAnomalies is the maximum number of entries in blobAnomalies.
	maxAnomalies = 10_000
)

// blobAnomaly describes a blob that is suspect, or whose size in the registry differs from the size in a
// manifest.
type blobAnomaly struct {
	isSuspect bool
	// survivedUpload is true if the blob was uploaded again, and the registry kept the damaged file.
	survivedUpload bool
	// bytesRead is the number of bytes that the last full read returned.
	bytesRead int64
	// nextRead is the earliest time at which a suspect blob is read again.
	nextRead time.Time
}

// blobAnomalies remembers the anomalies of blobs, so that not every delivery attempt reads and uploads these
// blobs again.
type blobAnomalies struct {
	// readLocks has a lock for each digest, which is held while the blob is verified.
	readLocks wait.Locks

	mu       sync.Mutex
	byDigest map[string]blobAnomaly
}

func (o *blobAnomalies) get(digest string) (b blobAnomaly, found bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	b, found = o.byDigest[digest]
	return b, found
}

// edit calls change for the entry of a digest, and adds the entry first if it is missing. If the map is full,
// edit evicts an arbitrary entry and returns its digest. Otherwise it returns "".
func (o *blobAnomalies) edit(digest string, change func(*blobAnomaly)) (evicted string) {
	o.mu.Lock()
	defer o.mu.Unlock()

	if o.byDigest == nil {
		o.byDigest = map[string]blobAnomaly{}
	}

	b, found := o.byDigest[digest]
	if !found && len(o.byDigest) >= maxAnomalies {
		// Take whichever key the map yields first.
		for evicted = range o.byDigest {
			break
		}
		delete(o.byDigest, evicted)
	}

	change(&b)
	o.byDigest[digest] = b
	return evicted
}

// LoadSuspects loads the set of suspect blobs from the store. It is called when the agent starts.
func (r *Registry) LoadSuspects() error {
	stored, err := r.Store.Values(suspectKeys)
	for digest := range stored {
		r.anomalies.edit(digest, func(b *blobAnomaly) { b.isSuspect = true })
	}
	return err
}

// IsSuspect reports whether the agent has seen damage in a blob, and no repair since.
func (r *Registry) IsSuspect(digest string) bool {
	b, _ := r.anomalies.get(digest)
	return b.isSuspect
}

// Suspects returns the digests of all suspect blobs.
func (r *Registry) Suspects() (digests []string) {
	r.anomalies.mu.Lock()
	defer r.anomalies.mu.Unlock()
	for digest, b := range r.anomalies.byDigest {
		if b.isSuspect {
			digests = append(digests, digest)
		}
	}
	return digests
}

// MarkSuspect records that a read of a blob has returned wrong bytes.
func (r *Registry) MarkSuspect(digest string) error {
	if r.IsSuspect(digest) {
		return nil
	}
	return r.setAnomaly(digest, blobAnomaly{isSuspect: true})
}

// setAnomaly replaces the entry of a digest, and updates the set of suspect blobs in the store.
func (r *Registry) setAnomaly(digest string, next blobAnomaly) (err error) {
	wasSuspect := r.IsSuspect(digest)

	evicted := r.anomalies.edit(digest, func(b *blobAnomaly) { *b = next })
	if evicted != "" {
		err = r.Store.PutValue(suspectKeys+evicted, nil /* deletes the key */)
	}

	switch {
	case next.isSuspect == wasSuspect:
		return err
	case next.isSuspect:
		return errors.Join(err, r.Store.WriteValue(suspectKeys+digest, true /* any value: only the key matters */))
	}
	return errors.Join(err, r.Store.PutValue(suspectKeys+digest, nil /* deletes the key */))
}

// RetrySuspects allows one more read and upload of each suspect blob. A person may have removed the damaged
// file. Harbor gives the same answers for a removed file as for an empty file, so only an upload reveals the
// difference.
func (r *Registry) RetrySuspects() {
	r.anomalies.mu.Lock()
	defer r.anomalies.mu.Unlock()
	for digest, b := range r.anomalies.byDigest {
		if b.isSuspect {
			r.anomalies.byDigest[digest] = blobAnomaly{isSuspect: true}
		}
	}
}
