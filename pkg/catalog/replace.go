package catalog

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// replaceRecords replaces records that this group can't verify. They may have been changed on their way here, so
// even their revisions may be wrong, and imports would leave them as they are.
func (m *Machine) replaceRecords(request *catalogv1.ReplaceRecords) ([]Ref, *Refusal) {
	switch {
	case m.level < feature.ReplaceRecords:
		return nil, refuse(ErrUnknown, "a member of this group is too old to replace records: upgrade its agent")
	case m.isHeadquarters || m.restoreID != "":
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
		if !ok || stored.Revision != replacement.Expect || proto.Equal(stored, replacement.Record) {
			continue
		}
		m.put(proto.CloneOf(replacement.Record))
		refs = append(refs, ref)
	}
	return refs, nil
}
