// This file has helpers that build and push images, and check what a registry serves.

package integration

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

func reference(t testing.TB, s *site, ref string) name.Reference {
	t.Helper()
	r, err := name.ParseReference(s.reg+"/"+ref, name.Insecure)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func image(t testing.TB, size, layers int64) ggcr.Image {
	t.Helper()
	img, err := random.Image(size, layers, random.WithSource(newSource()))
	if err != nil {
		t.Fatal(err)
	}
	return img
}

type source struct{ *rand.Rand }

func (s source) Seed(int64) {}

func (s source) Int63() int64 { return s.Int64() }

func newSource() source { return source{rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))} }

func push(t testing.TB, s *site, ref string, img ggcr.Image) string {
	t.Helper()
	if err := remote.Write(reference(t, s, ref), img); err != nil {
		t.Fatal(err)
	}
	d, err := img.Digest()
	if err != nil {
		t.Fatal(err)
	}
	return d.String()
}

// waitServes waits until a site's registry shows a digest under a ref, and checks that all content below it is
// there and correct.
func waitServes(t testing.TB, s *site, ref, digest string) {
	t.Helper()
	eventually(t, fmt.Sprintf("%s shows %s", s.name, ref), func() error { return checkServes(t, s, ref, digest) })
	requireIntact(t, s, reference(t, s, ref).Context().RepositoryStr(), digest)
}

func checkGone(t testing.TB, s *site, ref string) error {
	_, err := remote.Head(reference(t, s, ref))
	var te *transport.Error
	if errors.As(err, &te) && te.StatusCode == http.StatusNotFound {
		return nil
	}
	return fmt.Errorf("%s still shows %s (%v)", s.name, ref, err)
}

// everyManifest accepts all types of manifests, so that the registry converts none.
var everyManifest = strings.Join([]string{
	string(types.OCIManifestSchema1), string(types.OCIImageIndex), string(types.DockerManifestSchema2), string(types.DockerManifestList),
}, ", ")

// read requests content from a registry over plain HTTP, so that no library can change the bytes.
func (s *site) read(repo, kind, reference string) (body []byte, mediaType string, err error) {
	req, err := http.NewRequest(http.MethodGet, "http://"+s.reg+"/v2/"+repo+"/"+kind+"/"+reference, nil)
	if err != nil {
		return nil, "", err
	}
	req.Header.Set("Accept", everyManifest)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, "", err
	}
	defer resp.Body.Close()
	if body, err = io.ReadAll(resp.Body); err != nil {
		return nil, "", err
	}
	if resp.StatusCode != http.StatusOK {
		return nil, "", fmt.Errorf("%s %s of %s at %s: %s", kind, reference, repo, s.name, resp.Status)
	}
	if got := digestOf(body); strings.HasPrefix(reference, "sha256:") && got != reference {
		return nil, "", fmt.Errorf("%s %s of %s at %s has content %s", kind, reference, repo, s.name, got)
	}
	return body, resp.Header.Get("Content-Type"), nil
}

func digestOf(b []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(b)) }

// readAll reads everything under a tag or digest. It returns the registry's responses by name. Those of manifests
// begin with their media type.
func (s *site) readAll(repo, reference string) (map[string]string, error) {
	found := map[string]string{}
	todo := []string{reference}
	for len(todo) > 0 {
		body, mediaType, err := s.read(repo, "manifests", todo[0])
		if err != nil {
			return nil, err
		}
		found["manifest "+todo[0]] = mediaType + "\n" + string(body)
		todo = todo[1:]
		var m struct {
			Config            *ggcr.Descriptor
			Layers, Manifests []ggcr.Descriptor
		}
		if err := json.Unmarshal(body, &m); err != nil {
			return nil, err
		}
		for _, d := range m.Manifests {
			todo = append(todo, d.Digest.String())
		}
		if m.Config != nil {
			m.Layers = append(m.Layers, *m.Config)
		}
		for _, d := range m.Layers {
			if body, _, err = s.read(repo, "blobs", d.Digest.String()); err != nil {
				return nil, err
			}
			found["blob "+d.Digest.String()] = string(body)
		}
	}
	return found, nil
}

// raw is a manifest as bytes.
type raw struct {
	mediaType types.MediaType
	content   string
}

func (r raw) RawManifest() ([]byte, error) { return []byte(r.content), nil }

func (r raw) MediaType() (types.MediaType, error) { return r.mediaType, nil }

func (r raw) digest() string { return digestOf([]byte(r.content)) }

func repository(t testing.TB, s *site, repo string) name.Repository {
	t.Helper()
	r, err := name.NewRepository(s.reg+"/"+repo, name.Insecure)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// artifact pushes blobs and an OCI manifest that refers to them. The first blob is the config. If the tag is
// empty, the manifest is pushed by its digest.
func artifact(t testing.TB, s *site, repo, tag, more string, mediaType types.MediaType, blobs ...string) string {
	t.Helper()
	var descs []string
	for i, b := range blobs {
		mt := mediaType
		if i == 0 {
			mt = "application/vnd.oci.empty.v1+json"
		}
		if err := remote.WriteLayer(repository(t, s, repo), static.NewLayer([]byte(b), mt)); err != nil {
			t.Fatal(err)
		}
		descs = append(descs, fmt.Sprintf(`{"mediaType": %q, "digest": %q, "size": %d}`, mt, digestOf([]byte(b)), len(b)))
	}
	// The unusual white space and the unknown field must be preserved.
	m := raw{types.OCIManifestSchema1, fmt.Sprintf("{ \"schemaVersion\":2,\n\t\"mediaType\" : %q, %s \"x-unknown\":[1,  2], \"config\": %s,\n\"layers\":[%s]\n}\n\n",
		types.OCIManifestSchema1, more, descs[0], strings.Join(descs[1:], " ,"))}
	ref := repo + "@" + m.digest()
	if tag != "" {
		ref = repo + ":" + tag
	}
	if err := remote.Put(reference(t, s, ref), m); err != nil {
		t.Fatal(err)
	}
	return m.digest()
}

// sign pushes a referrer of a manifest like a client: by its digest, and into the fallback tag if the registry has no
// referrers API.
func sign(t testing.TB, s *site, repo, subject, words string) string {
	t.Helper()
	body, mediaType, err := s.read(repo, "manifests", subject)
	if err != nil {
		t.Fatal(err)
	}
	more := fmt.Sprintf(`"artifactType": "application/vnd.example.signature", "subject": {"mediaType": %q, "digest": %q, "size": %d},`, mediaType, subject, len(body))
	return artifact(t, s, repo, "", more, "application/vnd.example.signature.v1", "{}", words)
}

// largeAtOnce is how many large blobs an agent receives at the same time.
const largeAtOnce = 4

// tryPush pushes an image until one of these registries has acknowledged it.
func tryPush(t testing.TB, ref string, img ggcr.Image, at ...*site) error {
	var err error
	deadline := time.Now().Add(waitLimit)
	for i := 0; time.Now().Before(deadline); i++ {
		err = remote.Write(reference(t, at[i%len(at)], ref), img, remote.WithRetryBackoff(remote.Backoff{Duration: 50 * time.Millisecond, Steps: 2}))
		if err == nil {
			return nil
		}
	}
	return fmt.Errorf("%s: no registry took it: %w", ref, err)
}

// pushes records what registries have acknowledged.
type pushes struct {
	t  testing.TB
	wg sync.WaitGroup

	mu    sync.Mutex
	acked map[string]string // ref → digest
	bytes int64             // of blobs
}

// push pushes an image in the background.
func (p *pushes) push(ref string, img ggcr.Image, at ...*site) {
	p.wg.Go(func() { p.now(ref, img, at...) })
}

func (p *pushes) now(ref string, img ggcr.Image, at ...*site) {
	digest, err := img.Digest()
	if err == nil {
		err = tryPush(p.t, ref, img, at...)
	}
	m, merr := img.Manifest()
	if err != nil || merr != nil {
		p.t.Error(err, merr)
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.acked[ref] = digest.String()
	for _, d := range append(slices.Clone(m.Layers), m.Config) {
		p.bytes += d.Size
	}
}

// watchNeverOlder polls a ref at some sites until stop is called. It fails the test if a site shows an older
// digest after a newer one.
func watchNeverOlder(t testing.TB, sites map[string]*site, ref string, order map[string]int) (stop func()) {
	done := make(chan struct{})
	var pollers sync.WaitGroup
	for _, s := range sites {
		r := reference(t, s, ref)
		pollers.Go(func() {
			newest := -1
			for {
				select {
				case <-done:
					return
				case <-time.After(5 * time.Millisecond):
				}
				d, err := remote.Head(r, remote.WithRetryBackoff(remote.Backoff{Duration: 20 * time.Millisecond, Steps: 1}))
				if err != nil {
					continue // killed, or not there yet
				}
				at, known := order[d.Digest.String()]
				if !known || at < newest {
					t.Errorf("%s shows %s, push %d, after push %d", s.name, d.Digest, at, newest)
					return
				}
				newest = at
			}
		})
	}
	return func() { close(done); pollers.Wait() }
}

// requireComplete checks that a site shows a digest under a ref and has all content below it.
func requireComplete(t testing.TB, s *site, ref, digest string) {
	t.Helper()
	if err := checkServes(t, s, ref, digest); err != nil {
		t.Errorf("%s: %s: %v", s.name, ref, err)
	}
	requireIntact(t, s, reference(t, s, ref).Context().RepositoryStr(), digest)
}

// requireIntact reads a manifest and everything below it at a site, each blob once, and verifies the digests.
func requireIntact(t testing.TB, s *site, repo, digest string) {
	t.Helper()
	ref := repo + "@" + digest
	d, err := remote.Get(reference(t, s, ref)) // it verifies the digest
	if err != nil {
		t.Errorf("%s: %s: %v", s.name, ref, err)
		return
	}
	switch {
	case d.MediaType.IsIndex():
		var index ggcr.IndexManifest
		if err := json.Unmarshal(d.Manifest, &index); err != nil {
			t.Fatal(err)
		}
		for _, child := range index.Manifests {
			requireIntact(t, s, repo, child.Digest.String())
		}
	case d.MediaType.IsImage():
		img, err := d.Image()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := img.RawConfigFile(); err != nil { // it verifies the digest
			t.Errorf("%s: config of %s: %v", s.name, ref, err)
		}
		layers, err := img.Layers()
		if err != nil {
			t.Fatal(err)
		}
		for _, l := range layers {
			content, err := l.Compressed()
			if err == nil {
				_, err = io.Copy(io.Discard, content) // likewise, at the end
				err = errors.Join(err, content.Close())
			}
			if err != nil {
				t.Errorf("%s: layer of %s: %v", s.name, ref, err)
			}
		}
	}
}

// servedDigest returns the digest that a site shows under a ref, or nothing, and reports whether its registry
// has answered. It makes a single request, so that it can be called often.
func (s *site) servedDigest(ctx context.Context, ref string) (digest string, answered bool) {
	repo, tag, _ := strings.Cut(ref, ":")
	req, err := http.NewRequestWithContext(ctx, http.MethodHead, "http://"+s.reg+"/v2/"+repo+"/manifests/"+tag, nil)
	if err != nil {
		s.t.Error(err)
		return "", false
	}
	req.Header.Set("Accept", everyManifest)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", false
	}
	defer resp.Body.Close()
	return resp.Header.Get("Docker-Content-Digest"), resp.StatusCode == http.StatusOK || resp.StatusCode == http.StatusNotFound
}

// pullImage returns an image as a site shows it.
func pullImage(t testing.TB, s *site, ref string) ggcr.Image {
	t.Helper()
	img, err := remote.Image(reference(t, s, ref))
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// markedImage returns an image with one layer that consists of marks.
func markedImage(t testing.TB, size int) ggcr.Image {
	t.Helper()
	b := &bytes.Buffer{}
	for i := 0; b.Len() < size; i++ {
		fmt.Fprintf(b, "%s %d %d\n", mark, i, time.Now().UnixNano())
	}
	return withLayers(t, empty.Image, static.NewLayer(b.Bytes(), types.OCILayer))
}

// waitComplete waits until a site shows a digest under a tag and all content below it matches its digests.
func waitComplete(t testing.TB, s *site, repo, tag, digest string) {
	t.Helper()
	eventually(t, fmt.Sprintf("%s shows %s:%s", s.name, repo, tag), func() error {
		body, _, err := s.read(repo, "manifests", tag)
		if err != nil {
			return err
		}
		if got := digestOf(body); got != digest {
			return fmt.Errorf("it shows %s", got)
		}
		_, err = s.readAll(repo, tag)
		return err
	})
}

// generated is a layer that does not compress and that no registry has. Its bytes come from a seed.
type generated struct {
	seed byte
	size int64
	hash ggcr.Hash
}

func generate(t testing.TB, seed byte, size int64) *generated {
	l := &generated{seed: seed, size: size}
	h := sha256.New()
	if _, err := io.Copy(h, l.reader()); err != nil {
		t.Fatal(err)
	}
	l.hash = ggcr.Hash{Algorithm: "sha256", Hex: hex.EncodeToString(h.Sum(nil))}
	return l
}

func (l *generated) Digest() (ggcr.Hash, error) { return l.hash, nil }

func (l *generated) DiffID() (ggcr.Hash, error) { return l.hash, nil }

func (l *generated) Size() (int64, error) { return l.size, nil }

func (l *generated) MediaType() (types.MediaType, error) { return types.OCIUncompressedLayer, nil }

func (l *generated) Compressed() (io.ReadCloser, error) { return io.NopCloser(l.reader()), nil }

func (l *generated) Uncompressed() (io.ReadCloser, error) { return l.Compressed() }

func generatedImage(t testing.TB, seed byte, size int64, layers int) ggcr.Image {
	img := mutate.MediaType(empty.Image, types.OCIManifestSchema1)
	for i := range layers {
		var err error
		if img, err = mutate.AppendLayers(img, generate(t, seed+byte(i), size)); err != nil {
			t.Fatal(err)
		}
	}
	return img
}

func checkServes(t testing.TB, s *site, ref, digest string) error {
	r := reference(t, s, ref)
	url := "http://" + s.reg + "/v2/" + r.Context().RepositoryStr() + "/manifests/" + r.Identifier()
	req, err := http.NewRequest(http.MethodHead, url, nil) // package remote would need two requests
	if err != nil {
		return err
	}
	req.Header.Set("Accept", everyManifest)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if got := resp.Header.Get("Docker-Content-Digest"); resp.StatusCode != http.StatusOK || got != digest {
		return fmt.Errorf("it answers %s and shows %q", resp.Status, got)
	}
	return nil
}

// pushManyTags pushes many tags of one image. Each adds a record to every raft log, but no blob.
func pushManyTags(t testing.TB, at *site, repo string, n int) (digest, last string) {
	t.Helper()
	img := image(t, 1<<10, 1)
	digest = push(t, at, repo+":0", img)
	for i := 1; i < n; i++ {
		last = fmt.Sprintf("%s:%d", repo, i)
		if err := remote.Put(reference(t, at, last), img); err != nil {
			t.Fatal(err)
		}
	}
	return digest, last
}

// manifestOver pushes blobs and returns a manifest that refers to them. The first blob is the config. The
// manifest has unusual white space, which must be preserved.
func manifestOver(t *testing.T, h *realHarbor, repo, more, mediaType string, blobs ...string) raw {
	t.Helper()
	var descs []string
	for i, b := range blobs {
		mt := types.MediaType(mediaType)
		if i == 0 {
			mt = "application/vnd.oci.empty.v1+json"
		}
		if err := remote.WriteLayer(h.reference(repo+":x").Context(), static.NewLayer([]byte(b), mt), h.auth()); err != nil {
			t.Fatal(err)
		}
		descs = append(descs, fmt.Sprintf(`{"mediaType": %q, "digest": %q, "size": %d}`, mt, digestOf([]byte(b)), len(b)))
	}
	return raw{types.OCIManifestSchema1, fmt.Sprintf("{ \"schemaVersion\":2,\n\t\"mediaType\" : %q, %s \"config\": %s,\n\"layers\":[%s]\n}\n\n",
		types.OCIManifestSchema1, more, descs[0], strings.Join(descs[1:], " ,"))}
}

func layer(t testing.TB, size int64) ggcr.Layer {
	t.Helper()
	l, err := random.Layer(size, types.OCILayer, random.WithSource(newSource()))
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// withLayers adds layers to an image.
func withLayers(t testing.TB, img ggcr.Image, layers ...ggcr.Layer) ggcr.Image {
	t.Helper()
	img, err := mutate.AppendLayers(img, layers...)
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// verifyContent reads a manifest and everything below it that was not read in its repository yet, and verifies it.
func (s *site) verifyContent(ref, digest string, proved map[string]bool) (n int64, err error) {
	repo, _, _ := strings.Cut(ref, ":")
	if proved[repo+digest] {
		return 0, nil
	}
	body, _, err := s.read(repo, "manifests", digest)
	if err != nil {
		return 0, err
	}
	var m struct {
		Config struct{ Digest string }
		Layers []struct{ Digest string }
	}
	if err := json.Unmarshal(body, &m); err != nil {
		return 0, err
	}
	for _, d := range append(m.Layers, m.Config) {
		if proved[repo+d.Digest] {
			continue
		}
		body, _, err := s.read(repo, "blobs", d.Digest)
		if err != nil {
			return n, err
		}
		proved[repo+d.Digest] = true
		n += int64(len(body))
	}
	proved[repo+digest] = true
	return n, nil
}
