package overview

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/rules/keep"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// versionTag matches tags such as 7, v2.5 and 2.5.0-rc.1. Its first submatch contains the numbers.
var versionTag = regexp.MustCompile(`^v?(\d+(?:\.\d+)*)(?:[-_].*)?$`)

// fullVersion is the precision of a complete version such as 2.5.0. No better version is sought for such a
// tag.
const fullVersion = 3

// precision returns how many numbers the version in a tag has. It returns 0 if the tag is not a version.
func precision(tag string) int {
	found := versionTag.FindStringSubmatch(tag)
	if found == nil {
		return 0
	}
	return strings.Count(found[1], ".") + 1
}

// betterVersion returns the better of two tags of an image: the tag with more numbers, or else the shorter
// tag. So 2.5.0 is better than 2.5, and better than 2.5.0-rc.1.
func betterVersion(a, b string) string {
	precisionA := precision(a)
	precisionB := precision(b)
	switch {
	case precisionA > precisionB:
		return a
	case precisionB > precisionA:
		return b
	case len(a) <= len(b):
		return a
	}
	return b
}

// isChannel reports whether a promoted tag stands for one version after another, as "live" does. A numbered tag
// is a version itself, even if it was pushed twice, unless its image has a better version, as "2" has "2.5.0".
func isChannel(tag string, hasBetterVersion bool) bool {
	if precision(tag) > 0 {
		return hasBetterVersion
	}
	return keep.IsChannel(keep.Tag{Name: tag})
}

// Versions finds the version number of the image behind a tag such as "live". For example, if web:live and
// web:2.5.0 have the same digest, the version of web:live is 2.5.0.
//
// It reads one snapshot of the catalog, and caches the last repository that it was asked about. So it must be
// used for one response only.
type Versions struct {
	snap *catalog.Snapshot

	// repository is the repository that byDigest describes.
	repository string
	// byDigest maps the digest of an image to its best version tag.
	byDigest map[string]string

	// promoted maps a repository to the items that rollouts have promoted into it. It is nil until it is needed.
	promoted map[string][]*catalogv1.RolloutItem
}

// Versions returns a new Versions that reads the current catalog.
func (o *Overview) Versions() *Versions { return &Versions{snap: o.Node.Catalog()} }

// Of returns the version tag of the image with the given digest in a ref's repository. It returns "" if no tag
// is more precise than the ref's own tag.
func (v *Versions) Of(ref catalog.Ref, digest string) string {
	ownPrecision := precision(ref.Tag)
	if digest == "" || ownPrecision >= fullVersion {
		return ""
	}

	if v.repository != ref.Repository {
		v.loadRepository(ref.Repository)
	}
	if version := v.byDigest[digest]; precision(version) > ownPrecision {
		return version
	}
	return ""
}

// loadRepository fills byDigest with the version tags of a repository, and with the tags from which images
// were promoted into it.
func (v *Versions) loadRepository(repository string) {
	v.repository = repository
	v.byDigest = map[string]string{}
	add := func(digest, tag string) { v.byDigest[digest] = betterVersion(v.byDigest[digest], tag) }

	for ref := range v.snap.Refs(repository) {
		if precision(ref.Tag) == 0 {
			continue
		}
		rec, _ := v.snap.Get(ref)
		for _, image := range catalog.Content(rec) {
			add(image.Descriptor.GetDigest(), ref.Tag)
		}
	}

	for _, it := range v.promotedInto(repository) {
		add(it.GetTarget().GetDigest(), it.GetSourceTag())
	}
}

// SourceTag returns the tag from which an image was last promoted to a ref, such as the name of a commit. It returns ""
// if that is not known, or is the ref's own tag.
func (v *Versions) SourceTag(ref catalog.Ref, digest string) string {
	for _, item := range slices.Backward(v.promotedInto(ref.Repository)) {
		bringsImage := item.GetTag() == ref.Tag && item.GetTarget().GetDigest() == digest
		isOtherTag := item.GetSourceTag() != ref.Tag && catalog.IsRelease(item.GetSourceTag())
		if bringsImage && isOtherTag {
			return item.GetSourceTag()
		}
	}
	return ""
}

// promotedInto returns the items that all rollouts have promoted into a repository, the oldest first.
func (v *Versions) promotedInto(repository string) []*catalogv1.RolloutItem {
	if v.promoted == nil {
		v.promoted = map[string][]*catalogv1.RolloutItem{}
		for _, r := range v.snap.Rollouts() {
			for _, it := range r.GetItems() {
				v.promoted[it.GetRepository()] = append(v.promoted[it.GetRepository()], it)
			}
		}
	}
	return v.promoted[repository]
}

// AddTo sets, for each site, the version of the image that it serves for a ref, or that it served last.
func (v *Versions) AddTo(ref catalog.Ref, sites ...*adminv1.SiteRef) {
	for _, s := range sites {
		s.Version = cmp.Or(s.GetVersion(), v.Of(ref, cmp.Or(s.GetDigest(), s.GetLastDigest())))
	}
}
