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

// notePrefix is the prefix of the store's keys for notes. Older versions ignore these keys.
const notePrefix = "on-demand/"

// note is the last known record of a ref that was served on demand. Notes are stored as JSON.
//
// A group that subscribes to only some tags can have a partial catalog, which drops the records of the other
// tags. The site must query its parent for those. The note lets it serve the ref while the parent does not
// answer.
type note struct {
	// Epoch and Revision are the position of the catalog at which the record was current.
	Epoch    string `json:"epoch"`
	Revision uint64 `json:"revision"`
	// Encoded is the record in protobuf encoding.
	Encoded []byte `json:"record"`
	// Served is the digest of the image that clients last got under the ref.
	Served string `json:"served"`

	// record is the decoded form of Encoded.
	record *catalogv1.Record
}

// noteCache contains the most recently used notes. A note that is removed from it is also deleted from the
// store.
type noteCache struct {
	mu    sync.Mutex
	byRef lru.Cache[catalog.Ref, note]
}

// loadNotes creates the cache of notes, and fills it from the store. It ignores errors, because a lost note
// only costs a query to the parent.
func (s *Site) loadNotes() {
	onRemove := func(ref catalog.Ref, _ note) { s.storeNote(ref, nil) }
	s.notes.byRef = lru.NewUnlocked(maxRemembered, onRemove)

	stored, _ := s.Content.Local.Store.Values(notePrefix)
	for _, value := range stored {
		n := note{record: &catalogv1.Record{}}
		if err := json.Unmarshal(value, &n); err != nil {
			continue
		}
		if err := proto.Unmarshal(n.Encoded, n.record); err != nil {
			continue
		}
		s.notes.byRef.Add(catalog.RefOf(n.record), n)
	}
}

// storeNote writes an encoded note to the store, or deletes it if value is nil.
func (s *Site) storeNote(ref catalog.Ref, value []byte) {
	if err := s.Content.Local.Store.PutValue(notePrefix+ref.String(), value); err != nil {
		s.Logger.Debug("the record of an image on demand is not stored", "ref", ref.String(), "error", err)
	}
}

// updateNote stores a record in the note of its ref, unless the note has a newer record. served is the digest
// of the record's image if a client is getting that image now. If served is empty, the note keeps its old
// value.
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
	updated.Encoded, _ = proto.Marshal(record) // This can't fail, since the record was decoded before.
	value, _ := json.Marshal(updated)
	s.notes.byRef.Add(ref, updated)
	s.storeNote(ref, value)
}

// noteAbsent updates the notes after the parent has answered that it has no record of a ref.
//
// Some clients pull an image only after they have learned whether it is signed. So the absence of a signature
// is stored, too. Its note has a deleted record with revision 0, which any real record replaces.
func (s *Site) noteAbsent(ref catalog.Ref) {
	if s.noteOf(ref).record.GetRevision() > 0 {
		// The note has a real record, and updateNote would not replace that with revision 0. The record is
		// outdated, so drop it.
		s.dropNote(ref)
	}
	if isSignatureTag := catalog.SignedDigest(ref.Tag) != ""; isSignatureTag {
		s.updateNote(&catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag, Deleted: true}, "" /* served */)
	}
}

// dropNote removes the note of a ref from memory and from the store.
func (s *Site) dropNote(ref catalog.Ref) {
	s.notes.mu.Lock()
	defer s.notes.mu.Unlock()
	s.notes.byRef.Remove(ref)
}

// noteOf returns the note of a ref, or the zero value if there is none.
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

// Noted returns the records of all notes: those of the images that were served on demand, and the deleted
// records of noteAbsent. Their manifests should stay in the cache.
func (s *Site) Noted() (records []*catalogv1.Record) {
	for _, n := range s.allNotes() {
		records = append(records, n.record)
	}
	return records
}

// FollowCatalog updates the notes from the catalog. Call it after each change of the catalog.
//
// A partial catalog receives every changed record, and drops it only later. So a note can copy the changes of
// its ref in the meantime. FollowCatalog drops the notes that may have missed a change.
func (s *Site) FollowCatalog() {
	all := s.allNotes()
	snap := s.Node.Catalog()
	for _, n := range all {
		ref := catalog.RefOf(n.record)
		if n.mayHaveMissedChange(snap) {
			s.dropNote(ref)
			continue
		}
		if record, _ := snap.Get(ref); record.GetRevision() > n.record.GetRevision() {
			s.updateNote(record, "" /* served */)
		}
	}
}

// mayHaveMissedChange reports whether the note's record may have changed in a way that the catalog does not show.
func (n note) mayHaveMissedChange(snap *catalog.Snapshot) bool {
	if n.Epoch != snap.Position().GetEpoch() {
		return true // Revisions of different epochs can't be compared.
	}
	if _, listed := snap.Get(catalog.RefOf(n.record)); listed {
		return false // The catalog has the current record.
	}
	if snap.Partial() == nil {
		return true // A catalog that is not partial would list the ref if it still existed.
	}
	// In a resync, the group receives its catalog again, and does not see each change.
	return n.Revision < snap.ResyncedAt()
}
