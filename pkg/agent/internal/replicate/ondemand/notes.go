package ondemand

import (
	"cmp"
	"encoding/json"
	"sync"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// notePrefix begins the key of a note in the store. Older versions ignore such keys.
const notePrefix = "on-demand/"

// note is the last known record of a ref that was served on demand.
type note struct {
	// Epoch and Revision are the position of the catalog at which the record was current.
	Epoch    string `json:"epoch"`
	Revision uint64 `json:"revision"`
	Encoded  []byte `json:"record"`
	// Served is the image that clients last got under the ref.
	Served string `json:"served"`

	record *catalogv1.Record
}

type noteCache struct {
	mu    sync.Mutex
	byRef lru.Cache[catalog.Ref, note]
}

// loadNotes reads the notes from the store. One that is lost costs only a question to the parent.
func (s *Site) loadNotes() {
	s.notes.byRef = lru.NewUnlocked(maxRemembered, func(ref catalog.Ref, _ note) { s.storeNote(ref, nil) })
	stored, _ := s.Content.Local.Store.Values(notePrefix)
	for _, value := range stored {
		n := note{record: &catalogv1.Record{}}
		if json.Unmarshal(value, &n) == nil && proto.Unmarshal(n.Encoded, n.record) == nil {
			s.notes.byRef.Add(catalog.RefOf(n.record), n)
		}
	}
}

// storeNote writes a note, or deletes it if the value is nil.
func (s *Site) storeNote(ref catalog.Ref, value []byte) {
	if err := s.Content.Local.Store.PutValue(notePrefix+ref.String(), value); err != nil {
		s.Logger.Debug("the record of an image on demand is not stored", "ref", ref.String(), "error", err)
	}
}

// updateNote notes a record, unless a later one is noted. served is its image if a client gets that, or else "".
func (s *Site) updateNote(record *catalogv1.Record, served string) {
	s.notes.mu.Lock()
	defer s.notes.mu.Unlock()
	ref := catalog.RefOf(record)
	position := s.Node.Catalog().Position()
	old, _ := s.notes.byRef.Get(ref)
	served = cmp.Or(served, old.Served)
	isUnchanged := served == old.Served && proto.Equal(old.record, record)
	if isUnchanged || old.record.GetRevision() > record.GetRevision() {
		return
	}
	updated := note{Epoch: position.GetEpoch(), Revision: position.GetRevision(), Served: served, record: record}
	updated.Encoded, _ = proto.Marshal(record) // it was decoded before
	value, _ := json.Marshal(updated)
	s.notes.byRef.Add(ref, updated)
	s.storeNote(ref, value)
}

// noteAbsent notes that the parent has no record of a ref. Some clients pull no image unless they learn whether it is signed.
// So a missing signature is stored as a deleted record with revision 0, which any real record replaces.
func (s *Site) noteAbsent(ref catalog.Ref) {
	if s.noteOf(ref).record.GetRevision() > 0 {
		s.dropNote(ref)
	}
	if catalog.SignedDigest(ref.Tag) != "" {
		s.updateNote(&catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag, Deleted: true}, "")
	}
}

func (s *Site) dropNote(ref catalog.Ref) {
	s.notes.mu.Lock()
	defer s.notes.mu.Unlock()
	s.notes.byRef.Remove(ref)
}

// noteOf returns the note of a ref, which is zero if there is none.
func (s *Site) noteOf(ref catalog.Ref) note {
	s.notes.mu.Lock()
	defer s.notes.mu.Unlock()
	n, _ := s.notes.byRef.Peek(ref)
	return n
}

func (s *Site) allNotes() []note {
	s.notes.mu.Lock()
	defer s.notes.mu.Unlock()
	return s.notes.byRef.Values()
}

// Noted returns the records of the images that were served on demand. Their manifests should stay in the cache.
func (s *Site) Noted() (records []*catalogv1.Record) {
	for _, n := range s.allNotes() {
		records = append(records, n.record)
	}
	return records
}

// FollowCatalog gives each note the changes of its ref before the catalog sheds them. It drops the notes whose changes
// it may have missed. Call it after each change of the catalog.
func (s *Site) FollowCatalog() {
	all := s.allNotes()
	snap := s.Node.Catalog()
	for _, n := range all {
		ref := catalog.RefOf(n.record)
		record, listed := snap.Get(ref)
		mayHaveChanged := !listed && (snap.Partial() == nil || n.Revision < snap.ResyncedAt())
		switch {
		case n.Epoch != snap.Position().GetEpoch(), mayHaveChanged:
			s.dropNote(ref)
		case record.GetRevision() > n.record.GetRevision():
			s.updateNote(record, "")
		}
	}
}
