package catalog

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// replaceRecords replaces records whose signatures this group can't verify with the records that its parent
// has now, and returns the refs that changed. Such a record may have been modified on its way here, so even
// its revision may be wrong. An import can't repair that, since it only applies records with a higher
// revision.
func (m *Machine) replaceRecords(request *catalogv1.ReplaceRecords) ([]Ref, *Refusal) {
	switch {
	case m.level < feature.ReplaceRecords:
		return nil, refuse(ErrUnknown, "a member of this group is too old to replace records: upgrade its agent")
	case m.isHeadquarters || m.restoreID != "": // A group that restores a catalog is becoming headquarters.
		return nil, refuse(ErrFounded, "headquarters imports nothing")
	}

	for _, replacement := range request.GetRecords() {
		if replacement.GetRecord() == nil {
			return nil, refuse(ErrInvalid, "a replacement without a record")
		}
		if err := validateRecord(replacement.Record); err != nil {
			return nil, err
		}
	}

	var refs []Ref
	for _, replacement := range request.GetRecords() {
		ref := RefOf(replacement.Record)
		stored, ok := m.get(ref)
		if !ok || stored.Revision != replacement.Expect {
			continue // The record has changed since the leader checked it.
		}
		if proto.Equal(stored, replacement.Record) {
			continue
		}
		m.put(proto.CloneOf(replacement.Record))
		refs = append(refs, ref)
	}
	return refs, nil
}
