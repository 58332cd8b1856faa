package overview

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/keep"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file finds the rows of the board in the catalog. DESIGN.md describes the model.

const (
	// maxVersions is the number of the last versions of a product or a repository by which a site is recognized.
	maxVersions = 10
	// maxProductRollouts is the number of rollouts of release files whose images are cached.
	maxProductRollouts = 5000
)

// application is a row of the board.
type application struct {
	name string
	// repository is empty for a product. tag is set only for a channel.
	repository, tag string
	// versions has at least one entry. The newest comes first.
	versions []*version
}

// version is a set of images that belong together.
type version struct {
	name   string
	images []taggedImage
}

// taggedImage is the image that a ref has in one version.
type taggedImage struct {
	ref    catalog.Ref
	digest string
}

// applications returns all applications, sorted by name.
func (o *Overview) applications(snap *catalog.Snapshot) []*application {
	all := o.products(snap)
	isInProduct := map[taggedImage]bool{}
	for _, product := range all {
		for _, v := range product.versions {
			for _, image := range v.images {
				isInProduct[image] = true
			}
		}
	}

	names := &Versions{snap: snap}
	byRepository := map[string]*application{}
	for _, rec := range snap.Promoted() {
		ref := catalog.RefOf(rec)
		if !catalog.IsRelease(ref.Tag) || !isServedAnywhere(rec) {
			continue
		}

		// A tag of a product has a row of its own only while its newest image was promoted without the product.
		digests := digestsOf(rec)
		if isInProduct[taggedImage{ref, lastPromoted(rec)}] {
			continue
		}

		if keep.IsChannel(keep.Tag{Name: ref.Tag, Moved: len(digests) > 1}) {
			all = append(all, channelOf(ref, digests, names))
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
			app.versions = append(app.versions, &version{name: ref.Tag, images: []taggedImage{{ref, digests[0]}}})
		}
	}

	slices.SortStableFunc(all, func(a, b *application) int { return strings.Compare(a.name, b.name) })
	return all
}

// isServedAnywhere reports whether some group should have the tag of a record, which may be nil.
func isServedAnywhere(rec *catalogv1.Record) bool {
	return rec != nil && len(catalog.Content(rec)) > 0 && !catalog.Expired(rec)
}

// digestsOf returns the images that a tag has for any group or had earlier, the newest first.
func digestsOf(rec *catalogv1.Record) (digests []string) {
	for _, image := range slices.Backward(catalog.Content(rec)) {
		digests = append(digests, image.Descriptor.GetDigest())
	}
	return append(digests, rec.GetHistory()...)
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

// channelOf returns the application for a tag that moves from image to image.
func channelOf(ref catalog.Ref, digests []string, names *Versions) *application {
	app := &application{name: ref.String(), repository: ref.Repository, tag: ref.Tag}
	for _, digest := range digests {
		name := cmp.Or(names.Of(ref, digest), names.sourceTag(ref, digest), digestName(digest))
		app.versions = append(app.versions, &version{name: name, images: []taggedImage{{ref, digest}}})
	}
	return app
}

// digestName returns the name of an image that has no version, which is the start of its digest.
func digestName(digest string) string {
	const length = 12
	_, hex, _ := strings.Cut(digest, ":")
	return hex[:min(len(hex), length)]
}

// products returns an application for each name in the applied release files. Only headquarters has these.
func (o *Overview) products(snap *catalog.Snapshot) []*application {
	byName := map[string]*application{}
	for _, released := range slices.Backward(snap.AllReleased()) {
		name := released.GetRelease().GetName()
		app := cmp.Or(byName[name], &application{name: name})
		if len(app.versions) == maxVersions {
			continue
		}

		images := o.imagesOfRollout(snap, released.GetRollout())
		isServed := func(image taggedImage) bool {
			rec, _ := snap.Get(image.ref)
			return isServedAnywhere(rec)
		}
		if slices.ContainsFunc(images, isServed) {
			app.versions = append(app.versions, &version{name: released.GetRelease().GetVersion(), images: images})
			byName[name] = app
		}
	}
	return slices.Collect(maps.Values(byName))
}

// imagesOfRollout returns the images of a rollout, or nil if the catalog no longer has it. They never change, and an
// archived rollout must be unpacked, so the result is cached.
func (o *Overview) imagesOfRollout(snap *catalog.Snapshot, id string) []taggedImage {
	if images, ok := o.rolloutImages.Get(id); ok {
		return images
	}

	r, err := snap.FindRollout(id)
	if err != nil || r == nil {
		return nil // "rollout status" reports an archive that can't be read.
	}

	var images []taggedImage
	for _, item := range slices.Concat(r.GetItems(), r.GetUnchanged()) {
		ref := catalog.Ref{Repository: item.GetRepository(), Tag: item.GetTag()}
		images = append(images, taggedImage{ref, item.GetTarget().GetDigest()})
	}
	o.rolloutImages.Add(id, images)
	return images
}

// closestVersion returns the newest version whose images are all in place. If there is none, it returns the version
// with the most images in place, or nil, and isExact is false.
//
// digestOf returns the image that a ref has. Refs for which isWanted is false don't count.
func (a *application) closestVersion(digestOf func(catalog.Ref) (digest string, isWanted bool)) (_ *version, isExact bool) {
	var closest *version
	closestInPlace := 0
	for _, v := range a.versions {
		inPlace, wanted := 0, 0
		for _, image := range v.images {
			digest, isWanted := digestOf(image.ref)
			if !isWanted {
				continue
			}
			wanted++
			if digest == image.digest {
				inPlace++
			}
		}

		if wanted > 0 && inPlace == wanted {
			return v, true
		}
		if inPlace > closestInPlace {
			closest = v
			closestInPlace = inPlace
		}
	}
	return closest, false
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
