package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// releasesInUse contains the releases of a repository that some group runs, or needs for a rollback. In this file,
// a release is a promoted tag. subscribe.keep never removes a release that is in use. If a registry of
// headquarters deletes one, the deletion waits for an operator's approval before it reaches the sites.
type releasesInUse struct {
	tags map[string]bool
	// images contains the short digests (see shortDigest) of all images of the tags in use, and of the
	// platforms of these images.
	images map[string]bool
}

// isInUse reports whether a record is a release that is in use, or a signature of one.
func (m *Machine) isInUse(rec *catalogv1.Record) bool {
	signedImage := SignedDigest(rec.Tag)
	isSignature := signedImage != ""
	isPromoted := !promotedAt(rec).IsZero()
	if !isSignature && !isPromoted {
		return false
	}

	// A retention rule deletes thousands of tags at once. So read the repository only for the first of them,
	// and cache the result.
	cache := m.recentDeletions().inUse
	used, known := cache[rec.Repository]
	if !known {
		used = (&Snapshot{state: m.state}).releasesInUseOf(rec.Repository)
		cache[rec.Repository] = used
	}

	if isSignature {
		return used.images[shortDigest(signedImage)]
	}
	return used.tags[rec.Tag]
}

// releasesInUseOf returns the releases of a repository that are in use in any group.
func (s *Snapshot) releasesInUseOf(repo string) releasesInUse {
	promoted := onlyPromoted(slices.Collect(s.Repository(repo)))

	// A group has its own releases in use only if a record gives it an image of its own, through an entry in
	// Releases. The empty path stands for all other groups.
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
		// Take the group's view of the promoted tags. Of these, the "spared" releases are the ones that the
		// group runs, and those to which a rollback returns.
		tags := s.Newest(keepAll).For(group).tagsAmong(promoted, nil /* no filter */)
		for _, t := range tags.SparedReleases() {
			used.tags[t.Name] = true
		}
	}

	// All images of these tags are in use, since a rollback can bring back each of them.
	for _, rec := range promoted {
		if used.tags[rec.Tag] {
			used.addImagesOf(rec)
		}
	}
	return used
}

// addImagesOf adds the images of a record, and their platforms, to u.images.
func (u releasesInUse) addImagesOf(rec *catalogv1.Record) {
	for _, c := range Content(rec) {
		u.images[shortDigest(c.Descriptor.GetDigest())] = true
	}

	// An index lists the platforms of a multi-platform image. Its digests are short already.
	for _, index := range rec.GetLifecycle().GetIndexes() {
		if !u.images[index.GetDigest()] {
			continue
		}
		for _, platform := range index.GetChildren() {
			u.images[platform] = true
		}
	}
}

// isOutdatedBy reports whether a new record of the repository may change which releases are in use.
func (u releasesInUse) isOutdatedBy(rec *catalogv1.Record) bool {
	isPromoted := !Tombstone(rec) && !promotedAt(rec).IsZero()
	return isPromoted || u.tags[rec.Tag]
}
