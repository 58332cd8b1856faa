package layerdelta

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"
)

// Blob is a layer or a config.
type Blob struct {
	Digest string
	Size   int64
}

// Image is the image of one platform.
type Image struct {
	Platform string // empty if it is not part of an index
	Config   Blob
	Layers   []Blob
}

// maxManifests bounds how many manifests of an index Images reads.
const maxManifests = 10_000

// Images returns the images under a manifest that fit a platform. get may return nil for a manifest that is to be left out.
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

// Fits reports whether two images may be for the same platform.
func (m Image) Fits(other Image) bool {
	return m.Platform == other.Platform || m.Platform == "" || other.Platform == ""
}

// Candidates returns the layers of an old image in the order in which they are likely bases for the i-th layer of a new
// one. That order decides between layers whose sketches are equally similar, or not known. A layer of about the same size
// at the same position comes first, and then the others by their sizes. A layer that both images have comes last.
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
