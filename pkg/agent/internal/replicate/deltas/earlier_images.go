package deltas

import (
	"cmp"
	"context"
	"path"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/names/tagorder"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// maxEarlierImages is the maximum number of earlier images of a repository whose layers become candidates.
	maxEarlierImages = 8
	// maxEarlierLayers is the maximum number of layers that earlierLayers and siblingLayers return.
	maxEarlierLayers = 64

	// To find these images, a search reads at most maxRecords records of the catalog, and maxTags tags of the registry.
	maxRecords = 256
	maxTags    = 1000
)

// earlierLayers returns possible bases for the requested layer, from the other images of its repository that
// this site has. For a layer of app/web:3, these could be layers of app/web:2 and app/web:1. The likeliest
// base of each image comes first, then the second likeliest of each, and so on.
//
// Here and below, req.Root is the digest of the image that contains the requested layer.
func (s *Site) earlierLayers(ctx context.Context, req transfer.Request) (found []layer) {
	newImage, position, ok := s.imageWithLayer(req)
	if !ok {
		return nil
	}

	earlierDigests := s.catalogImages(req)
	if earlierDigests == nil { // the registry may still have images from before the agent was installed
		earlierDigests = s.registryImages(ctx, req)
	}

	// An image whose manifest cannot be read is left out.
	readManifest := func(digest string) ([]byte, error) {
		manifest, _ := s.Content.Local.ReadManifest(ctx, req.Repository, digest)
		return manifest.Content, nil
	}

	// rank says how likely each layer is as a base, within the first image that contains it. 0 is the likeliest.
	rank := map[string]int{}
	for _, earlier := range earlierDigests {
		oldImages, _ := layerdelta.Images(earlier, newImage.Platform, readManifest)
		for _, old := range oldImages {
			for i, b := range layerdelta.Candidates(old, newImage, position) {
				if _, seen := rank[b.Digest]; !seen {
					rank[b.Digest] = i
					found = append(found, layer{Blob: b, Repository: req.Repository, Root: earlier})
				}
			}
		}
	}

	slices.SortStableFunc(found, func(a, b layer) int { return cmp.Compare(rank[a.Digest], rank[b.Digest]) })
	return found[:min(len(found), maxEarlierLayers)]
}

// imageWithLayer returns the first platform's image under req.Root that contains the requested layer, and the
// index of the layer in that image.
func (s *Site) imageWithLayer(req transfer.Request) (_ layerdelta.Image, position int, ok bool) {
	blob := layerOf(req).Blob
	for _, image := range s.imagesOf(req.Root) {
		if i := slices.Index(image.Layers, blob); i >= 0 {
			return image, i, true
		}
	}
	return layerdelta.Image{}, 0, false
}

// siblingLayers returns possible bases for the requested layer from sibling repositories, such as shop/api for
// shop/web. It reads the latest image that this site serves in each sibling. It returns the layers that have a
// similar size and no sketch, the closest in size first.
//
// The sketchCache alone would miss these layers if the registry had them before the agent was installed.
func (s *Site) siblingLayers(req transfer.Request) (found []layer) {
	snap := s.Content.Desired.Catalog()
	repoCount := 0
	for repo := range snap.Repositories(path.Join(path.Dir(req.Repository), "*")) {
		repoCount++
		if repoCount > maxRecords {
			break
		}

		state, err := s.Content.Refs.Stored(lastChangedRef(snap, repo))
		if err != nil || state.Base == "" {
			continue
		}

		// state.Base is the digest that this site has last delivered or published for the ref.
		for _, image := range s.imagesOf(state.Base) {
			for _, b := range image.Layers {
				hasSimilarSize := sizeRatio(b.Size, req.Size) < similarSizeRatio
				if b.Digest != req.Digest && hasSimilarSize && s.sketches.get(b.Digest) == nil {
					found = append(found, layer{Blob: b, Repository: repo, Root: state.Base})
				}
			}
		}
	}

	slices.SortStableFunc(found, func(a, b layer) int {
		return cmp.Compare(sizeRatio(a.Size, req.Size), sizeRatio(b.Size, req.Size))
	})
	return found[:min(len(found), maxEarlierLayers)]
}

// lastChangedRef returns the ref of a repository whose record has changed last, leaving out the tags of signatures. It
// returns the zero Ref if there is none.
func lastChangedRef(snap *catalog.Snapshot, repo string) catalog.Ref {
	var newestRef catalog.Ref
	var newestRevision uint64
	for ref, revision := range snap.Refs(repo) {
		if revision > newestRevision && !isSignatureTag(ref.Tag) {
			newestRef = ref
			newestRevision = revision
		}
	}
	return newestRef
}

func isSignatureTag(tag string) bool { return catalog.SignedDigest(tag) != "" }

// imagesOf returns the images of all platforms under a manifest or index. It leaves out those whose manifests
// are not in the store.
func (s *Site) imagesOf(imageDigest string) []layerdelta.Image {
	const allPlatforms = ""
	images, _ := layerdelta.Images(imageDigest, allPlatforms, func(digest string) ([]byte, error) {
		m, _ := s.Content.Local.Store.PeekManifest(digest)
		return m.Content, nil
	})
	return images
}

// catalogImages returns the digests of other published images of the request's repository that this site has,
// up to maxEarlierImages. The images of the request's own tag come first, and then the others from the newest
// to the oldest.
func (s *Site) catalogImages(req transfer.Request) (imageDigests []string) {
	snap := s.Content.Desired.Catalog()
	ownRecord, _ := snap.Get(catalog.Ref{Repository: req.Repository, Tag: req.Tag})
	records := append([]*catalogv1.Record{ownRecord}, recentRecords(snap, req.Repository)...)

	for i, rec := range records {
		// The own tag is the likeliest to have a good base, so its history and imported images count, too.
		isOwnTag := i == 0
		digests := s.imagesOfRecord(rec)
		if isOwnTag {
			digests = append(digests, rec.GetHistory()...)
		}

		for _, digest := range digests {
			if digest == req.Root || slices.Contains(imageDigests, digest) {
				continue
			}
			isPresent := s.hasManifestOrHold(req.Repository, digest) || (isOwnTag && s.isImported(req.Repository, digest))
			if !isPresent {
				continue
			}

			imageDigests = append(imageDigests, digest)
			if len(imageDigests) == maxEarlierImages {
				return imageDigests
			}
		}
	}
	return imageDigests
}

// imagesOfRecord returns the digests of a record's images, followed by the digest that this site has last
// delivered or published for its ref.
func (s *Site) imagesOfRecord(rec *catalogv1.Record) (digests []string) {
	for _, t := range slices.Backward(catalog.Content(rec)) {
		digests = append(digests, t.Descriptor.GetDigest())
	}

	state, err := s.Content.Refs.Stored(catalog.RefOf(rec))
	if err == nil && state.Base != "" {
		digests = append(digests, state.Base)
	}
	return digests
}

// hasManifestOrHold reports whether the store lists the manifest of an image, or a hold tag protects it.
func (s *Site) hasManifestOrHold(repo, imageDigest string) bool {
	hasManifest, _ := s.Content.Local.Store.MayHold(repo, imageDigest) // MayHold is not about hold tags
	hasHold, _ := s.Content.Local.Registry.HasHold(repo, imageDigest)
	return hasManifest || hasHold
}

// isImported reports whether a repository has the top layer of an image. That finds an image from a seed disk,
// which brings the layers without the manifest.
func (s *Site) isImported(repo, imageDigest string) bool {
	return slices.ContainsFunc(s.imagesOf(imageDigest), func(m layerdelta.Image) bool {
		has, _ := s.Content.Local.Store.HasBlob(repo, m.Layers[len(m.Layers)-1].Digest)
		return has
	})
}

// recentRecords returns the maxRecords records of a repository that have changed last, without signatures and
// deleted tags. They are sorted with the newest image first.
func recentRecords(snap *catalog.Snapshot, repo string) (records []*catalogv1.Record) {
	type entry struct {
		ref      catalog.Ref
		revision uint64
	}

	// A repository may have very many tags, so the list is trimmed from time to time while it is collected.
	var recent []entry
	trim := func() {
		slices.SortFunc(recent, func(a, b entry) int { return cmp.Compare(b.revision, a.revision) })
		recent = recent[:min(len(recent), maxRecords)]
	}
	for ref, revision := range snap.Refs(repo) {
		if isSignatureTag(ref.Tag) {
			continue
		}
		recent = append(recent, entry{ref, revision})
		if len(recent) == 8*maxRecords {
			trim()
		}
	}
	trim()

	for _, e := range recent {
		if rec, _ := snap.Get(e.ref); !catalog.Tombstone(rec) {
			records = append(records, rec)
		}
	}
	slices.SortFunc(records, catalog.CompareAge)
	return records
}

// registryImages returns the digests of other images in the request's repository, by asking the registry. That
// finds the images from before the agent was installed. The current image of the request's tag comes first,
// and then those of the tags with the highest versions.
func (s *Site) registryImages(ctx context.Context, req transfer.Request) (imageDigests []string) {
	reg := s.Content.Local.Registry
	var tags []string
	for tag, err := range reg.Tags(ctx, req.Repository) {
		if err != nil || len(tags) == maxTags {
			break
		}
		tags = append(tags, tag)
	}
	if tags == nil {
		return nil
	}

	tags = slices.DeleteFunc(tags, func(tag string) bool { return tag == req.Tag || isSignatureTag(tag) })
	slices.SortFunc(tags, func(a, b string) int { return tagorder.Compare(b, a) })
	tags = append([]string{req.Tag}, tags[:min(len(tags), maxEarlierImages)]...)

	for _, tag := range tags {
		descriptor, err := reg.Resolve(ctx, req.Repository, tag)
		if err == nil && descriptor.GetDigest() != req.Root {
			imageDigests = append(imageDigests, descriptor.GetDigest())
		}
	}
	return imageDigests
}
