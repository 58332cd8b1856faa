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
	for queue := []indexEntry{{Digest: digest}}; len(queue) > 0 && len(seen) < maxManifests; queue = queue[1:] {
		entry := queue[0]
		entryPlatform := entry.platformName()
		if seen[entry] || !platformsFit(entryPlatform, platform) {
			continue
		}
		seen[entry] = true

		digest := entry.Digest
		image, wasRead := imageByDigest[digest]
		if !wasRead {
			content, err := get(digest)
			if err != nil {
				return nil, err
			}
			if content == nil {
				continue
			}

			// A manifest has either layers or further manifests.
			var manifest struct {
				Image
				Manifests []indexEntry
			}
			if err := json.Unmarshal(content, &manifest); err != nil {
				return nil, fmt.Errorf("manifest %s: %w", digest, err)
			}
			image = manifest.Image
			imageByDigest[digest] = manifest.Image
			queue = append(queue, manifest.Manifests...)
		}

		if len(image.Layers) > 0 {
			image.Platform = entryPlatform
			images = append(images, image)
		}
	}

	return images, nil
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

	// The layers are sorted by distance: the number of doublings between the two sizes. firstDistance is below
	// all such numbers, and sharedLayerPenalty is above them.
	const firstDistance, sharedLayerPenalty = -1, 64
	distance := func(b Blob) float64 {
		doublings := math.Abs(math.Log2(float64(b.Size) / float64(max(target.Size, 1))))
		if slices.Contains(newImage.Layers, b) {
			return doublings + sharedLayerPenalty
		}
		hasSamePosition := len(oldImage.Layers) == len(newImage.Layers) && b == oldImage.Layers[i]
		if hasSamePosition && doublings < 0.5 {
			return firstDistance
		}
		return doublings
	}

	isUnusable := func(b Blob) bool { return b.Size < MinLayerSize/2 || b == target }
	layers := slices.DeleteFunc(slices.Clone(oldImage.Layers), isUnusable)
	slices.SortStableFunc(layers, func(a, b Blob) int { return cmp.Compare(distance(a), distance(b)) })
	return layers
}
