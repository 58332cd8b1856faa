package registry_test

import (
	"bufio"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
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

// TestEmbedded_CopyOfUpload: the file of an upload becomes the blob, so a layer needs its space once. But if another
// request has the upload open, the blob is a copy, which that request can't change.
func TestEmbedded_CopyOfUpload(t *testing.T) {
	for _, isOpen := range []bool{false, true} {
		dir := t.TempDir()
		s := newSignedRegistry(t, registry.EmbeddedConfig{Dir: dir})
		none := registry.Manifest{}
		content := registry.Manifest{MediaType: "application/octet-stream", Content: layer(1)}
		digest := registry.DigestOf(content.Content)

		header, _ := s.send(http.MethodPost, "/v2/"+repo+"/blobs/uploads/", none, http.StatusAccepted)
		header, _ = s.send(http.MethodPatch, strings.TrimPrefix(header.Get("Location"), s.URL()), content, http.StatusAccepted)
		location := strings.TrimPrefix(header.Get("Location"), s.URL())

		// The file stays open, so that no other file gets its inode.
		file, err := os.Open(filepath.Join(dir, "data/docker/registry/v2/repositories", repo, "_uploads",
			header.Get("Docker-Upload-UUID"), "data"))
		must(t, err)
		defer file.Close()

		finishWrite := func() {}
		if isOpen {
			finishWrite = beginWrite(t, s.Addr().String(), location)
		}
		s.send(http.MethodPut, location+"&digest="+digest, none, http.StatusCreated)
		finishWrite()

		upload, err := file.Stat()
		must(t, err)
		blob, err := os.Stat(dataFile(dir, digest))
		must(t, err)
		if isCopy := !os.SameFile(upload, blob); isCopy != isOpen {
			t.Errorf("the upload was open: %v, and the blob is a copy: %v", isOpen, isCopy)
		}
		if blob.Size() != int64(len(content.Content)) {
			t.Errorf("the upload was open: %v, and the blob has grown to %d bytes", isOpen, blob.Size())
		}
	}
}

// beginWrite sends a request to an upload, and returns when the registry waits for its body. finish sends the body, and
// waits for the response.
func beginWrite(t *testing.T, addr, location string) (finish func()) {
	conn, err := net.Dial("tcp", addr)
	must(t, err)
	t.Cleanup(func() { conn.Close() })

	responses := bufio.NewReader(conn)
	exchange := func(text string) (status int) {
		_, err := io.WriteString(conn, text)
		must(t, err)
		resp, err := http.ReadResponse(responses, nil)
		must(t, err)
		must(t, resp.Body.Close())
		return resp.StatusCode
	}

	head := "PATCH " + location + " HTTP/1.1\r\nHost: " + addr + "\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n"
	if status := exchange(head); status != http.StatusContinue {
		t.Fatalf("the registry answers with %d before the body", status)
	}
	return func() { exchange("more") }
}
