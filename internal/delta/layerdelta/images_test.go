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
		got, err := Images(root, "", getManifest)
		if diff := cmp.Diff(want, got); diff != "" || (err != nil) != (root == "broken" || root == "lost") {
			t.Errorf("%s: %v\n%s", root, err, diff)
		}
	}
}

func TestImages_ReadsOnlyItsPlatform(t *testing.T) {
	var index []string
	for i := range 300 {
		index = append(index, fmt.Sprintf(`{"digest":"%d","platform":{"os":"linux","architecture":"a%d"}}`, i, i))
	}
	reads := 0
	images, err := Images("root", "linux/a299", func(digest string) ([]byte, error) {
		if reads++; digest == "root" {
			return []byte(`{"manifests":[` + strings.Join(index, ",") + `]}`), nil
		}
		return getManifest("image")
	})
	if err != nil || len(images) != 1 || reads != 2 {
		t.Errorf("%v after %d reads: %v", images, reads, err)
	}
}

func FuzzImages(f *testing.F) {
	for _, content := range manifests {
		f.Add([]byte(content))
	}
	f.Fuzz(func(t *testing.T, manifest []byte) {
		images, _ := Images("circle", "", func(digest string) ([]byte, error) {
			if digest == "circle" {
				return manifest, nil
			}
			return getManifest(digest)
		})
		if len(images) > maxManifests {
			t.Fatalf("%d images", len(images))
		}
		for _, next := range images {
			Candidates(images[0], next, len(next.Layers)-1)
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

// imageOf reads layers as "DIGEST KILOBYTES", with commas between them.
func imageOf(layers string) (m Image) {
	for layer := range strings.SplitSeq(layers, ",") {
		var b Blob
		fmt.Sscan(layer, &b.Digest, &b.Size)
		m.Layers = append(m.Layers, Blob{b.Digest, b.Size << 10})
	}
	return m
}

func TestCandidates(t *testing.T) {
	for _, tt := range []struct{ name, old, next, want string }{ // the target is the last layer
		{"same position", "a 100, b 120", "x 120, y 100", "ba"},
		{"same position, other size", "a 100, b 900", "x 900, y 100", "ab"},
		{"another shape", "a 900, b 110", "x 100", "ba"},
		{"a kept layer comes last", "a 9000, b 100", "b 100, x 100", "ab"},
		{"small layers and the target", "a 0, b -1, c 1, x 100", "x 100", ""},
	} {
		next, got := imageOf(tt.next), ""
		for _, b := range Candidates(imageOf(tt.old), next, len(next.Layers)-1) {
			got += b.Digest
		}
		if got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
	}
}
