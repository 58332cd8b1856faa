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
		return ""
	}
	if epoch != "" && epoch != foreign {
		return ""
	}

	// Collect the changes that the parent's catalog lacks. If the parent was restored from a backup of this
	// group's epoch, savedRevision is the revision of that backup. Otherwise it is 0, so all changes are collected.
	var lostRefs, movedRefs, lostPurges []string
	savedRevision := ancestorOf(offered.ancestors, snap.Position().GetEpoch()).GetRevision()
	for rec := range snap.Since(savedRevision) {
		if catalog.IsPurge(rec) {
			image := purgedImage(snap, rec)
			if image != "" && !slices.Contains(offered.purged, image) {
				lostPurges = append(lostPurges, image)
			}
			continue
		}

		ref := catalog.RefOf(rec).String()
		lostRefs = append(lostRefs, ref)
		if hasMoved(rec) {
			movedRefs = append(movedRefs, ref)
		}
	}

	// If the parent was restored, sites of a high enough feature level keep their newer tags.
	var losses []string
	keepsTags := snap.Level() >= feature.Recovery && len(offered.ancestors) > 0
	if len(lostRefs) > 0 && !keepsTags {
		count := phrase.Count(len(lostRefs), "record")
		losses = append(losses, fmt.Sprintf("%s (%s)", count, phrase.List(lostRefs, maxNamedLosses)))
	}
	if len(movedRefs) > 0 && !keepsTags {
		losses = append(losses,
			"the current image of "+phrase.List(movedRefs, maxNamedLosses)+", which may go back to an older one")
	}
	if len(lostPurges) > 0 {
		losses = append(losses, "the purge of "+phrase.List(lostPurges, maxNamedLosses))
	}

	if offered.access != nil {
		nextTable := keepNewerSettings(snap, offered.access, offered.ancestors)
		losses = append(losses, lostAccess(snap.Access(), nextTable)...)
	} else if snap.Access() != nil && len(offered.ancestors) == 0 {
		losses = append(losses, "perhaps roles and revocations, since those of headquarters have not arrived yet")
	}
	return strings.Join(losses, "; ")
}

// hasMoved reports whether an existing tag has had another image, which a backup may still have.
func hasMoved(rec *catalogv1.Record) bool {
	hadOthers := len(rec.GetHistory()) > 0 || len(catalog.Content(rec)) > 1
	return hadOthers && !catalog.Tombstone(rec)
}
