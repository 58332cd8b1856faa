package registry_test

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestEmbedded_UnusualManifests: the registry stores manifests that break the specification, since other registries
// accept them too.
func TestEmbedded_UnusualManifests(t *testing.T) {
	s := newSignedRegistry(t, registry.EmbeddedConfig{})
	signature := s.signature("a")
	index := registrytest.NewIndex(s.subject)
	untyped := registry.Manifest{Content: s.subject.Content}
	for name, m := range map[string]registry.Manifest{
		"a type without a slash":         replaced(signature, "application/signature", "signature"),
		"an empty config without a type": replaced(signature, `"artifactType": "application/signature",`, ""),
		"a subject without a type":       registrytest.NewArtifact("application/signature", "a", &untyped).Manifest,
		"an image with null entries":     replaced(s.subject, `"schemaVersion"`, `"manifests": null, "schemaVersion"`),
		"an index with null layers":      replaced(index, `"schemaVersion"`, `"layers": null, "schemaVersion"`),
	} {
		if slices.Contains([]string{signature.Digest, s.subject.Digest, index.Digest}, m.Digest) {
			t.Fatalf("%s: nothing was replaced in %s", name, m.Content)
		}
		s.put("client", m)
		must(t, s.own.PutManifest(t.Context(), repo, "agent", m))

		got, err := s.own.Manifest(t.Context(), repo, m.Digest)
		if err != nil || got.MediaType != m.MediaType {
			t.Errorf("%s is served as %q, %v", name, got.MediaType, err)
		}
	}

	ambiguous := replaced(s.subject, `"schemaVersion"`, `"manifests": [], "schemaVersion"`)
	s.send(http.MethodPut, "/v2/"+repo+"/manifests/client", ambiguous, http.StatusBadRequest)
}

// TestEmbedded_StoresOnlyWhatItCollects: the storage has no file of a kind that the collector of this or an earlier
// version does not know.
func TestEmbedded_StoresOnlyWhatItCollects(t *testing.T) {
	dir := t.TempDir()
	s := newSignedRegistry(t, registry.EmbeddedConfig{Dir: dir})

	signature := s.signature("a")
	s.push(signature)
	s.send(http.MethodPut, "/v2/"+repo+"/manifests/"+longDigest(signature.Content), signature, http.StatusBadRequest)
	for _, content := range [][]byte{layer(1), {}} {
		_, err := s.own.PushBlob(t.Context(), repo, longDigest(content), registrytest.Whole(content))
		must(t, err)
		_, err = os.Stat(dataFile(dir, registry.DigestOf(content)))
		must(t, err)
	}

	must(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		isUnknown := strings.Contains(path, "/_referrers/") || strings.Contains(path, "/blobs/sha512/")
		if err == nil && !d.IsDir() && isUnknown {
			t.Errorf("the storage has %s", path)
		}
		return err
	}))
}

// TestCollect_UploadLeftUnderLongDigest: a collection removes an upload that a crash has left under its SHA-512 digest,
// unless the client has pushed it again.
func TestCollect_UploadLeftUnderLongDigest(t *testing.T) {
	s := newSharedLayer(t)
	leave := func(content []byte) (dir string) {
		sum := strings.TrimPrefix(longDigest(content), "sha512:")
		dir = filepath.Join(s.dir, "data", "docker", "registry", "v2", "blobs", "sha512", sum[:2], sum)
		must(t, os.MkdirAll(dir, 0o777))
		must(t, os.WriteFile(filepath.Join(dir, "data"), content, 0o600))
		return dir
	}
	abandoned := leave(layer(2))
	leave(layer(3))
	age(t, s.dir, 2*grace)

	_, err := s.c.PushBlob(t.Context(), firstRepo, longDigest(layer(3)), registrytest.Whole(layer(3)))
	must(t, err)
	blob, err := os.Stat(dataFile(s.dir, registry.DigestOf(layer(3))))
	must(t, err)
	if time.Since(blob.ModTime()) > grace {
		t.Error("the blob that was pushed again looks unused")
	}

	s.collectTwice(t)
	_, err = os.Stat(abandoned)
	wantIs(t, err, fs.ErrNotExist)
	whole(t, s.c, secondRepo, "v1")
}

// TestEmbedded_CopyOfUpload: a client's upload is stored as a copy, and Admit is asked for the space of both. The
// agent's upload needs its space once.
func TestEmbedded_CopyOfUpload(t *testing.T) {
	dir := t.TempDir()
	type admission struct {
		bytes  int64
		upload *os.File // It stays open, so that no other file gets its inode.
	}
	admitted := make(chan admission, 1)
	admit := func(_ context.Context, bytes int64, _ bool) error {
		uploads, _ := filepath.Glob(filepath.Join(dir, "data/docker/registry/v2/repositories", repo, "_uploads/*/data"))
		upload, err := os.Open(strings.Join(uploads, ""))
		admitted <- admission{bytes, upload}
		return err
	}
	e := embedded(t, registry.EmbeddedConfig{Dir: dir, Admit: admit})
	own, err := e.Client(registry.Config{})
	must(t, err)
	t.Cleanup(own.CloseIdle)

	for _, tt := range []struct {
		name    string
		client  *registry.Client
		content []byte
		files   int
	}{
		{"the agent", own, layer(1), 1},
		{"a client", client(t, registry.Config{URL: e.URL()}), layer(2), 2},
	} {
		pushBlob(t, tt.client, repo, tt.content)
		got := <-admitted
		defer got.upload.Close()
		if want := int64(tt.files * len(tt.content)); got.bytes != want {
			t.Errorf("%s: Admit was asked for %d bytes, want %d", tt.name, got.bytes, want)
		}

		upload, err := got.upload.Stat()
		must(t, err)
		blob, err := os.Stat(dataFile(dir, registry.DigestOf(tt.content)))
		must(t, err)
		if isCopy := !os.SameFile(upload, blob); isCopy != (tt.files == 2) {
			t.Errorf("%s: the blob is a copy of the upload: %v", tt.name, isCopy)
		}
	}
}

// TestEmbedded_AdmitsTheCopy: the request that completes an upload is refused if the disk has filled up since its last byte.
func TestEmbedded_AdmitsTheCopy(t *testing.T) {
	var isFull atomic.Bool
	s := newSignedRegistry(t, registry.EmbeddedConfig{Admit: func(context.Context, int64, bool) error {
		if isFull.Load() {
			return errors.New("the disk is full")
		}
		return nil
	}})

	none := registry.Manifest{}
	header, _ := s.send(http.MethodPost, "/v2/"+repo+"/blobs/uploads/", none, http.StatusAccepted)
	header, _ = s.send(http.MethodPatch, strings.TrimPrefix(header.Get("Location"), s.URL()),
		registry.Manifest{MediaType: "application/octet-stream", Content: layer(1)}, http.StatusAccepted)
	complete := strings.TrimPrefix(header.Get("Location"), s.URL()) + "&digest=" + registry.DigestOf(layer(1))

	isFull.Store(true)
	s.send(http.MethodPut, complete, none, http.StatusInsufficientStorage)
	isFull.Store(false)
	s.send(http.MethodPut, complete, none, http.StatusCreated)
}
