package layerdelta

import "testing"

// TestImages_SharedManifests: a manifest is read once, however many platforms list it.
func TestImages_SharedManifests(t *testing.T) {
	twice := func(digest string) string {
		return `{"manifests":[{"digest":"` + digest + `","platform":{"os":"linux","architecture":"amd64"}},` +
			`{"digest":"` + digest + `","platform":{"os":"linux","architecture":"arm64"}}]}`
	}
	manifests := map[string]string{"top": twice("inner"), "inner": twice("image"), "image": `{"layers":[{"size":1}]}`}
	reads := 0
	images, err := Images("top", "", func(digest string) ([]byte, error) {
		reads++
		return []byte(manifests[digest]), nil
	})
	if err != nil || len(images) != 2 || images[0].Platform == images[1].Platform {
		t.Errorf("%v, %v", images, err)
	}
	if reads != len(manifests) {
		t.Errorf("%d manifests took %d reads", len(manifests), reads)
	}
}
