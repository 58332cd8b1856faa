package manifests

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf16"

	"github.com/klauspost/compress/zstd"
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

func inZstd(content string) string {
	var b bytes.Buffer
	w, _ := zstd.NewWriter(&b, zstd.WithEncoderConcurrency(1))
	_, _ = io.WriteString(w, content)
	w.Close()
	return b.String()
}

func inUTF16(order binary.AppendByteOrder, text string) string {
	var data []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		data = order.AppendUint16(data, unit)
	}
	return string(data)
}

const (
	program  = "\x7fELF\x02\x01\x01\x00"
	isNoText = "is neither an archive nor a text in UTF-8 or UTF-16; if it has manifests, save it as UTF-8"
)

var twoPods = pod("a") + "---\n" + pod("b")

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
	{"a short archive", archive("a.yaml", pod("a"), "b.yaml", pod("b"))[:1540], "[a]", `"b.yaml" can't be read: unexpected EOF`},
	{"bad gzip", "\x1f\x8b", "[]", `"all.yaml" can't be read: unexpected EOF`},

	{"UTF-16 with a mark", inUTF16(binary.LittleEndian, "\uFEFF# 商城\r\n"+twoPods), "[a b]", ""},
	{"UTF-16 with the other mark", inUTF16(binary.BigEndian, "\uFEFF"+twoPods), "[a b]", ""},
	{"UTF-16 without a mark", archive("a.yaml", inUTF16(binary.LittleEndian, twoPods)), "[a b]", ""},
	{"big-endian UTF-16 without a mark", inUTF16(binary.BigEndian, twoPods), "[a b]", ""},
	{"two files with marks", "\uFEFF" + pod("a") + "\uFEFF---\n" + pod("b"), "[a b]", ""},
	{"UTF-16 after UTF-8", pod("a") + "---\n" + inUTF16(binary.LittleEndian, pod("b")), "[a]", `"all.yaml" ` + isNoText},
	{"UTF-8 after UTF-16", inUTF16(binary.LittleEndian, pod("a")+"---\n") + pod("b"), "[a]", `"all.yaml" ` + isNoText},
	{"UTF-32", inUTF16(binary.LittleEndian, inUTF16(binary.LittleEndian, pod("a"))), "[]", `"all.yaml" ` + isNoText},
	{"lines that end in CR", strings.ReplaceAll(twoPods, "\n", "\r"), "[a b]", ""},
	{"two JSON objects", `{"apiVersion":"v1"} {"image":"a"}`, "[]", `"all.yaml" is not valid YAML`},
	{"names in upper case", archive("A.YAML", pod("a"), "Kustomization", "images: [{name: a, newTag: '2'}]"), "[a:2]", ""},

	{"zstd", inZstd(archive("a.yaml", pod("a"))), "[a]", ""},
	{"zstd after a skippable frame", "\x50\x2a\x4d\x18\x01\x00\x00\x00x" + inZstd(pod("a")), "[a]", ""},
	{"gzip twice", zipped(zipped(pod("a"))), "[a]", ""},
	{"nested archives", archive("bundle", zipped(archive("a.yaml", pod("a"))), "b.yaml.zst", inZstd(pod("b"))), "[a b]", ""},
	{"an empty archive", zipped(archive()), "[]", ""},
	{"other files", archive("logo.png", program, "._a.yaml", program, "a.yaml.orig", pod("a"), "NEWS.gz", zipped(pod("b"))), "[]", ""},
	{"zip", archive("more.zip", "PK\x03\x04", "a.yaml", pod("a")), "[a]",
		`"more.zip" is packed in a format that fanout does not read; use tar, gzip or zstd`},
	{"an encrypted file", archive("a.yaml.gpg", program), "[]", `"a.yaml.gpg" ` + isNoText},
	{"encrypted to text", archive("a.yaml.asc", "-----BEGIN PGP MESSAGE-----\n"), "[]", `"a.yaml.asc" is encrypted, so its images are not known`},
	{"encrypted by SOPS", archive("a.yaml", pod("ENC[AES256_GCM]")), "[]", `"a.yaml" is encrypted, so its images are not known`},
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
	deep := pod("b")
	for range maxDepth + 1 {
		deep = zipped(deep)
	}
	for want, layers := range map[string][]string{
		"files have more than 16":     {inZstd(strings.Repeat(" ", maxBytes))},
		"have more than 16 MiB":       {zipped(archive("1.gz", half, "2.gz", half))},
		"packed more than 8 times":    {deep},
		"more than 1024 compressed":   {archive(slices.Repeat([]string{"x.gz", zipped("")}, maxCompressed+1)...)},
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
		{manifestOf(empty, layer, title+`"firmware.bin"`), 1, ""},
		{manifestOf(empty, layer+"+zstd", ""), 1, ""},
		{manifestOf(imageConfigs[0], layer+"+zstd", ""), 0, ""},
		{manifestOf(imageConfigs[1], "application/yaml", ""), 1, ""},
		{manifestOf(chartConfig, "application/vnd.cncf.helm.chart.content.v1.tar+gzip", ""), 0, "1.2.3_b7"},
	} {
		a, err := ArtifactOf(c.manifest)
		if err != nil || len(a.Layers) != c.layers || a.ChartTag != c.chartTag || a.IsChart != (c.chartTag != "") {
			t.Errorf("%s: got %+v, %v", c.manifest, a, err)
		}
	}
}

// TestImages_OtherLayers: a layer is read whatever its name says. It passes in silence only if its content shows
// that it has no manifests.
func TestImages_OtherLayers(t *testing.T) {
	const huge = 100 << 30
	for _, c := range []struct {
		title, content  string
		size            int64
		images, skipped string
	}{
		{"install", pod("a"), 1, "[a]", ""},
		{"bundle.bin", inZstd(archive("a.yaml", pod("a"))), 1, "[a]", ""},
		{"README.md", "Set: the image: after apiVersion", 1, "[]", ""},
		{"firmware.bin", program, 1, "[]", ""},
		{"model.gguf", program, huge, "[]", ""},
		{"dump.txt", pod("a"), huge, "[]", "more than 16 MiB"},
		{"bundle.bin", zipped(pod("a")), huge, "[]", "more than 16 MiB"},
		{"bundle.xz", "\xfd7zXZ\x00", 1, "[]", "is packed in a format"},
		{"app.jar", "PK\x03\x04", huge, "[]", ""},
		{"all.tar.br", program, 1, "[]", isNoText},
		{"", program, 1, "[]", `"sha256:ab" ` + isNoText},
	} {
		layer := Layer{Digest: "sha256:ab", Size: c.size, Annotations: map[string]string{titleKey: c.title}}
		images, err := Artifact{Layers: []Layer{layer}}.Images(func(string) (io.ReadCloser, error) {
			return io.NopCloser(strings.NewReader(c.content)), nil
		})
		isSkippedAsWanted := (err != nil) == (c.skipped != "") && strings.Contains(fmt.Sprint(err), c.skipped)
		if fmt.Sprint(images) != c.images || !isSkippedAsWanted {
			t.Errorf("%q of %d bytes: got %v, %v", c.title, c.size, images, err)
		}
	}
}

// TestImages_BrokenConnection: an error within the first bytes does not pass for the end of a layer.
func TestImages_BrokenConnection(t *testing.T) {
	layer := Layer{Size: 100, Annotations: map[string]string{titleKey: "install"}}
	_, err := Artifact{Layers: []Layer{layer}}.Images(func(string) (io.ReadCloser, error) {
		return io.NopCloser(iotest.TimeoutReader(strings.NewReader("apiVersion"))), nil
	})
	if !errors.Is(err, iotest.ErrTimeout) {
		t.Errorf("got %v", err)
	}
}

func TestArtifact_WithParts(t *testing.T) {
	const manifest, index = `"mediaType":"application/vnd.oci.image.manifest.v1+json"`, `"mediaType":"application/vnd.oci.image.index.v1+json"`
	stored := map[string]string{
		"pods":   `{"layers":[{"digest":"pods.yaml"}]}`,
		"nested": `{"manifests":[{` + manifest + `,"digest":"pods"}]}`,
		"loop":   `{"manifests":[{` + index + `,"digest":"loop"}]}`,
	}
	readStored := func(digest string) ([]byte, error) {
		if stored[digest] == "" {
			return nil, io.ErrUnexpectedEOF
		}
		return []byte(stored[digest]), nil
	}

	for _, c := range []struct {
		entry  string
		layers int
		err    error
	}{
		{manifest + `,"digest":"image","platform":{"os":"linux"}`, 0, nil},
		{manifest + `,"digest":"attestation","platform":{"os":"unknown"},"artifactType":"x"`, 0, nil},
		{`"mediaType":"application/vnd.oci.image.layer.v1.tar","digest":"cache"`, 0, nil},
		{manifest + `,"digest":"pods"`, 1, nil},
		{manifest + `,"digest":"pods","platform":{"os":"linux"},"artifactType":"x"`, 1, nil},
		{index + `,"digest":"nested"`, 1, nil},
		{index + `,"digest":"loop"`, 0, errTooManyParts},
		{manifest + `,"digest":"lost"`, 0, io.ErrUnexpectedEOF},
	} {
		a, err := ArtifactOf([]byte(`{"manifests":[{` + c.entry + `}]}`))
		if err != nil {
			t.Fatal(err)
		}
		a, err = a.WithParts(readStored)
		if len(a.Layers) != c.layers || !errors.Is(err, c.err) {
			t.Errorf("%s: got %+v, %v", c.entry, a, err)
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
