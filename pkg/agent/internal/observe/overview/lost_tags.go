package overview

import (
	"maps"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// "Lost tags" in ../../retention/DESIGN.md has the model.

// maxLostAge is the age up to which a tag that disappears counts as lost. Older tags are taken for the work of a retention
// rule. A restore that the marker misses loses at most the last six hours. The rest allows for the outage before it.
const maxLostAge = 7 * 24 * time.Hour

// IsLost reports whether a listed deletion is of a recent tag that another registry of headquarters still has.
func IsLost(snap *catalog.Snapshot, d *catalogv1.Deletion) bool {
	return len(sitesWithLostTag(snap, d)) > 0
}

// sitesWithLostTag returns the members that still have the tag of a deletion. It returns none unless the tag is lost.
func sitesWithLostTag(snap *catalog.Snapshot, d *catalogv1.Deletion) (sites []string) {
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

// lostTags counts the lost tags of each member of headquarters.
func lostTags(snap *catalog.Snapshot) (all []*adminv1.LostTags) {
	if len(snap.Members()) < 2 {
		return nil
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
