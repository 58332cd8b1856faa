package tree

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// EpochLoss describes for an operator what this group loses if it accepts a foreign epoch, which is a catalog
// that does not continue its own. An empty epoch means the epoch that the parent has now. The newer tags and
// settings that the group keeps after a restore are not a loss.
//
// The result is empty if nothing is lost, if the parent does not offer the epoch, or if this member is not the
// leader.
func (n *Node) EpochLoss(epoch string) string {
	l := n.leadership.Load()
	snap := n.Catalog()
	if l == nil || l.attach == nil {
		return ""
	}

	l.attach.mu.Lock()
	foreign := l.attach.foreignEpoch
	offered := l.attach.offered
	l.attach.mu.Unlock()
	if foreign == "" || foreign == snap.Position().GetEpoch() {
		return "" // the parent offers no other epoch than the group's own
	}
	if epoch != "" && epoch != foreign {
		return "" // the parent does not offer the epoch in question
	}

	losses := describeLostRecords(snap, offered)
	losses = append(losses, describeLostAccess(snap, offered)...)
	return strings.Join(losses, "; ")
}

// isRestored reports whether the parent's catalog was restored from a backup. Only then does its epoch have
// ancestors, the earlier epochs that it continues.
func (o offeredCatalog) isRestored() bool { return len(o.ancestors) > 0 }

// recordLoss lists the changes of this group's catalog that the parent's catalog lacks.
type recordLoss struct {
	refs      []string // the refs whose records have changed
	movedRefs []string // those of refs that have had another image before
	purges    []string // the images that were purged (removed from all sites for good)
}

// findRecordLoss compares this group's catalog with the one that the parent offers.
func findRecordLoss(snap *catalog.Snapshot, offered offeredCatalog) (lost recordLoss) {
	// If the parent was restored from a backup of this group's epoch, savedRevision is the revision of that backup.
	// Otherwise it is 0, so all changes count.
	savedRevision := ancestorOf(offered.ancestors, snap.Position().GetEpoch()).GetRevision()
	for rec := range snap.Since(savedRevision) {
		if catalog.IsPurge(rec) {
			image := purgedImage(snap, rec)
			if image != "" && !slices.Contains(offered.purged, image) {
				lost.purges = append(lost.purges, image)
			}
			continue
		}

		ref := catalog.RefOf(rec).String()
		lost.refs = append(lost.refs, ref)
		if hasMoved(rec) {
			lost.movedRefs = append(lost.movedRefs, ref)
		}
	}
	return lost
}

// describeLostRecords returns one phrase for each kind of change that the group would lose.
func describeLostRecords(snap *catalog.Snapshot, offered offeredCatalog) (losses []string) {
	lost := findRecordLoss(snap, offered)

	// If the parent was restored, sites of a high enough feature level keep their newer tags.
	keepsTags := snap.Level() >= feature.Recovery && offered.isRestored()
	if len(lost.refs) > 0 && !keepsTags {
		count := phrase.Count(len(lost.refs), "record")
		losses = append(losses, fmt.Sprintf("%s (%s)", count, phrase.List(lost.refs, maxNamedLosses)))
	}
	if len(lost.movedRefs) > 0 && !keepsTags {
		losses = append(losses,
			"the current image of "+phrase.List(lost.movedRefs, maxNamedLosses)+", which may go back to an older one")
	}
	if len(lost.purges) > 0 {
		losses = append(losses, "the purge of "+phrase.List(lost.purges, maxNamedLosses))
	}
	return losses
}

// describeLostAccess returns phrases for what the group would lose of its access table, which says who may do what.
func describeLostAccess(snap *catalog.Snapshot, offered offeredCatalog) []string {
	if offered.access != nil {
		nextTable := keepNewerSettings(snap, offered.access, offered.ancestors)
		return lostAccess(snap.Access(), nextTable)
	}

	// The parent's table has not arrived, so the loss is not known. But after a restore, the group keeps its newer
	// settings.
	if snap.Access() != nil && !offered.isRestored() {
		return []string{"perhaps roles and revocations, since those of headquarters have not arrived yet"}
	}
	return nil
}

// hasMoved reports whether an existing tag has had another image, which a backup may still have.
func hasMoved(rec *catalogv1.Record) bool {
	hadOthers := len(rec.GetHistory()) > 0 || len(catalog.Content(rec)) > 1
	return hadOthers && !catalog.Tombstone(rec)
}
