// Package keep decides whether an image may leave a site that has subscribe.keep.
//
// An image stays while it is pinned, while it is live, or until enough newer ones can be pulled at the site. The live
// images are those of the channels, such as "live", and those of the last promoted version.
//
// The catalog uses Spared to decide which records a group needs, so a change of its result needs a feature level.
package keep

import (
	"maps"
	"slices"
	"time"
)

// Tag is a tag that the catalog gives to a group. It is neither a signature nor a pin.
type Tag struct {
	Name  string
	Image string
	// Promoted is when the last rollout of the tag started. It is zero if there was none.
	Promoted time.Time
	// Moved means that the tag has had another image.
	Moved bool
	// Pinned means that the image has a pin.
	Pinned bool
}

// Repository has the tags of one repository. It never changes, so it is safe for concurrent use.
type Repository struct {
	keep     int
	tags     []Tag // the newest first
	channels []Tag // in the order of compareChannels
	versions []Tag // the other promoted tags, the last promoted first
	pinned   map[string]bool
}

// New returns the repository of a group that keeps a number of images. The tags must be sorted, the newest first.
func New(keep int, tags []Tag) *Repository {
	r := &Repository{keep: keep, tags: tags, pinned: map[string]bool{}}
	for _, t := range tags {
		if t.Pinned {
			r.pinned[t.Image] = true
		}
		switch {
		case t.Promoted.IsZero():
		case isChannel(t):
			r.channels = append(r.channels, t)
		default:
			r.versions = append(r.versions, t)
		}
	}
	slices.SortStableFunc(r.channels, compareChannels)
	slices.SortStableFunc(r.versions, comparePromotions)
	return r
}

// MayGo reports whether a site may remove the tags of an image. arrived reports whether clients can pull a tag at
// that site. Only such tags count: a promotion or a push that is still on its way replaces nothing.
func (r *Repository) MayGo(image string, arrived func(Tag) bool) bool {
	hasImage := func(t Tag) bool { return t.Image == image }
	isHere := func(t Tag) bool { return hasImage(t) || arrived(t) }
	if r.pinned[image] || slices.ContainsFunc(r.liveAmong(isHere), hasImage) {
		return false
	}

	newer := map[string]bool{}
	for _, t := range r.tags {
		if hasImage(t) {
			return false
		}
		if newer[t.Image] || !arrived(t) {
			continue
		}
		newer[t.Image] = true
		if len(newer) == r.keep {
			return true
		}
	}
	return false
}

// Live returns the live tags of a site at which everything has arrived.
func (r *Repository) Live() []Tag {
	return r.liveAmong(func(Tag) bool { return true })
}

// Spared returns the live and the pinned images. They stay however many newer ones arrive.
func (r *Repository) Spared() map[string]bool {
	images := maps.Clone(r.pinned)
	for _, t := range r.Live() {
		images[t.Image] = true
	}
	return images
}

// IsFull reports whether the repository has as many images as the group keeps, or more.
func (r *Repository) IsFull() bool {
	const olderThanAll = ""
	return r.MayGo(olderThanAll, func(Tag) bool { return true })
}

// liveAmong returns the live tags of a site that has only some tags. A promotion to a channel does not replace the last
// version, since some clusters may follow "canary" while others run "v1.2.3".
func (r *Repository) liveAmong(isHere func(Tag) bool) []Tag {
	var channels, versions []Tag
	for _, t := range r.channels {
		if len(channels) == maxChannels {
			break
		}
		if isHere(t) {
			channels = append(channels, t)
		}
	}
	for _, t := range r.versions {
		ofEarlierRollout := len(versions) > 0 && t.Promoted.Before(versions[0].Promoted)
		if ofEarlierRollout {
			break
		}
		if isHere(t) {
			versions = append(versions, t)
		}
	}
	return append(channels, versions...)
}

// comparePromotions puts the tag first that was promoted last.
func comparePromotions(a, b Tag) int { return b.Promoted.Compare(a.Promoted) }
