package desired

import (
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Availability describes whether a group may serve an image on demand, which means that it fetches the image
// only when a client pulls it.
type Availability int

// These are the values of Availability. Only Available allows the group to serve the image.
const (
	Unavailable Availability = iota // the image is deleted, expired or purged
	Unreleased                      // the image is staged, or released only to other groups
	AfterFreeze                     // the record has changed since a freeze of the group began
	Available
)

// OnDemand returns whether a group may serve the image of a record on demand. freezes are the freezes that apply
// to the group.
func OnDemand(
	snap *catalog.Snapshot, record *catalogv1.Record, group string, freezes []*catalogv1.Freeze, now time.Time,
) Availability {
	projected := catalog.Project(record, group) // This is the record as the group should serve it.
	isDeletedForAll := catalog.Tombstone(record)
	hasExpired := catalog.Optional(projected)
	if isDeletedForAll || hasExpired {
		return Unavailable
	}
	if snap.Purged(record.GetRepository(), catalog.TagDigest(projected)) {
		return Unavailable
	}

	// The tag is absent only for this group, so the image exists but is not released to the group.
	if projected.GetDeleted() {
		return Unreleased
	}

	// A frozen group may serve only what it had when its freeze began. If the record from that time is missing or
	// lost, its revision is 0, so the record counts as changed.
	if freeze := catalog.FirstFreeze(freezes, record, now); freeze != nil {
		recordAtFreeze, _ := snap.AtFreeze(freeze, record)
		if recordAtFreeze.GetRevision() != record.GetRevision() {
			return AfterFreeze
		}
	}
	return Available
}
