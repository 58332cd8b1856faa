package manifests

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
)

func pod(images ...string) string {
	return "apiVersion: v1\nkind: Pod\nspec:\n  containers:\n  - image: " + strings.Join(images, "\n  - image: ") + "\n"
}

// archive takes the name and the content of each file.
func archive(files ...string) string {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for file := range slices.Chunk(files, 2) {
		_ = w.WriteHeader(&tar.Header{Name: file[0], Size: int64(len(file[1]))})
		_, _ = io.WriteString(w, file[1])
	}
	w.Close()
	return b.String()
}

func zipped(content string) string {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = io.WriteString(w, content)
	w.Close()
	return b.String()
}

func read(layers ...string) ([]Image, error) {
	var a Artifact
	for _, content := range layers {
		a.Layers = append(a.Layers,
			Layer{Digest: content, Size: int64(len(content)), Annotations: map[string]string{titleKey: "all.yaml"}})
	}
	return a.Images(func(content string) (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(content)), nil })
}

var samples = []struct{ name, layer, images, skipped string }{
	{"a file", "---\n" + pod("h:5000/b@sha256:ab") + "--- # next\r\n" + pod("a:1", "a:1"), "[a:1 h:5000/b@sha256:ab]", ""},
	{"a directory", zipped(archive("x/a.yml", pod("a"), "README.md", pod("b"))), "[a]", ""},
	{"JSON", `{"apiVersion":"v1","kind":"List","items":[{"spec":{"initContainers":[{"image":"a:1"}]}}]}`, "[a:1]", ""},
	{"a volume", pod("a") + "  volumes: [{image: {reference: 'b:2'}}]", "[a b:2]", ""},
	{"aliases", "x: &name a:1\ny: &loop [*loop]\n" + pod("*name", "*loop"), "[a:1]", ""},
	{"no object", "# apiVersion\ncontainers: [{image: a}]", "[]", ""},
	{"templates", pod("{{ .Image }}:1") + "---\n" + pod("a:${TAG}", "b"), "[b]", ""},
	{"kustomize", archive("a.yaml", pod("a:0", "b:1", "c", "d"), "kustomization.yaml",
		"images: [{name: a, digest: 'sha256:ab'}, {name: b, newName: h/b}, {name: d, newTag: '${TAG}'}, {name: unused}]"),
		"[a@sha256:ab c h/b:1]", ""},
	{"bad YAML", pod("[") + "---\n" + pod("a"), "[a]", `"all.yaml" is not valid YAML`},
	{"a short archive", archive("a.yaml", pod("a"), "b.yaml", pod("b"))[:1540], "[a]", "unexpected EOF"},
	{"bad gzip", "\x1f\x8b", "[]", "unexpected EOF"},
}

func TestImages(t *testing.T) {
	for _, s := range samples {
		images, err := read(s.layer)
		if fmt.Sprint(images) != s.images || (err != nil) != (s.skipped != "") || err != nil && err.Error() != s.skipped {
			t.Errorf("%s: got %v, %v", s.name, images, err)
		}
	}
}

func TestImages_Bounds(t *testing.T) {
	var many []string
	for i := range maxImages {
		many = append(many, fmt.Sprint("b:", i))
	}
	half := zipped(strings.Repeat(" ", maxBytes/2))
	for want, layers := range map[string][]string{
		"more than 16 MiB":            {half, half},
		"its files have more":         {strings.Repeat(" ", maxBytes)},
		"document of more than 1 MiB": {pod("b") + strings.Repeat(" ", maxDocumentBytes)},
		"more than 256 layers":        make([]string, maxLayers),
		"more than 1000 images":       {pod(many...)},
	} {
		images, err := read(append([]string{pod("a")}, layers...)...)
		if !slices.Contains(images, Image{Name: "a"}) || len(images) > maxImages || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %d images, %v", want, len(images), err)
		}
	}
}

func manifestOf(config, layer, annotations string) []byte {
	return fmt.Appendf(nil, `{"config":{"mediaType":%q},"layers":[{"mediaType":%q,"annotations":{%s}}],"annotations":{%q:"1.2.3+b7"}}`,
		config, layer, annotations, versionKey)
}

func TestArtifactOf(t *testing.T) {
	const empty, layer, title = "application/vnd.oci.empty.v1+json", "application/vnd.oci.image.layer.v1.tar", `"` + titleKey + `":`
	for _, c := range []struct {
		manifest []byte
		layers   int
		chartTag string
	}{
		{manifestOf(imageConfigs[0], layer, ""), 0, ""},
		{manifestOf("application/vnd.cncf.flux.config.v1+json", "application/vnd.cncf.flux.content.v1.tar+gzip", ""), 1, ""},
		{manifestOf(empty, layer+"+gzip", title+`".","`+unpackKey+`":"true"`), 1, ""},
		{manifestOf(empty, layer, title+`"web.yaml"`), 1, ""},
		{manifestOf(empty, layer, title+`"all.tar.gz"`), 1, ""},
		{manifestOf(empty, layer, title+`"firmware.bin"`), 0, ""},
		{manifestOf(chartConfig, "application/vnd.cncf.helm.chart.content.v1.tar+gzip", ""), 0, "1.2.3_b7"},
	} {
		a, err := ArtifactOf(c.manifest)
		if err != nil || len(a.Layers) != c.layers || a.ChartTag != c.chartTag || a.IsChart != (c.chartTag != "") {
			t.Errorf("%s: got %+v, %v", c.manifest, a, err)
		}
	}
}

func FuzzImages(f *testing.F) {
	for _, s := range samples {
		f.Add(s.layer)
	}
	f.Add(string(manifestOf(chartConfig, "", "")))
	f.Fuzz(func(t *testing.T, data string) {
		if a, _ := ArtifactOf([]byte(data)); a.IsChart && len(a.Layers) > 0 {
			t.Error("the templates of a chart would be read")
		}
		images, _ := read(data)
		for _, im := range images {
			if again, _ := parseImage(im.String()); again != im || len(images) > maxImages {
				t.Errorf("%+v, one of %d, is read again as %+v", im, len(images), again)
			}
		}
	})
}
