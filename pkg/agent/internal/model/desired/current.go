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
	// Live is the set of the digests of the live releases: the images of channel tags such as "live", or the last
	// promoted version.
	Live map[string]bool
	// Latest has one record for each of the newest images, newest first, and at most maxLatest. If an image
	// has several tags, the record is that of its newest tag.
	Latest []*catalogv1.Record
}

// Current returns the current images of a repository. The result is cached, and must not be modified.
func (v *View) Current(snap *catalog.Snapshot, repo string) Current {
	return v.currentImages.get(snap, repo, v.findCurrent)
}

// findCurrent computes the result of Current, without the cache.
func (v *View) findCurrent(snap *catalog.Snapshot, repo string) Current {
	var newest *catalogv1.Record
	group := v.config.Group
	newestByImage := map[string]*catalogv1.Record{}

	// Releases yields the ordinary tags: no signatures, pins or deleted tags.
	for record := range snap.Releases(repo) {
		if digest := v.currentImageOf(snap, record); digest != "" {
			newestByImage[digest] = newerRecord(newestByImage[digest], record)
			newest = newerRecord(newest, record)
		}
	}

	live := map[string]bool{}
	for _, t := range v.Tags(snap, repo).Live() {
		live[t.Image] = true
	}

	// The result is cached. Clone the part that it needs, so that the rest can be freed.
	newestFirst := slices.SortedFunc(maps.Values(newestByImage), catalog.CompareAge)
	latest := slices.Clone(newestFirst[:min(len(newestFirst), maxLatest)])
	return Current{
		Latest:      latest,
		Newest:      catalog.ShownBy(newest, group),
		IsOnlyImage: len(newestByImage) == 1,
		Live:        live,
	}
}

// currentImageOf returns the digest that this group serves under the tag of a record. It returns "" if the group
// should not have the tag, does not keep it, or if the tag has expired.
func (v *View) currentImageOf(snap *catalog.Snapshot, record *catalogv1.Record) string {
	digest := catalog.ShownBy(record, v.config.Group)
	if digest == "" || catalog.Expired(record) || !v.KeepsIn(snap, catalog.RefOf(record)) {
		return ""
	}
	return digest
}

// newerRecord returns the newer of two records. newestSoFar may be nil, and wins a tie.
func newerRecord(newestSoFar, record *catalogv1.Record) *catalogv1.Record {
	if newestSoFar == nil || catalog.CompareAge(record, newestSoFar) < 0 {
		return record
	}
	return newestSoFar
}
