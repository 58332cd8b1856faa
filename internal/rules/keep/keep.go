// Package keep decides whether an image may leave a site that has subscribe.keep.
//
// An image stays while it is pinned, live or running, or until enough newer ones can be pulled at the site. The live
// images are those of the channels, such as "live", and those of the last promoted version. The version before it
// stays, too: clusters run it until they have deployed the last one, and a rollback returns to it.
//
// The catalog uses Spared to decide which records a group needs, so a change of its result needs a feature level.
package keep

import (
	"maps"
	"slices"
	"time"
)

// sparedVersions is the number of rollouts whose versions stay: the last one, and the one before it.
const sparedVersions = 2

// Tag is a tag that the catalog gives to a group. It is neither a signature nor a pin.
type Tag struct {
	Name  string
	Image string
	// Promoted is when the last rollout of the tag started. It is zero if there was none.
	Promoted time.Time
	// Released is like Promoted, but only counts rollouts that have reached the group and were not rolled back.
	Released time.Time
	// Moved means that the tag has had another image.
	Moved bool
	// Pinned means that the image has a pin.
	Pinned bool
}

// Repository has the tags of one repository. It never changes, so it is safe for concurrent use.
type Repository struct {
	keep      int
	tags      []Tag // the newest first
	channels  []Tag // in the order of compareChannels
	versions  []Tag // the other released tags, the last released first
	pinned    map[string]bool
	isRunning func(image string) bool // may be nil
}

// New returns the repository of a group that keeps a number of images. The tags must be sorted, the newest first.
func New(keep int, tags []Tag) *Repository {
	r := &Repository{keep: keep, tags: tags, pinned: map[string]bool{}}
	for _, t := range tags {
		if t.Pinned {
			r.pinned[t.Image] = true
		}
		switch {
		case !t.Promoted.IsZero() && isChannel(t):
			r.channels = append(r.channels, t)
		case !t.Released.IsZero():
			r.versions = append(r.versions, t)
		}
	}
	slices.SortStableFunc(r.channels, compareChannels)
	slices.SortStableFunc(r.versions, func(a, b Tag) int { return b.Released.Compare(a.Released) })
	return r
}

// WithRunning returns the repository at a site whose clusters run some images. That changes only MayGo, so a site fetches
// nothing for them.
func (r *Repository) WithRunning(isRunning func(image string) bool) *Repository {
	clone := *r
	clone.isRunning = isRunning
	return &clone
}

// MayGo reports whether a site may remove the tags of an image. arrived reports whether clients can pull a tag at
// that site. Only such tags count: a promotion or a push that is still on its way replaces nothing.
func (r *Repository) MayGo(image string, hasArrived func(Tag) bool) bool {
	hasImage := func(t Tag) bool { return t.Image == image }
	isAtSite := func(t Tag) bool { return hasImage(t) || hasArrived(t) }
	isRunning := r.isRunning != nil && r.isRunning(image)
	if isRunning || r.pinned[image] || slices.ContainsFunc(r.releases(sparedVersions, isAtSite), hasImage) {
		return false
	}

	newerImages := map[string]bool{}
	for _, t := range r.tags {
		if hasImage(t) {
			return false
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

// Live returns the live tags of a site at which everything has arrived.
func (r *Repository) Live() []Tag { return r.releases(1, anyTag) }

// SparedReleases returns the live releases, and the version to which a rollback returns.
func (r *Repository) SparedReleases() []Tag { return r.releases(sparedVersions, anyTag) }

// Spared returns the images that stay however many newer ones arrive.
func (r *Repository) Spared() map[string]bool {
	images := maps.Clone(r.pinned)
	for _, t := range r.SparedReleases() {
		images[t.Image] = true
	}
	return images
}

// IsFull reports whether the repository has as many images as the group keeps, or more.
func (r *Repository) IsFull() bool {
	const olderThanAll = ""
	return r.MayGo(olderThanAll, anyTag)
}

// releases returns the channels of a site that has only some tags, and the versions of its last rollouts. A promotion to a
// channel replaces no version, since some clusters may follow "canary" while others run "v1.2.3".
func (r *Repository) releases(rollouts int, isAtSite func(Tag) bool) (tags []Tag) {
	for _, t := range r.channels {
		if len(tags) == maxChannels {
			break
		}
		if isAtSite(t) {
			tags = append(tags, t)
		}
	}

	var rolloutTime time.Time // all tags of one rollout have the same time
	for _, t := range r.versions {
		ofEarlierRollout := !t.Released.Equal(rolloutTime)
		if ofEarlierRollout && rollouts == 0 {
			break
		}
		if !isAtSite(t) {
			continue
		}
		if ofEarlierRollout {
			rolloutTime = t.Released
			rollouts--
		}
		tags = append(tags, t)
	}
	return tags
}

func anyTag(Tag) bool { return true }
