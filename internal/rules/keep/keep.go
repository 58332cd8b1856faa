// Package keep decides which images a site may remove under the setting subscribe.keep, which limits the
// number of images that the site keeps of each repository.
//
// A promoted tag is either a channel or a version. A channel, such as "live", moves from image to image. A
// version, such as "v1.2.3", names one build. The live images are the images of the channels, and of the last
// promoted version.
//
// An image stays while it is pinned, live or running, and otherwise until enough newer images can be pulled at
// the site. The version before the last one stays, too: clusters run it until they have deployed the last
// version, and a rollback returns to it.
//
// The catalog uses Repository.Spared to decide which records a group needs, so a change of its result needs a
// new feature level.
package keep

import (
	"maps"
	"slices"
	"time"
)

// sparedVersions is the number of rollouts whose versions stay: the last rollout, and the one before it.
const sparedVersions = 2

// Tag describes a tag that the catalog assigns to a group. The tags of signatures and pins are not included.
type Tag struct {
	Name  string
	Image string // the digest that the tag points to
	// Promoted is the start time of the tag's last rollout. It is zero if there was none.
	Promoted time.Time
	// Released is like Promoted, but counts a rollout only if it has reached the group and was not rolled
	// back.
	Released time.Time
	// Moved is true if the tag has pointed to another image before.
	Moved bool
	// Pinned is true if the image has a pin, which means that it is also published by its digest.
	Pinned bool
}

// Repository holds the tags of one repository at one group. It is immutable, so it is safe for concurrent use.
type Repository struct {
	keep int // the number of newest images that stay

	tags     []Tag // all tags, the newest first
	channels []Tag // the promoted channels, in the order of compareChannels
	versions []Tag // the other released tags, the last released first

	pinned    map[string]bool         // the digests of the pinned images
	isRunning func(image string) bool // set by WithRunning; may be nil
}

// New returns the Repository of a group that keeps the newest keep images. The tags must be sorted, the newest
// first.
func New(keep int, tags []Tag) *Repository {
	r := &Repository{keep: keep, tags: tags, pinned: map[string]bool{}}
	for _, t := range tags {
		if t.Pinned {
			r.pinned[t.Image] = true
		}
		switch {
		case !t.Promoted.IsZero() && IsChannel(t):
			r.channels = append(r.channels, t)
		case !t.Released.IsZero():
			r.versions = append(r.versions, t)
		}
	}

	slices.SortStableFunc(r.channels, compareChannels)
	slices.SortStableFunc(r.versions, func(a, b Tag) int { return b.Released.Compare(a.Released) })
	return r
}

// WithRunning returns a copy of r for a site with clusters. isRunning reports whether a cluster runs an image.
// This affects only MayGo: a site keeps a running image that it has, but does not fetch one that it lacks.
func (r *Repository) WithRunning(isRunning func(image string) bool) *Repository {
	clone := *r
	clone.isRunning = isRunning
	return &clone
}

// MayGo reports whether a site may remove the tags of an image. The image must stay in any of these cases:
//   - It is running or pinned.
//   - A channel or one of the spared versions points to it.
//   - Fewer than r.keep newer images have arrived.
//
// hasArrived reports whether clients can pull a tag at that site. Only such tags can replace the image, so a
// promotion or a push that is still on its way does not count.
func (r *Repository) MayGo(image string, hasArrived func(Tag) bool) bool {
	isRunning := r.isRunning != nil && r.isRunning(image)
	if isRunning || r.pinned[image] {
		return false
	}
	if r.isSparedRelease(image, hasArrived) {
		return false
	}
	return r.hasEnoughNewerImages(image, hasArrived)
}

// isSparedRelease reports whether a channel or one of the spared versions points to an image. The tags of other
// images compete for these places only once they have arrived.
func (r *Repository) isSparedRelease(image string, hasArrived func(Tag) bool) bool {
	competes := func(t Tag) bool { return t.Image == image || hasArrived(t) }
	for _, t := range r.releases(sparedVersions, competes) {
		if t.Image == image {
			return true
		}
	}
	return false
}

// hasEnoughNewerImages reports whether r.keep images have arrived that are newer than the given one. It is
// always false if r.keep is 0, so every image then stays.
func (r *Repository) hasEnoughNewerImages(image string, hasArrived func(Tag) bool) bool {
	newerImages := map[string]bool{}
	for _, t := range r.tags {
		if t.Image == image {
			return false // The remaining tags are older.
		}
		if newerImages[t.Image] || !hasArrived(t) {
			continue
		}
		newerImages[t.Image] = true
		if len(newerImages) == r.keep {
			return true
		}
	}
	return false
}

// Live returns the channels and the versions of the last rollout, assuming that all tags have arrived at the
// site.
func (r *Repository) Live() []Tag { return r.releases(1, anyTag) }

// SparedReleases returns the live tags, and the tags of the version to which a rollback returns.
func (r *Repository) SparedReleases() []Tag { return r.releases(sparedVersions, anyTag) }

// Spared returns the digests of the images that stay no matter how many newer images arrive.
func (r *Repository) Spared() map[string]bool {
	images := maps.Clone(r.pinned)
	for _, t := range r.SparedReleases() {
		images[t.Image] = true
	}
	return images
}

// IsFull reports whether the repository has as many images as the group keeps, or more.
func (r *Repository) IsFull() bool {
	// The repository is full if an image older than all others could be removed. The empty digest stands for
	// that image, since no tag points to it.
	const olderThanAll = ""
	return r.MayGo(olderThanAll, anyTag)
}

// releases returns up to maxChannels channels, followed by the versions of the last maxRollouts rollouts. Tags
// for which include returns false are skipped, and count toward neither limit.
//
// A promotion to a channel does not replace a version, since some clusters may follow "canary" while others
// run "v1.2.3".
func (r *Repository) releases(maxRollouts int, include func(Tag) bool) (tags []Tag) {
	for _, t := range r.channels {
		if len(tags) == maxChannels {
			break
		}
		if include(t) {
			tags = append(tags, t)
		}
	}

	versions := r.versions
	for rollouts := 0; rollouts < maxRollouts && len(versions) > 0; {
		var ofRollout []Tag
		ofRollout, versions = cutRollout(versions)

		numBefore := len(tags)
		for _, t := range ofRollout {
			if include(t) {
				tags = append(tags, t)
			}
		}
		if len(tags) > numBefore {
			rollouts++ // A rollout counts only if one of its tags is included.
		}
	}
	return tags
}

// cutRollout splits a sorted, non-empty list of versions into those of the last rollout, and the older ones. The
// versions of one rollout have the same time.
func cutRollout(versions []Tag) (last, older []Tag) {
	n := 1
	for n < len(versions) && versions[n].Released.Equal(versions[0].Released) {
		n++
	}
	return versions[:n], versions[n:]
}

// anyTag is a predicate that accepts every tag.
func anyTag(Tag) bool { return true }
