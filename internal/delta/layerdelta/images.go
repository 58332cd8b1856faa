package layerdelta

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"
)

// Blob identifies a layer or the config of an image.
type Blob struct {
	Digest string
	Size   int64
}

// Image has the blobs of an image for one platform.
type Image struct {
	// Platform is a name such as "linux/amd64". It is empty if the image is not part of an index.
	Platform string
	Config   Blob
	Layers   []Blob
}

// maxManifests is the maximum number of manifests that Images visits under an index.
const maxManifests = 10_000

// Images returns the images under the manifest with the given digest, which may be an index. If platform is
// not empty, it leaves out the images of other platforms.
//
// get returns the content of a manifest. It may return nil, and the manifest is then left out.
func Images(digest, platform string, get func(digest string) ([]byte, error)) (images []Image, err error) {
	seen := map[indexEntry]bool{}
	imageByDigest := map[string]Image{} // an index may list one manifest for many platforms
	queue := []indexEntry{{Digest: digest}}
	for len(queue) > 0 && len(seen) < maxManifests {
		entry := queue[0]
		queue = queue[1:]
		if seen[entry] || !platformsFit(entry.platformName(), platform) {
			continue
		}
		seen[entry] = true

		if _, wasRead := imageByDigest[entry.Digest]; !wasRead {
			content, err := get(entry.Digest)
			if err != nil {
				return nil, err
			}
			if content == nil {
				continue
			}
			image, children, err := parseManifest(entry.Digest, content)
			if err != nil {
				return nil, err
			}
			imageByDigest[entry.Digest] = image
			queue = append(queue, children...)
		}

		// An index has no layers, and so is not listed itself.
		if image := imageByDigest[entry.Digest]; len(image.Layers) > 0 {
			image.Platform = entry.platformName()
			images = append(images, image)
		}
	}

	return images, nil
}

// parseManifest returns the image that a manifest describes, or the entries of an index.
func parseManifest(digest string, content []byte) (Image, []indexEntry, error) {
	var manifest struct {
		Image
		Manifests []indexEntry
	}
	if err := json.Unmarshal(content, &manifest); err != nil {
		return Image{}, nil, fmt.Errorf("manifest %s: %w", digest, err)
	}
	return manifest.Image, manifest.Manifests, nil
}

// indexEntry is an entry in the list of manifests of an index.
type indexEntry struct {
	Digest   string
	Platform struct{ OS, Architecture, Variant string }
}

// platformName returns a name such as "linux/arm/v7", or "" if the entry has no platform. It leaves out the variant v8,
// since arm64 has no other.
func (e indexEntry) platformName() string {
	platform := e.Platform
	if platform.OS == "" {
		return ""
	}

	name := platform.OS + "/" + platform.Architecture
	if platform.Variant != "" && platform.Variant != "v8" {
		name += "/" + platform.Variant
	}
	return name
}

// Fits reports whether two images may be for the same platform. An image without a platform fits any other.
func (m Image) Fits(other Image) bool { return platformsFit(m.Platform, other.Platform) }

// platformsFit reports whether two names of platforms are equal, or one of them is empty.
func platformsFit(a, b string) bool { return a == b || a == "" || b == "" }

// Candidates returns the layers of oldImage that may be the base of a delta for layer i of newImage. It omits very
// small layers, and layer i itself. The most likely base is first:
//  1. the layer at the same position, if it has about the same size and both images have equally many layers;
//  2. the other layers, by how close their sizes are;
//  3. the layers that newImage has, too.
//
// Callers prefer to compare sketches, which are small samples of the layers' content. They use this order if the
// sketches are unknown or equally similar.
func Candidates(oldImage, newImage Image, i int) []Blob {
	target := newImage.Layers[i]

	// The layers are sorted by their rank, the lowest first. It is the number of doublings between the sizes of
	// the layer and the target, except in the two cases that go before and after all such numbers.
	const beforeAll, afterAll = -1, 64
	rank := func(b Blob) float64 {
		doublings := math.Abs(math.Log2(float64(b.Size) / float64(max(target.Size, 1))))
		hasSamePosition := len(oldImage.Layers) == len(newImage.Layers) && b == oldImage.Layers[i]
		switch {
		case slices.Contains(newImage.Layers, b):
			return afterAll + doublings
		case hasSamePosition && doublings < 0.5:
			return beforeAll
		default:
			return doublings
		}
	}

	isUnusable := func(b Blob) bool { return b.Size < MinLayerSize/2 || b == target }
	layers := slices.DeleteFunc(slices.Clone(oldImage.Layers), isUnusable)
	slices.SortStableFunc(layers, func(a, b Blob) int { return cmp.Compare(rank(a), rank(b)) })
	return layers
}
