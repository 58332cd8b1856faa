package desired

import (
	"maps"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// maxLatest limits the length of Current.Latest.
const maxLatest = 30

// Current describes the current images of a repository, which a site must not lose to a retention rule of its
// registry. Only images that the site's group serves count.
type Current struct {
	// Newest is the digest of the newest image. It is empty if the group serves no image of the repository.
	Newest string
	// IsOnlyImage means that the group serves no other image than Newest.
	IsOnlyImage bool
	// Live is the set of the digests of the live releases.
	Live map[string]bool
	// Latest has one record for each of the newest images, newest first, and at most maxLatest. If an image
	// has several tags, the record is that of its newest tag.
	Latest []*catalogv1.Record
}

// Current returns the current images of a repository. The result is shared and must not be modified.
func (v *View) Current(snap *catalog.Snapshot, repo string) Current {
	return v.currentImages.get(snap, repo, v.findCurrent)
}

// findCurrent computes the result of Current, without the cache.
func (v *View) findCurrent(snap *catalog.Snapshot, repo string) Current {
	var newest *catalogv1.Record
	group := v.config.Group
	newestByImage := map[string]*catalogv1.Record{}
	// Find the newest record of each image that the group serves, and the newest of them all. Releases yields
	// the ordinary tags: no signatures, pins or deleted tags. ShownBy is "" if the group should not have the
	// tag.
	for record := range snap.Releases(repo) {
		digest := catalog.ShownBy(record, group)
		if digest == "" || catalog.Expired(record) || !v.KeepsIn(snap, catalog.RefOf(record)) {
			continue
		}

		// CompareAge is negative if its first argument is the newer record.
		if other := newestByImage[digest]; other == nil || catalog.CompareAge(record, other) < 0 {
			newestByImage[digest] = record
		}
		if newest == nil || catalog.CompareAge(record, newest) < 0 {
			newest = record
		}
	}

	live := map[string]bool{}
	for _, t := range v.Tags(snap, repo).Live() {
		live[t.Image] = true
	}

	latest := slices.SortedFunc(maps.Values(newestByImage), catalog.CompareAge)
	latest = slices.Clone(latest[:min(len(latest), maxLatest)])
	return Current{
		Latest:      latest,
		Newest:      catalog.ShownBy(newest, group),
		IsOnlyImage: len(newestByImage) == 1,
		Live:        live,
	}
}
