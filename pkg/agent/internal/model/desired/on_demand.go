package desired

import (
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Availability says whether a group may serve the image of a record that it does not keep.
type Availability int

// The availabilities.
const (
	Unavailable Availability = iota // it is deleted, expired or purged
	Unreleased                      // it is staged, or only for other groups
	AfterFreeze                     // the record has changed since a freeze began
	Available
)

// OnDemand returns the availability of a record at a group with some freezes.
func OnDemand(snap *catalog.Snapshot, record *catalogv1.Record, group string, freezes []*catalogv1.Freeze, now time.Time) Availability {
	projected := catalog.Project(record, group)
	switch {
	case catalog.Tombstone(record), catalog.Optional(projected), snap.Purged(record.GetRepository(), catalog.TagDigest(projected)):
		return Unavailable
	case projected.GetDeleted():
		return Unreleased
	}
	if freeze := catalog.FirstFreeze(freezes, record, now); freeze != nil {
		if recordAtFreeze, _ := snap.AtFreeze(freeze, record); recordAtFreeze.GetRevision() != record.GetRevision() {
			return AfterFreeze
		}
	}
	return Available
}
