package overview

import (
	"maps"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// A registry of headquarters has lost a tag if the tag was recently published, has disappeared from that
// registry, and still exists in another registry of headquarters. "Lost tags" in ../../retention/DESIGN.md has
// the model.

// maxLostAge is the age up to which a tag that disappears counts as lost. An older tag is assumed to have been
// deleted by a retention rule.
//
// A registry loses tags when it is restored from a backup. The agent usually notices that by a marker image that
// it keeps there. The limit must cover a restore that the marker does not reveal, which loses at most the last six
// hours. The rest allows for the outage before the restore.
const maxLostAge = 7 * 24 * time.Hour

// IsLost reports whether a deletion is about a lost tag. A deletion is the catalog's note that a tag has
// disappeared from one registry of headquarters.
func IsLost(snap *catalog.Snapshot, d *catalogv1.Deletion) bool {
	return len(sitesWithLostTag(snap, d)) > 0
}

// sitesWithLostTag returns the members that still have the tag of a deletion. It returns nil if the tag does
// not count as lost.
func sitesWithLostTag(snap *catalog.Snapshot, d *catalogv1.Deletion) (sites []string) {
	// A tag can be lost only if it stays deleted: the deletion is treated as the work of a retention rule
	// (Expires), and nobody has asked to restore the tag.
	staysDeleted := d.GetExpires() && !d.GetRestore()
	if !staysDeleted {
		return nil
	}

	ref := catalog.Ref{Repository: d.GetRepository(), Tag: d.GetTag()}
	record, _ := snap.Get(ref)
	age := d.GetNotedAt().AsTime().Sub(record.GetPublishedAt().AsTime())
	if age > maxLostAge {
		return nil
	}

	return snap.SitesKeeping(ref)
}

// lostTags counts the lost tags of each member of headquarters. The result is sorted by site, and leaves out
// the members that have lost no tag.
func lostTags(snap *catalog.Snapshot) (all []*adminv1.LostTags) {
	if len(snap.Members()) < 2 {
		return nil // no other registry can still have a tag
	}

	bySite := map[string]*adminv1.LostTags{}
	for d := range snap.AllDeletions() {
		stillAt := sitesWithLostTag(snap, d)
		if len(stillAt) == 0 {
			continue
		}

		lost := bySite[d.GetSite()]
		if lost == nil {
			lost = &adminv1.LostTags{Site: d.GetSite(), Since: d.GetNotedAt()}
			bySite[d.GetSite()] = lost
		}

		lost.Count++
		if d.GetNotedAt().AsTime().Before(lost.GetSince().AsTime()) {
			lost.Since = d.GetNotedAt()
		}
		for _, site := range stillAt {
			if !slices.Contains(lost.KeptAt, site) {
				lost.KeptAt = append(lost.KeptAt, site)
			}
		}
	}

	for _, site := range slices.Sorted(maps.Keys(bySite)) {
		all = append(all, bySite[site])
	}
	return all
}
