package overview

import (
	"cmp"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file finds the rows of the board in the catalog. DESIGN.md describes the model.

// maxVersions is the number of the last versions of a product or a repository by which a site is recognized.
const maxVersions = 10

// application is a row of the board.
type application struct {
	name string
	// repository is empty for a product. tag is set only for a channel.
	repository, tag string
	// versions has at least one entry. The newest comes first.
	versions []*version
}

func (a *application) isProduct() bool { return a.repository == "" }

// version is a set of images that belong together.
type version struct {
	name   string
	images []taggedImage
	// rollout is the rollout that brought a version of a product. It is nil for other applications.
	rollout *productRollout
}

// taggedImage is the image that a ref has in one version.
type taggedImage struct {
	ref    catalog.Ref
	digest string
}

// applications returns all applications, sorted by name.
func (o *Overview) applications(snap *catalog.Snapshot) []*application {
	all, isInProduct := o.products(snap)

	// Versions caches only one repository, so the tags of each repository are read together.
	names := &Versions{snap: snap}
	promoted := snap.Promoted()
	slices.SortStableFunc(promoted, func(a, b *catalogv1.Record) int { return strings.Compare(a.GetRepository(), b.GetRepository()) })

	byRepository := map[string]*application{}
	for _, rec := range promoted {
		ref := catalog.RefOf(rec)
		if !catalog.IsRelease(ref.Tag) || !isServedAnywhere(rec) {
			continue
		}

		// A tag of a product has a row of its own only while its newest image was promoted without the product.
		if isInProduct[taggedImage{ref, lastPromoted(rec)}] {
			continue
		}

		digests := digestsOf(rec)
		hasBetterVersion := slices.ContainsFunc(digests, func(digest string) bool { return names.Of(ref, digest) != "" })
		if isChannel(ref.Tag, hasBetterVersion) {
			nameOf := func(digest string) string {
				return cmp.Or(names.Of(ref, digest), names.SourceTag(ref, digest), digestName(digest))
			}
			channel := &application{name: ref.String(), repository: ref.Repository, tag: ref.Tag}
			channel.versions = versionsOf(ref, digests, nameOf)
			all = append(all, channel)
			continue
		}

		// The other promoted tags of a repository are the versions of one application.
		app := byRepository[ref.Repository]
		if app == nil {
			app = &application{name: ref.Repository, repository: ref.Repository}
			byRepository[ref.Repository] = app
			all = append(all, app)
		}
		if len(app.versions) < maxVersions {
			app.versions = append(app.versions, versionsOf(ref, digests, func(string) string { return ref.Tag })...)
		}
	}

	slices.SortStableFunc(all, func(a, b *application) int { return strings.Compare(a.name, b.name) })
	return all
}

// isServedAnywhere reports whether some group should have the tag of a record, which may be nil.
func isServedAnywhere(rec *catalogv1.Record) bool {
	return rec != nil && len(catalog.Content(rec)) > 0 && !catalog.Expired(rec)
}

// digestsOf returns the images that a tag has for any group or had earlier, each once. The last promoted one comes
// first, and then the newest.
func digestsOf(rec *catalogv1.Record) (digests []string) {
	add := func(digest string) {
		if digest != "" && !slices.Contains(digests, digest) {
			digests = append(digests, digest)
		}
	}

	add(lastPromoted(rec))
	for _, image := range slices.Backward(catalog.Content(rec)) {
		add(image.Descriptor.GetDigest())
	}
	for _, digest := range rec.GetHistory() {
		add(digest)
	}
	return digests
}

// lastPromotion returns the newest release of a record that a rollout has made, or nil if it has none.
func lastPromotion(rec *catalogv1.Record) *catalogv1.Release {
	for _, release := range slices.Backward(rec.GetReleases()) {
		if isPromotion(release) {
			return release
		}
	}
	return nil
}

// lastPromoted returns the newest image of a record that is not a staged push.
func lastPromoted(rec *catalogv1.Record) string {
	return cmp.Or(lastPromotion(rec).GetTarget().GetDigest(), catalog.TagDigest(rec))
}

// versionsOf returns a version for each image of a ref. Different images must not look alike, so an image whose name
// is taken also gets the start of its digest.
func versionsOf(ref catalog.Ref, digests []string, nameOf func(digest string) string) (versions []*version) {
	isTaken := map[string]bool{}
	for _, digest := range digests {
		name := nameOf(digest)
		if isTaken[name] {
			name += "@" + digestName(digest)
		}
		isTaken[name] = true
		versions = append(versions, &version{name: name, images: []taggedImage{{ref, digest}}})
	}
	return versions
}

// digestName returns the name of an image that has no version, which is the start of its digest.
func digestName(digest string) string {
	const length = 12
	_, hex, _ := strings.Cut(digest, ":")
	return hex[:min(len(hex), length)]
}

// digestFinder returns the image that a ref has. Refs for which isSubscribed is false don't count.
type digestFinder func(catalog.Ref) (digest string, isSubscribed bool)

// versionAt returns the newest version whose images are all in place at a group. If there is none, it returns the
// version with the most images in place, or nil, and isExact is false.
//
// Versions of products share images. So only those count that the group was given, and one that was rolled back counts
// only if no other version fits.
func (a *application) versionAt(group string, digestOf digestFinder) (_ *version, isExact bool) {
	var closest, rolledBack *version
	closestInPlace := 0
	for _, v := range a.versions {
		isGiven := v.rollout == nil || v.rollout.gives(group)
		if !isGiven && !v.rollout.rolledBack[group] {
			continue
		}

		inPlace, total := v.countInPlace(digestOf)
		isComplete := total > 0 && inPlace == total
		switch {
		case isGiven && isComplete:
			return v, true
		case isComplete:
			rolledBack = cmp.Or(rolledBack, v)
		case isGiven && inPlace > closestInPlace:
			closest = v
			closestInPlace = inPlace
		}
	}

	if rolledBack != nil {
		return rolledBack, true
	}
	return closest, false
}

// countInPlace returns how many images of a version are in place, and how many there should be.
func (v *version) countInPlace(digestOf digestFinder) (inPlace, total int) {
	for _, image := range v.images {
		digest, isSubscribed := digestOf(image.ref)
		if !isSubscribed {
			continue
		}
		total++
		if digest == image.digest {
			inPlace++
		}
	}
	return inPlace, total
}

// nameOf returns the name of the newest version that has an image.
func (a *application) nameOf(digest string) string {
	hasDigest := func(image taggedImage) bool { return image.digest == digest }
	for _, v := range a.versions {
		if slices.ContainsFunc(v.images, hasDigest) {
			return v.name
		}
	}
	return digestName(digest)
}
