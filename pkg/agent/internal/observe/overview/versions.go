package overview

import (
	"cmp"
	"regexp"
	"strings"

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

// sourceTag returns the tag from which a rollout has promoted an image to a ref, such as the name of a commit. It
// returns "" if that is not known, or is the ref's own tag.
func (v *Versions) sourceTag(ref catalog.Ref, digest string) string {
	for _, item := range v.promotedInto(ref.Repository) {
		isOtherTag := item.GetSourceTag() != ref.Tag && catalog.IsRelease(item.GetSourceTag())
		if isOtherTag && item.GetTarget().GetDigest() == digest {
			return item.GetSourceTag()
		}
	}
	return ""
}

// promotedInto returns the items that all rollouts have promoted into a repository.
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
		s.Version = v.Of(ref, cmp.Or(s.GetDigest(), s.GetLastDigest()))
	}
}
