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
const maxManifests = 64

// Images returns the images under a manifest. get may return nil for a manifest that is to be left out.
func Images(digest string, get func(digest string) ([]byte, error)) (images []Image, err error) {
	type child struct {
		Digest   string
		Platform struct{ OS, Architecture, Variant string }
	}
	for todo, n := []child{{Digest: digest}}, 0; len(todo) > 0 && n < maxManifests; todo = todo[1:] {
		content, err := get(todo[0].Digest)
		if err != nil {
			return nil, err
		}
		var m struct {
			Image
			Manifests []child
		}
		if content == nil {
			continue
		} else if err := json.Unmarshal(content, &m); err != nil {
			return nil, fmt.Errorf("manifest %s: %w", todo[0].Digest, err)
		}
		m.Platform, n = "", n+1
		if p := todo[0].Platform; p.OS != "" {
			if m.Platform = p.OS + "/" + p.Architecture; p.Variant != "" && p.Variant != "v8" { // arm64 has no other
				m.Platform += "/" + p.Variant
			}
		}
		if todo = append(todo, m.Manifests...); len(m.Layers) > 0 {
			images = append(images, m.Image)
		}
	}
	return images, nil
}

// Fits reports whether two images may be for the same platform.
func (m Image) Fits(other Image) bool {
	return m.Platform == other.Platform || m.Platform == "" || other.Platform == ""
}

// Base returns the layer of an old image from which the i-th layer of a new one has most likely come. That is the one
// at the same position, if the images have the same shape. Otherwise it is the one that the same instruction has built,
// or else the one of the most similar size. A layer that both images have comes last. config returns the content of a
// config, or nil.
func Base(old, next Image, i int, config func(Blob) []byte) Blob {
	distance := func(b Blob) float64 {
		d := math.Abs(math.Log2(float64(max(b.Size, 1)) / float64(max(next.Layers[i].Size, 1))))
		if slices.Contains(next.Layers, b) {
			d += 64
		}
		return d
	}
	if len(old.Layers) == len(next.Layers) && distance(old.Layers[i]) < 0.5 {
		return old.Layers[i]
	}
	candidates := old.Layers
	if built := instructions(next, config)[i]; built != "" {
		var same []Blob
		for k, other := range instructions(old, config) {
			if other == built {
				same = append(same, old.Layers[k])
			}
		}
		if same != nil {
			candidates = same
		}
	}
	return slices.MinFunc(candidates, func(a, b Blob) int { return cmp.Compare(distance(a), distance(b)) })
}

// instructions returns the instruction of each layer from an image's history. They are empty where that is not known.
func instructions(m Image, config func(Blob) []byte) (all []string) {
	var c struct {
		History []struct {
			CreatedBy string `json:"created_by"`
			Empty     bool   `json:"empty_layer"`
		}
	}
	_ = json.Unmarshal(config(m.Config), &c)
	for _, h := range c.History {
		if !h.Empty {
			all = append(all, h.CreatedBy)
		}
	}
	if len(all) != len(m.Layers) {
		return make([]string, len(m.Layers))
	}
	return all
}
