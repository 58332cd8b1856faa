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
	// maxOdd bounds oddBlobs.
	maxOdd = 10_000
)

// oddBlob is one that is suspect, or whose size in the registry is not the one that a manifest names.
type oddBlob struct {
	suspect bool
	kept    bool // an upload has not replaced the damaged file
	// The last whole read has returned so many bytes. A suspect blob is not read again before nextRead.
	bytes    int64
	nextRead time.Time
}

// oddBlobs keeps each attempt from reading and uploading such a blob again.
type oddBlobs struct {
	reading wait.Locks // by digest

	mu sync.Mutex
	by map[string]oddBlob // by digest
}

func (o *oddBlobs) get(digest string) (b oddBlob, found bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	b, found = o.by[digest]
	return b, found
}

// edit changes or adds a blob. It returns the one that has made room for it, if any.
func (o *oddBlobs) edit(digest string, change func(*oddBlob)) (evicted string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.by == nil {
		o.by = map[string]oddBlob{}
	}
	b, found := o.by[digest]
	if !found && len(o.by) >= maxOdd {
		for evicted = range o.by {
			break
		}
		delete(o.by, evicted)
	}
	change(&b)
	o.by[digest] = b
	return evicted
}

// LoadSuspects reads the suspect blobs from the store.
func (r *Registry) LoadSuspects() error {
	stored, err := r.Store.Values(suspectKeys)
	for digest := range stored {
		r.odd.edit(digest, func(b *oddBlob) { b.suspect = true })
	}
	return err
}

// IsSuspect reports whether the agent has seen damage in a blob, and no repair since.
func (r *Registry) IsSuspect(digest string) bool {
	b, _ := r.odd.get(digest)
	return b.suspect
}

// Suspects returns the digests of all suspect blobs.
func (r *Registry) Suspects() (digests []string) {
	r.odd.mu.Lock()
	defer r.odd.mu.Unlock()
	for digest, b := range r.odd.by {
		if b.suspect {
			digests = append(digests, digest)
		}
	}
	return digests
}

// Suspect notes that a read of a blob has returned wrong bytes.
func (r *Registry) Suspect(digest string) error {
	if r.IsSuspect(digest) {
		return nil
	}
	return r.setOdd(digest, oddBlob{suspect: true})
}

func (r *Registry) setOdd(digest string, next oddBlob) (err error) {
	wasSuspect := r.IsSuspect(digest)
	if evicted := r.odd.edit(digest, func(b *oddBlob) { *b = next }); evicted != "" {
		err = r.Store.PutValue(suspectKeys+evicted, nil)
	}
	switch {
	case next.suspect == wasSuspect:
		return err
	case next.suspect:
		return errors.Join(err, r.Store.WriteValue(suspectKeys+digest, true))
	}
	return errors.Join(err, r.Store.PutValue(suspectKeys+digest, nil))
}

// RetrySuspects allows one more read and upload of each suspect blob. Harbor answers for a file that a person has
// removed as for an empty one, so only an upload shows the difference.
func (r *Registry) RetrySuspects() {
	r.odd.mu.Lock()
	defer r.odd.mu.Unlock()
	for digest, b := range r.odd.by {
		if b.suspect {
			r.odd.by[digest] = oddBlob{suspect: true}
		}
	}
}
