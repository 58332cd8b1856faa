package layerdelta

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var manifests = map[string]string{
	"image":  `{"config":{"digest":"c","size":2},"layers":[{"digest":"l","size":3}],"platform":"false"}`,
	"empty":  `{"config":{"digest":"c","size":2},"layers":[]}`,
	"index":  `{"manifests":[{"digest":"image","platform":{"os":"linux","architecture":"arm","variant":"v7"}},{"digest":"absent"}]}`,
	"nested": `{"manifests":[{"digest":"index"},{"digest":"image","platform":{"os":"linux","architecture":"amd64"}}]}`,
	"circle": `{"manifests":[{"digest":"circle"},{"digest":"circle"}]}`,
	"broken": `{"layers":1}`,
	"lost":   `{"manifests":[{"digest":"unreadable"}]}`,
}

func getManifest(digest string) ([]byte, error) {
	if content, ok := manifests[digest]; ok {
		return []byte(content), nil
	} else if digest == "unreadable" {
		return nil, errors.New("unreadable")
	}
	return nil, nil
}

func TestImages(t *testing.T) {
	image := func(platform string) Image { return Image{platform, Blob{"c", 2}, []Blob{{"l", 3}}} }
	for root, want := range map[string][]Image{
		"image": {image("")}, "index": {image("linux/arm/v7")}, "nested": {image("linux/amd64"), image("linux/arm/v7")},
		"empty": nil, "absent": nil, "circle": nil, "broken": nil, "lost": nil,
	} {
		got, err := Images(root, getManifest)
		if diff := cmp.Diff(want, got); diff != "" || (err != nil) != (root == "broken" || root == "lost") {
			t.Errorf("%s: %v\n%s", root, err, diff)
		}
	}
}

func FuzzImages(f *testing.F) {
	for _, content := range manifests {
		f.Add([]byte(content), []byte(`{"history":[{"created_by":"RUN a"}]}`))
	}
	f.Fuzz(func(t *testing.T, manifest, config []byte) {
		images, _ := Images("circle", func(digest string) ([]byte, error) {
			if digest == "circle" {
				return manifest, nil
			}
			return getManifest(digest)
		})
		if len(images) > maxManifests {
			t.Fatalf("%d images", len(images))
		}
		for _, next := range images {
			Base(images[0], next, len(next.Layers)-1, func(Blob) []byte { return config })
		}
	})
}

func TestFits(t *testing.T) {
	for pair, want := range map[[2]string]bool{{"a/b", "a/b"}: true, {"", "a/b"}: true, {"a/b", ""}: true, {"a/b", "a/c"}: false} {
		if got := (Image{Platform: pair[0]}).Fits(Image{Platform: pair[1]}); got != want {
			t.Errorf("%q: %t", pair, got)
		}
	}
}

// imageOf reads layers as "DIGEST SIZE [INSTRUCTION]", with commas between them. The config's digest is its content.
func imageOf(layers string) (m Image) {
	history := `{"created_by":"ENV","empty_layer":true}`
	for layer := range strings.SplitSeq(layers, ",") {
		var b Blob
		var instruction string
		if n, _ := fmt.Sscan(layer, &b.Digest, &b.Size, &instruction); n == 3 {
			history += fmt.Sprintf(`,{"created_by":%q}`, instruction)
		}
		m.Layers = append(m.Layers, b)
	}
	m.Config.Digest = `{"history":[` + history + `]}`
	return m
}

func TestBase(t *testing.T) {
	for _, tt := range []struct{ name, old, next, want string }{ // the target is the last layer
		{"same position", "a 100, b 120", "x 120, y 100", "b"},
		{"same position, other size", "a 100, b 900", "x 900, y 100", "a"},
		{"same instruction", "a 100 RUN, b 900 COPY", "x 5 ADD, y 100 RUN, z 100 COPY", "b"},
		{"same instruction twice", "a 900 RUN, b 300 RUN, c 100 COPY", "x 100 RUN", "b"},
		{"new instruction", "a 900 RUN, b 110 COPY", "x 100 ADD", "b"},
		{"incomplete history", "a 900 RUN, b 110", "x 100 RUN", "b"},
		{"kept layer comes last", "a 9000, b 100", "b 100, x 100", "a"},
		{"only a kept layer", "a 100", "a 100, x 100", "a"},
		{"odd sizes", "a 0, b -1", "x 0", "a"},
	} {
		next := imageOf(tt.next)
		got := Base(imageOf(tt.old), next, len(next.Layers)-1, func(b Blob) []byte { return []byte(b.Digest) })
		if got.Digest != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got.Digest, tt.want)
		}
	}
}
