package local

import (
	"errors"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
)

// A blob is suspect from the moment at which the agent sees damage in it, until a read of all its bytes matches its digest.
// Meanwhile no repository counts as having it. The store has the suspect blobs, since no request but that read shows wrong
// bytes. What the last read and the last upload have shown is only in memory, so a restart repeats both once.

const (
	suspectKeys = "damaged/"
	// maxAnomalies bounds blobAnomalies.
	maxAnomalies = 10_000
)

// blobAnomaly is one that is suspect, or whose size in the registry is not the one that a manifest names.
type blobAnomaly struct {
	isSuspect      bool
	survivedUpload bool // an upload has not replaced the damaged file
	// The last whole read has returned so many bytes. A suspect blob is not read again before nextRead.
	bytesRead int64
	nextRead  time.Time
}

// blobAnomalies keeps each attempt from reading and uploading such a blob again.
type blobAnomalies struct {
	readLocks wait.Locks // by digest

	mu       sync.Mutex
	byDigest map[string]blobAnomaly // byDigest digest
}

func (o *blobAnomalies) get(digest string) (b blobAnomaly, found bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	b, found = o.byDigest[digest]
	return b, found
}

// edit changes or adds a blob. It returns the one that has made room for it, if any.
func (o *blobAnomalies) edit(digest string, change func(*blobAnomaly)) (evicted string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.byDigest == nil {
		o.byDigest = map[string]blobAnomaly{}
	}
	b, found := o.byDigest[digest]
	if !found && len(o.byDigest) >= maxAnomalies {
		for evicted = range o.byDigest {
			break
		}
		delete(o.byDigest, evicted)
	}
	change(&b)
	o.byDigest[digest] = b
	return evicted
}

// LoadSuspects reads the suspect blobs from the store.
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

// MarkSuspect notes that a read of a blob has returned wrong bytes.
func (r *Registry) MarkSuspect(digest string) error {
	if r.IsSuspect(digest) {
		return nil
	}
	return r.setAnomaly(digest, blobAnomaly{isSuspect: true})
}

func (r *Registry) setAnomaly(digest string, next blobAnomaly) (err error) {
	wasSuspect := r.IsSuspect(digest)
	if evicted := r.anomalies.edit(digest, func(b *blobAnomaly) { *b = next }); evicted != "" {
		err = r.Store.PutValue(suspectKeys+evicted, nil)
	}
	switch {
	case next.isSuspect == wasSuspect:
		return err
	case next.isSuspect:
		return errors.Join(err, r.Store.WriteValue(suspectKeys+digest, true))
	}
	return errors.Join(err, r.Store.PutValue(suspectKeys+digest, nil))
}

// RetrySuspects allows one more read and upload of each suspect blob. Harbor answers for a file that a person has
// removed as for an empty one, so only an upload shows the difference.
func (r *Registry) RetrySuspects() {
	r.anomalies.mu.Lock()
	defer r.anomalies.mu.Unlock()
	for digest, b := range r.anomalies.byDigest {
		if b.isSuspect {
			r.anomalies.byDigest[digest] = blobAnomaly{isSuspect: true}
		}
	}
}
