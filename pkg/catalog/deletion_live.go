package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// releasesInUse contains the releases of a repository that some group runs, or needs for a rollback. The deletion of
// such a release always waits for an approval. These are the same promoted tags that subscribe.keep spares.
type releasesInUse struct {
	tags map[string]bool
	// images contains the short digests of all images of these tags, and of the platforms of these images.
	images map[string]bool
}

// isInUse reports whether a record is a release that is in use, or a signature of one.
func (m *Machine) isInUse(rec *catalogv1.Record) bool {
	signed := SignedDigest(rec.Tag)
	mayBeInUse := signed != "" || !promotedAt(rec).IsZero()
	if !mayBeInUse {
		return false
	}

	// A retention rule deletes thousands of tags at once, so the repository is read only for the first of
	// them.
	cache := m.recentDeletions().inUse
	used, known := cache[rec.Repository]
	if !known {
		used = (&Snapshot{state: m.state}).releasesInUseOf(rec.Repository)
		cache[rec.Repository] = used
	}

	if signed != "" {
		return used.images[shortDigest(signed)]
	}
	return used.tags[rec.Tag]
}

// releasesInUseOf returns the releases of a repository that are in use in any group.
func (s *Snapshot) releasesInUseOf(repo string) releasesInUse {
	promoted := onlyPromoted(slices.Collect(s.Repository(repo)))

	// Only the groups that a layer names can differ. The empty path stands for all others, which serve the base.
	groups := map[string]bool{"": true}
	for _, rec := range promoted {
		for _, l := range rec.Releases {
			for _, group := range l.Groups {
				groups[group] = true
			}
		}
	}

	used := releasesInUse{tags: map[string]bool{}, images: map[string]bool{}}
	for group := range groups {
		tags := s.Newest(0).For(group).tagsAmong(promoted, nil)
		for _, t := range tags.SparedReleases() {
			used.tags[t.Name] = true
		}
	}

	// All images of these tags are in use, since a rollback can bring back each of them.
	for _, rec := range promoted {
		if !used.tags[rec.Tag] {
			continue
		}
		for _, c := range Content(rec) {
			used.images[shortDigest(c.Descriptor.GetDigest())] = true
		}
		for _, index := range rec.GetLifecycle().GetIndexes() {
			if used.images[index.GetDigest()] {
				for _, platform := range index.GetChildren() {
					used.images[platform] = true
				}
			}
		}
	}
	return used
}

// isOutdatedBy reports whether a new record of the repository may change which releases are in use.
func (u releasesInUse) isOutdatedBy(rec *catalogv1.Record) bool {
	isPromoted := !Tombstone(rec) && !promotedAt(rec).IsZero()
	return isPromoted || u.tags[rec.Tag]
}
