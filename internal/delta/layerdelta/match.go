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
	type child struct {
		Digest   string
		Platform struct{ OS, Architecture, Variant string }
	}
	seen := map[child]bool{}
	imageByDigest := map[string]Image{} // an index may list one manifest for many platforms
	for queue := []child{{Digest: digest}}; len(queue) > 0 && len(seen) < maxManifests; queue = queue[1:] {
		name := ""
		if p := queue[0].Platform; p.OS != "" {
			name = p.OS + "/" + p.Architecture
			if p.Variant != "" && p.Variant != "v8" { // arm64 has no other
				name += "/" + p.Variant
			}
		}
		if seen[queue[0]] || !(Image{Platform: name}).Fits(Image{Platform: platform}) {
			continue
		}
		seen[queue[0]] = true
		digest := queue[0].Digest
		image, wasRead := imageByDigest[digest]
		if !wasRead {
			content, err := get(digest)
			if err != nil {
				return nil, err
			}
			if content == nil {
				continue
			}
			var m struct {
				Image
				Manifests []child
			}
			if err := json.Unmarshal(content, &m); err != nil {
				return nil, fmt.Errorf("manifest %s: %w", digest, err)
			}
			image = m.Image
			imageByDigest[digest] = m.Image
			queue = append(queue, m.Manifests...)
		}

		if len(image.Layers) > 0 {
			image.Platform = name
			images = append(images, image)
		}
	}

	return images, nil
}

// Fits reports whether two images may be for the same platform. An image without a platform fits any other.
func (m Image) Fits(other Image) bool {
	return m.Platform == other.Platform || m.Platform == "" || other.Platform == ""
}

// Candidates returns the layers of oldImage that may be the base of a delta for layer i of newImage, the most
// likely one first. Callers use this order to decide between layers whose sketches are equally similar, or
// unknown.
//
// A layer of about the same size at the same position comes first. The others follow by how close their sizes
// are. A layer that both images have comes last.
func Candidates(oldImage, newImage Image, i int) []Blob {
	distance := func(b Blob) float64 {
		d := math.Abs(math.Log2(float64(b.Size) / float64(max(newImage.Layers[i].Size, 1))))
		switch {
		case slices.Contains(newImage.Layers, b):
			return d + 64
		case len(oldImage.Layers) == len(newImage.Layers) && b == oldImage.Layers[i] && d < 0.5:
			return -1
		}
		return d
	}
	layers := slices.DeleteFunc(slices.Clone(oldImage.Layers), func(b Blob) bool { return b.Size < MinLayerSize/2 || b == newImage.Layers[i] })
	slices.SortStableFunc(layers, func(a, b Blob) int { return cmp.Compare(distance(a), distance(b)) })
	return layers
}
