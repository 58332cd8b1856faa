package seed

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	ocilayout "github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/validate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"
)

const (
	layerSize = 10_000
	partSize  = 1000
)

// agent lists images, sends their content, and asks a disk for it.
type agent struct {
	refs    []string
	images  []registrytest.Image
	content map[string][]byte
	sent    int // bytes
	cutAt   int // the connection is lost after so many bytes; 0: never
	has     map[string]bool
	list    []*seedv1.ListSeedResponse // nil: all images
}

// newAgent returns an agent with an image of two layers for each ref.
func newAgent(refs ...string) *agent {
	a := &agent{refs: refs, content: map[string][]byte{}, has: map[string]bool{}}
	for i := range uint64(len(refs)) {
		img := registrytest.NewImage(i, registrytest.Bytes(2*i, layerSize), registrytest.Bytes(2*i+1, layerSize))
		if i == 0 { // like a Helm chart, it does not state its media type
			img.Manifest.Content = bytes.Replace(img.Manifest.Content, []byte(`"mediaType":"`+img.Manifest.MediaType+`",`), nil, 1)
			img.Manifest.Digest = registry.DigestOf(img.Manifest.Content)
		}
		a.images = append(a.images, img)
		for _, b := range append(img.Blobs, img.Manifest.Content) {
			a.content[registry.DigestOf(b)] = b
		}
	}
	return a
}

func (a *agent) layer(image, n int) string { return registry.DigestOf(a.images[image].Blobs[1+n]) }

// stream returns messages, and then an error or the end.
type stream[T any] struct {
	grpc.ClientStream
	messages []*T
	err      error
}

func (s *stream[T]) Recv() (*T, error) {
	if len(s.messages) == 0 {
		if s.err != nil {
			return nil, s.err
		}
		return nil, io.EOF
	}
	m := s.messages[0]
	s.messages = s.messages[1:]
	return m, nil
}

func (a *agent) lacking() (list []*seedv1.ListSeedResponse) {
	if a.list != nil {
		return a.list
	}
	for i, img := range a.images {
		m := img.Manifest
		root := &catalogv1.Descriptor{MediaType: m.MediaType, Digest: m.Digest, Size: int64(len(m.Content))}
		image := &seedv1.ListSeedResponse{Ref: a.refs[i], Root: root, Tagged: true, Manifests: []*catalogv1.Descriptor{root}}
		for _, b := range img.Blobs {
			if digest := registry.DigestOf(b); !a.has[digest] {
				image.Blobs = append(image.Blobs, &catalogv1.Descriptor{Digest: digest, Size: int64(len(b))})
			}
		}
		list = append(list, image)
	}
	return list
}

func (a *agent) ListSeed(context.Context, *seedv1.ListSeedRequest, ...grpc.CallOption) (seedv1.SeedService_ListSeedClient, error) {
	return &stream[seedv1.ListSeedResponse]{messages: a.lacking()}, nil
}

func (a *agent) ReadSeed(_ context.Context, req *seedv1.ReadSeedRequest, _ ...grpc.CallOption) (seedv1.SeedService_ReadSeedClient, error) {
	content, ok := a.content[req.GetDigest()]
	if !ok {
		return nil, status.Error(codes.NotFound, "the registry has lost it")
	}
	s := &stream[seedv1.ReadSeedResponse]{}
	for part := range slices.Chunk(content[req.GetOffset():], partSize) {
		if a.cutAt > 0 && a.sent >= a.cutAt {
			s.err = status.Error(codes.Unavailable, "connection lost")
			break
		}
		a.sent += len(part)
		s.messages = append(s.messages, &seedv1.ReadSeedResponse{Data: part})
	}
	return s, nil
}

// importing asks for each blob in one part, and reports the result before the next question.
type importing struct {
	stream[seedv1.ImportSeedResponse]
	agent *agent
	asked []*seedv1.ImportSeedResponse
}

func (a *agent) ImportSeed(context.Context, ...grpc.CallOption) (seedv1.SeedService_ImportSeedClient, error) {
	s := &importing{agent: a}
	for _, image := range a.lacking() {
		for _, b := range image.GetBlobs() {
			s.asked = append(s.asked, &seedv1.ImportSeedResponse{Kind: seedv1.ImportSeedResponse_KIND_READ, Ref: image.GetRef(), Blob: b, Length: b.GetSize()})
		}
	}
	s.messages = slices.Clone(s.asked)
	return s, nil
}

func (s *importing) Send(answer *seedv1.ImportSeedRequest) error {
	result := &seedv1.ImportSeedResponse{Kind: seedv1.ImportSeedResponse_KIND_DAMAGED, Ref: s.asked[0].GetRef(), Blob: s.asked[0].GetBlob()}
	if s.asked = s.asked[1:]; answer.GetAbsent() {
		return nil
	}
	if digest := result.GetBlob().GetDigest(); registry.DigestOf(answer.GetData()) == digest {
		result.Kind, s.agent.has[digest] = seedv1.ImportSeedResponse_KIND_IMPORTED, true
	}
	s.messages = slices.Insert(s.messages, 0, result)
	return nil
}

func (a *agent) job(dir string) *Job { return &Job{Agent: a, Dir: dir, Progress: func(_, _ int64) {}} }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// readable checks with go-containerregistry that a layout has complete images with these names, and that each file in
// blobs has its digest.
func readable(t *testing.T, dir string, want ...string) {
	t.Helper()
	index, err := ocilayout.ImageIndexFromPath(dir)
	must(t, err)
	list, err := index.IndexManifest()
	must(t, err)
	var got []string
	for _, m := range list.Manifests {
		img, err := index.Image(m.Digest)
		must(t, err)
		layers, err := img.Layers()
		must(t, err)
		for _, l := range layers {
			must(t, validate.Layer(l, validate.Fast))
		}
		got = append(got, m.Annotations["org.opencontainers.image.ref.name"])
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("index.json of %s: -want +got\n%s", dir, diff)
	}
	files, err := filepath.Glob(filepath.Join(dir, "blobs", "*", "*"))
	must(t, err)
	for _, file := range files {
		content, err := os.ReadFile(file)
		must(t, err)
		if digests.Hex(registry.DigestOf(content)) != filepath.Base(file) {
			t.Errorf("%s does not have its digest", file)
		}
	}
}

// named checks that each problem of a document has some words.
func named(t *testing.T, doc view.Seed, problems ...[]string) {
	t.Helper()
	if len(doc.Problems) != len(problems) {
		t.Fatalf("want %d problems:\n%s", len(problems), doc.Text(view.Style{}))
	}
	lines := strings.Split(doc.Text(view.Style{}), "\n")
	for i, words := range problems {
		for _, word := range words {
			if !strings.Contains(lines[i], word) {
				t.Errorf("%q does not say %q", lines[i], word)
			}
		}
	}
}

func TestExport_Resumes(t *testing.T) {
	for _, damaged := range []bool{false, true} {
		a, dir := newAgent("app/web:2", "app/web:1"), filepath.Join(t.TempDir(), "seed")
		a.cutAt = 2*layerSize + layerSize/2
		if _, err := a.job(dir).Export(t.Context(), "hq/gd", nil); status.Code(err) != codes.Unavailable {
			t.Fatalf("got %v", err)
		}
		readable(t, dir, "app/web:2")
		want := 0
		for _, content := range a.content {
			want += len(content)
		}
		if damaged { // as after a power failure
			partial := filepath.Join(dir, tempDir, digests.Hex(a.layer(1, 0)))
			content, err := os.ReadFile(partial)
			must(t, errors.Join(err, os.WriteFile(partial, make([]byte, len(content)), 0o644)))
			want += layerSize
		}
		a.cutAt = 0
		doc, err := a.job(dir).Export(t.Context(), "hq/gd", nil)
		must(t, err)
		readable(t, dir, "app/web:2", "app/web:1")
		if a.sent != want || doc.Copied.Blobs != 2 || doc.Present.Blobs != 4 {
			t.Errorf("%d bytes were sent, want %d: %+v", a.sent, want, doc)
		}
		if _, err := os.Stat(filepath.Join(dir, tempDir)); err == nil {
			t.Error("the directory of partial files is left")
		}
	}
}

func TestExport_FullDisk(t *testing.T) {
	a, first := newAgent("app/web:4", "app/web:3", "app/web:2", "app/web:1"), t.TempDir()
	job, free := a.job(first), 3*layerSize+layerSize/2
	job.write = func(f *os.File, p []byte) (int, error) {
		if free -= len(p); free < 0 {
			return 0, &os.PathError{Op: "write", Path: f.Name(), Err: syscall.ENOSPC}
		}
		return f.Write(p)
	}
	doc, err := job.Export(t.Context(), "hq/gd", nil)
	must(t, err)
	readable(t, first, "app/web:4")
	if diff := cmp.Diff([]string{"app/web:3", "app/web:2", "app/web:1"}, doc.LeftRefs); diff != "" || doc.Left.Blobs != 7 {
		t.Errorf("%+v: %s", doc, diff)
	}

	// The inventory was carried through Windows.
	inventory, err := os.ReadFile(filepath.Join(first, InventoryFile))
	copied := filepath.Join(t.TempDir(), "first.txt")
	must(t, errors.Join(err, os.WriteFile(copied, append([]byte("\ufeff"), bytes.ReplaceAll(inventory, []byte("\n"), []byte("\r\n"))...), 0o644)))
	var second string
	for _, after := range []string{first, copied} {
		second = t.TempDir()
		rest, err := a.job(second).Export(t.Context(), "hq/gd", []string{after})
		must(t, err)
		readable(t, second, "app/web:2", "app/web:1")
		if rest.Copied != doc.Left || rest.Left.Blobs > 0 {
			t.Errorf("after %s: %+v, want %+v", after, rest, doc.Left)
		}
	}
	for i, left := range []int{5, 0} {
		doc, _, err := a.job([]string{second, first}[i]).Import(t.Context())
		if err != nil || doc.Left.Blobs != left || len(doc.Problems) > 0 {
			t.Errorf("import %d: %+v, %v", i, doc, err)
		}
	}
}

func TestExport_NamesWhatItCannotRead(t *testing.T) {
	a, dir := newAgent("app/lost:1", "app/bad:1", "app/good:1"), t.TempDir()
	delete(a.content, a.layer(0, 0))
	a.content[a.layer(1, 1)] = make([]byte, layerSize)
	doc, err := a.job(dir).Export(t.Context(), "hq/gd", nil)
	must(t, err)
	readable(t, dir, "app/good:1")
	named(t, doc, []string{"app/lost:1", a.layer(0, 0), "has lost it"}, []string{"app/bad:1", a.layer(1, 1), "does not match"})
}

// TestExport_SomePlatforms: other programs could not read an index that lacks platforms, so its images are listed.
func TestExport_SomePlatforms(t *testing.T) {
	a, dir := newAgent("app/web:1", "app/web:1"), t.TempDir()
	index := registrytest.NewIndex(a.images[0].Manifest, a.images[1].Manifest)
	a.content[index.Digest] = index.Content
	a.list = a.lacking()[:1]
	a.list[0].Manifests = append(a.list[0].Manifests, &catalogv1.Descriptor{MediaType: index.MediaType, Digest: index.Digest, Size: int64(len(index.Content))})
	_, err := a.job(dir).Export(t.Context(), "hq/gd", nil)
	must(t, err)
	readable(t, dir, "")
}

func TestImport_NamesDamagedFiles(t *testing.T) {
	a, dir := newAgent("app/a:1", "app/b:1", "app/c:1"), t.TempDir()
	_, err := a.job(dir).Export(t.Context(), "hq/gd", nil)
	file := func(image, n int) string { return filepath.Join(dir, blobPath(a.layer(image, n))) }
	elsewhere := filepath.Join(t.TempDir(), "layer")
	must(t, errors.Join(err,
		os.WriteFile(file(0, 0), make([]byte, layerSize), 0o644), os.Truncate(file(0, 1), 100), os.Remove(file(1, 0)),
		os.Remove(file(1, 1)), os.Mkdir(file(1, 1), 0o755), os.Rename(file(2, 0), elsewhere), os.Symlink(elsewhere, file(2, 0)),
		os.WriteFile(filepath.Join(dir, "blobs", "sha256", "._"+digests.Hex(a.layer(2, 1))), []byte("macOS"), 0o644),
		os.WriteFile(filepath.Join(dir, "blobs", "Thumbs.db"), nil, 0o644), os.Truncate(filepath.Join(dir, "index.json"), 5)))
	doc, refused, err := a.job(dir).Import(t.Context())
	must(t, err)
	named(t, doc, []string{file(0, 0), "damaged"}, []string{file(0, 1), "100 bytes instead of 10000"}, []string{file(1, 0), "missing"},
		[]string{file(1, 1), "not a regular file"}, []string{file(2, 0), "can't be read"})
	if refused || doc.Copied.Blobs != 4 || doc.Left != (view.SeedBlobs{Blobs: 5, Bytes: 5 * layerSize}) {
		t.Errorf("got %+v", doc)
	}
}

func TestWrongPaths(t *testing.T) {
	a, other := newAgent("app/web:1"), t.TempDir()
	index := filepath.Join(other, "index.json")
	must(t, os.WriteFile(index, []byte(`{"manifests":[]}`), 0o644))
	export := func(dir string, after ...string) error {
		_, err := a.job(dir).Export(t.Context(), "hq/gd", after)
		return err
	}
	_, _, notLayout := a.job(other).Import(t.Context())
	for want, err := range map[string]error{
		"that fanoutctl did not write": export(other),
		"the disk is mounted":          export(filepath.Join(other, "disk", "seed")),
		"is not a list of blobs":       export(t.TempDir(), index),
		"is not an OCI layout":         notLayout,
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// FuzzInventory: whatever a file has, only digests are read from it.
func FuzzInventory(f *testing.F) {
	f.Add([]byte(registry.DigestOf(nil) + "\r\n"))
	f.Add([]byte("sha256:../../etc\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		name := filepath.Join(t.TempDir(), InventoryFile)
		must(t, os.WriteFile(name, data, 0o644))
		found, _ := readInventory(name)
		for digest := range found {
			if !digests.Valid(digest) {
				t.Errorf("%q is read as a digest", digest)
			}
		}
	})
}

// flip changes one bit of a file.
func flip(t *testing.T, file string) {
	t.Helper()
	content, err := os.ReadFile(file)
	must(t, err)
	content[len(content)/2] ^= 1
	must(t, os.WriteFile(file, content, 0o644))
}

// TestExport_ReplacesDamagedFiles: a file counts only with the right content, on this disk and on earlier ones.
func TestExport_ReplacesDamagedFiles(t *testing.T) {
	a, dir := newAgent("app/web:2", "app/web:1"), t.TempDir()
	_, err := a.job(dir).Export(t.Context(), "hq/gd", nil)
	must(t, err)
	flip(t, filepath.Join(dir, blobPath(a.layer(0, 1))))
	flip(t, filepath.Join(dir, blobPath(a.images[1].Manifest.Digest)))
	for _, after := range [][]string{{dir}, nil} {
		to := dir
		if after != nil {
			to = t.TempDir()
		}
		doc, err := a.job(to).Export(t.Context(), "hq/gd", after)
		must(t, err)
		text := doc.Text(view.Style{})
		if doc.Copied != (view.SeedBlobs{Blobs: 1, Bytes: layerSize}) || len(doc.Problems) > 0 || !strings.Contains(text, digests.Hex(a.layer(0, 1))) {
			t.Errorf("after %q: %s", after, text)
		}
	}
	readable(t, dir, "app/web:2", "app/web:1")
}

// TestExport_DockerFormat: some programs ignore all entries of index.json that don't have a media type of the OCI.
func TestExport_DockerFormat(t *testing.T) {
	a, dir := newAgent("app/web:list", "app/web:image"), t.TempDir()
	a.list = a.lacking()
	list := registrytest.NewIndex(a.images[0].Manifest)
	list.Content = bytes.Replace(list.Content, []byte(registry.MediaTypeOCIIndex), []byte(registry.MediaTypeDockerList), 1)
	image := bytes.Replace(a.images[1].Manifest.Content, []byte(registry.MediaTypeOCIManifest), []byte(registry.MediaTypeDockerManifest), 1)
	add := func(mediaType string, content []byte) *catalogv1.Descriptor {
		a.content[registry.DigestOf(content)] = content
		return &catalogv1.Descriptor{MediaType: mediaType, Digest: registry.DigestOf(content), Size: int64(len(content))}
	}
	a.list[0].Manifests = append(a.list[0].Manifests, add(registry.MediaTypeDockerList, list.Content))
	a.list[1].Manifests = []*catalogv1.Descriptor{add(registry.MediaTypeDockerManifest, image)}
	_, err := a.job(dir).Export(t.Context(), "hq/gd", nil)
	must(t, err)
	index, err := ocilayout.ImageIndexFromPath(dir)
	must(t, err)
	entries, err := index.IndexManifest()
	must(t, err)
	got := map[string][]string{}
	for _, m := range entries.Manifests {
		name, digest := m.Annotations["org.opencontainers.image.ref.name"], m.Digest
		if m.MediaType == registry.MediaTypeOCIIndex {
			inner, err := index.ImageIndex(m.Digest)
			must(t, err)
			children, err := inner.IndexManifest()
			must(t, err)
			digest = children.Manifests[0].Digest
		}
		got[name] = append(got[name], string(m.MediaType)+" "+digest.String())
	}
	want := map[string][]string{
		"app/web:list": {registry.MediaTypeDockerList + " " + registry.DigestOf(list.Content),
			registry.MediaTypeOCIIndex + " " + a.images[0].Manifest.Digest},
		"app/web:image": {registry.MediaTypeDockerManifest + " " + registry.DigestOf(image),
			registry.MediaTypeOCIIndex + " " + registry.DigestOf(image)},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("-want +got\n%s", diff)
	}
}

// TestGroupOfDisk: exports and imports name the group that a disk was written for.
func TestGroupOfDisk(t *testing.T) {
	a, dir := newAgent("app/web:1"), t.TempDir()
	_, err := a.job(dir).Export(t.Context(), "hq/gd/sz", nil)
	must(t, err)
	for group, other := range map[string]bool{"hq/gd": true, "hq/gd/fs": true, "hq/gd/sz": false, "hq/gd/sz/port": false} {
		job := a.job(dir)
		job.Group = group
		doc, _, err := job.Import(t.Context())
		if text := doc.Text(view.Style{}); err != nil || doc.OtherGroup != other || !strings.Contains(text, "written for hq/gd/sz") ||
			strings.Contains(text, "No blob has to come") == other {
			t.Errorf("the import at %s says %q, %v", group, text, err)
		}
	}
	a.has = nil
	for _, after := range [][]string{{dir}, nil} { // in this order, since the second export labels dir
		to := dir
		if after != nil {
			to = t.TempDir()
		}
		doc, err := a.job(to).Export(t.Context(), "hq/hn", after)
		if text := doc.Text(view.Style{}); err != nil || !strings.Contains(text, "hq/gd/sz") {
			t.Errorf("an export after %q says %q, %v", after, text, err)
		}
	}
}

// TestImport_DiskWithoutGroup: a disk of version 0.3.0 does not say which group it is for.
func TestImport_DiskWithoutGroup(t *testing.T) {
	a, dir := newAgent("app/web:1"), t.TempDir()
	_, err := a.job(dir).Export(t.Context(), "hq/gd/sz", nil)
	must(t, errors.Join(err, os.Remove(filepath.Join(dir, groupsFile))))
	job := a.job(dir)
	job.Group = "hq/gd"
	doc, _, err := job.Import(t.Context())
	if err != nil || doc.OtherGroup || doc.Copied.Blobs != 3 || !strings.Contains(doc.Text(view.Style{}), "into hq/gd.") {
		t.Errorf("got %+v, %v", doc, err)
	}
}
