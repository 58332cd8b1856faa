package registry_test

import (
	"bytes"
	"context"
	"crypto/sha512"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	inner "github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// signedRegistry is an embedded registry with an image to sign. Its methods send plain requests, like a client that
// relies on the referrers API.
type signedRegistry struct {
	*registry.Embedded
	t       *testing.T
	own     *registry.Client // in the registry's process, like the agent's
	subject registry.Manifest
	// api is the path of the subject's referrers, and tag is its fallback tag.
	api, tag string
}

func newSignedRegistry(t *testing.T, cfg registry.EmbeddedConfig) *signedRegistry {
	e := embedded(t, cfg)
	own, err := e.Client(registry.Config{})
	must(t, err)
	t.Cleanup(own.CloseIdle)

	img := registrytest.NewImage(1)
	registrytest.Push(t, own, repo, "v1", img)
	pushBlob(t, own, repo, []byte("{}"))
	return &signedRegistry{
		Embedded: e,
		t:        t,
		own:      own,
		subject:  img.Manifest,
		api:      "/v2/" + repo + "/referrers/" + img.Manifest.Digest,
		tag:      registry.FallbackTag(img.Manifest.Digest),
	}
}

func (s *signedRegistry) signature(note string) registry.Manifest {
	return registrytest.NewArtifact("application/signature", note, &s.subject).Manifest
}

// send sends a request, and reports an error unless the response has the wanted status.
func (s *signedRegistry) send(method, path string, m registry.Manifest, want int) (http.Header, []byte) {
	s.t.Helper()
	req, err := http.NewRequestWithContext(s.t.Context(), method, s.URL()+path, bytes.NewReader(m.Content))
	must(s.t, err)
	req.Header.Set("Content-Type", m.MediaType)
	req.Header.Set("Accept", registry.MediaTypeOCIIndex)
	req.Header.Set("User-Agent", "signer")
	req.Close = true
	resp, err := http.DefaultClient.Do(req)
	must(s.t, err)
	body, err := io.ReadAll(resp.Body)
	must(s.t, errors.Join(err, resp.Body.Close()))

	if resp.StatusCode != want {
		s.t.Errorf("%s %s: got %s, want %d: %.300s", method, path, resp.Status, want, body)
	}
	return resp.Header, body
}

func (s *signedRegistry) put(reference string, m registry.Manifest) http.Header {
	s.t.Helper()
	header, _ := s.send(http.MethodPut, "/v2/"+repo+"/manifests/"+reference, m, http.StatusCreated)
	return header
}

func (s *signedRegistry) push(manifests ...registry.Manifest) {
	s.t.Helper()
	for _, m := range manifests {
		s.put(m.Digest, m)
	}
}

func (s *signedRegistry) delete(digest string) {
	s.t.Helper()
	s.send(http.MethodDelete, "/v2/"+repo+"/manifests/"+digest, registry.Manifest{}, http.StatusAccepted)
}

func (s *signedRegistry) get(path string, want int) (http.Header, []byte) {
	s.t.Helper()
	return s.send(http.MethodGet, path, registry.Manifest{}, want)
}

// entries returns the entries of the index at path, and the path of the next page.
func (s *signedRegistry) entries(path string) (_ []inner.Referrer, next string) {
	s.t.Helper()
	header, body := s.get(path, http.StatusOK)
	var index struct{ Manifests []inner.Referrer }
	must(s.t, json.Unmarshal(body, &index))
	if index.Manifests == nil || header.Get("Content-Type") != registry.MediaTypeOCIIndex {
		s.t.Fatalf("%s is not an index: %.300s", path, body)
	}
	next = strings.TrimSuffix(strings.TrimPrefix(header.Get("Link"), "<"), `>; rel="next"`)
	return index.Manifests, next
}

// requireAt checks that the index at path lists exactly these manifests, and returns the number of its pages.
func (s *signedRegistry) requireAt(path string, manifests ...registry.Manifest) (pages int) {
	s.t.Helper()
	var got, want []string
	for next := path; next != ""; pages++ {
		var page []inner.Referrer
		page, next = s.entries(next)
		for _, entry := range page {
			got = append(got, entry.Digest)
		}
	}
	for _, m := range manifests {
		want = append(want, m.Digest)
	}

	slices.Sort(got)
	slices.Sort(want)
	if diff := cmp.Diff(want, got); diff != "" {
		s.t.Fatalf("%s (-want +got):\n%s", path, diff)
	}
	return pages
}

// requireListed checks that both the API and the fallback tag list exactly these referrers.
func (s *signedRegistry) requireListed(referrers ...registry.Manifest) {
	s.t.Helper()
	s.requireAt(s.api, referrers...)
	if tagPath := "/v2/" + repo + "/manifests/" + s.tag; len(referrers) == 0 {
		s.get(tagPath, http.StatusNotFound)
	} else {
		s.requireAt(tagPath, referrers...)
	}
}

// replaced returns m with a text in its content replaced.
func replaced(m registry.Manifest, old, replacement string) registry.Manifest {
	m.Content = bytes.ReplaceAll(m.Content, []byte(old), []byte(replacement))
	m.Digest = registry.DigestOf(m.Content)
	return m
}

func TestReferrersAPI_PushAndDelete(t *testing.T) {
	s := newSignedRegistry(t, registry.EmbeddedConfig{})
	a, b := s.signature("a"), s.signature("b")
	s.requireListed()

	if got := s.put(a.Digest, a).Get("OCI-Subject"); got != s.subject.Digest {
		t.Errorf("OCI-Subject is %q", got)
	}
	s.push(a)
	s.put("tagged", b)
	s.requireListed(a, b)

	s.delete("tagged")
	s.requireListed(a, b)
	s.delete(a.Digest)
	s.requireListed(b)
	s.delete(b.Digest)
	s.requireListed()
}

func TestReferrersAPI_RefusedPushIsNotListed(t *testing.T) {
	s := newSignedRegistry(t, registry.EmbeddedConfig{})
	incomplete := replaced(s.signature("a"), registry.DigestOf([]byte("{}")), registry.DigestOf([]byte("missing")))
	s.send(http.MethodPut, "/v2/"+repo+"/manifests/"+incomplete.Digest, incomplete, http.StatusBadRequest)
	s.requireListed()
}

func TestReferrersAPI_SubjectComesLater(t *testing.T) {
	dir := t.TempDir()
	s := newSignedRegistry(t, registry.EmbeddedConfig{Dir: dir, Grace: grace})
	later := registrytest.NewImage(2)
	signature := registrytest.NewArtifact("application/signature", "early", &later.Manifest).Manifest

	// A repeated push starts the grace period of the list again.
	s.push(signature)
	age(t, dir, 2*grace)
	s.push(signature)
	collect(t, s.Embedded)

	registrytest.Push(t, s.own, repo, "v2", later)
	age(t, dir, 2*grace)
	collect(t, s.Embedded)
	s.requireAt("/v2/"+repo+"/referrers/"+later.Manifest.Digest, signature)
}

// A fallback tag holds only half of a SHA-512 digest.
func TestReferrersAPI_LongSubject(t *testing.T) {
	s := newSignedRegistry(t, registry.EmbeddedConfig{})
	long := fmt.Sprintf("sha512:%x", sha512.Sum512(s.subject.Content))
	half := long[:len(long)-64]
	signature := replaced(s.signature("a"), s.subject.Digest, long)
	s.push(signature)
	s.requireAt("/v2/"+repo+"/referrers/"+long, signature)
	s.requireAt("/v2/" + repo + "/referrers/" + half + strings.Repeat("0", 64))
}

func TestReferrersAPI_ConcurrentPushes(t *testing.T) {
	shared := registry.EmbeddedConfig{Dir: t.TempDir()}
	members := []*signedRegistry{newSignedRegistry(t, shared), newSignedRegistry(t, shared)}

	var all []registry.Manifest
	var pushes sync.WaitGroup
	for i := range 24 {
		s := members[i%2]
		m := s.signature(fmt.Sprint(i))
		all = append(all, m)
		pushes.Go(func() { s.push(m) })
	}
	pushes.Wait()
	members[0].requireListed(all...)
}

// A client that writes the fallback tag itself may have read it before another push.
func TestReferrersAPI_OutdatedList(t *testing.T) {
	s := newSignedRegistry(t, registry.EmbeddedConfig{})
	a, b := s.signature("a"), s.signature("b")
	s.push(a, b)

	outdated := registrytest.NewIndex(a)
	if got := s.put(s.tag, outdated).Get("Docker-Content-Digest"); got != outdated.Digest {
		t.Errorf("the response names %s", got)
	}
	s.requireListed(a, b)
	must(t, s.own.PutManifest(t.Context(), repo, s.tag, registrytest.NewIndex(b)))
	s.requireListed(a, b)
}

// ORAS deletes the list that it has replaced, even if the registry has put all its entries back.
func TestReferrersAPI_ReplacedListIsDeleted(t *testing.T) {
	s := newSignedRegistry(t, registry.EmbeddedConfig{})
	a, b := s.signature("a"), s.signature("b")
	s.push(a, b)
	old, err := s.own.Manifest(t.Context(), repo, s.tag)
	must(t, err)
	list, err := inner.ParseFallbackIndex(old)
	must(t, err)
	list.Remove([]string{b.Digest})
	withoutB, err := list.Manifest()
	must(t, err)

	s.put(s.tag, withoutB)
	s.delete(old.Digest)
	s.requireListed(a, b)
}

// An earlier version has stored whatever clients wrote into the fallback tag.
func TestReferrersAPI_ExistingList(t *testing.T) {
	s := newSignedRegistry(t, registry.EmbeddedConfig{})
	stays, gone := s.signature("stays"), s.signature("gone")
	unrelated := registrytest.NewArtifact("application/signature", "no subject", nil).Manifest
	for _, m := range []registry.Manifest{stays, gone, unrelated} {
		_, err := s.own.PutReferrer(t.Context(), repo, m)
		must(t, err)
	}
	must(t, s.own.PutManifest(t.Context(), repo, s.tag, registrytest.NewIndex(stays, gone, unrelated, stays)))
	must(t, s.own.DeleteManifest(t.Context(), repo, gone.Digest))

	got, _ := s.entries(s.api)
	want := []inner.Referrer{{
		MediaType:    registry.MediaTypeOCIManifest,
		Digest:       stays.Digest,
		Size:         int64(len(stays.Content)),
		ArtifactType: "application/signature",
		Annotations:  map[string]string{"note": "stays"},
	}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("referrers (-want +got):\n%s", diff)
	}
}

func TestReferrersAPI_OtherContentUnderTheTag(t *testing.T) {
	s := newSignedRegistry(t, registry.EmbeddedConfig{})
	registrytest.Push(t, s.own, repo, s.tag, registrytest.NewImage(2))
	signature := s.signature("a")
	if s.put(signature.Digest, signature).Get("OCI-Subject") != "" {
		t.Error("the registry claims to list the referrer")
	}
	s.get(s.api, http.StatusNotFound)
}

func TestReferrersAPI_FilterAndPages(t *testing.T) {
	s := newSignedRegistry(t, registry.EmbeddedConfig{})
	var signatures, sboms []registry.Manifest
	for i := range 3 {
		signatures = append(signatures, s.signature(fmt.Sprint(i)))
		sboms = append(sboms, replaced(signatures[i], "application/signature", "application/spdx+json"))
	}
	all := slices.Concat(signatures, sboms)
	s.push(all...)

	for _, tt := range []struct {
		query string
		want  []registry.Manifest
		pages int
	}{
		{"", all, 1},
		{"?n=2", all, 3},
		{"?artifactType=application/spdx%2Bjson", sboms, 1},
		{"?artifactType=application/spdx+json&n=2", sboms, 2},
		{"?artifactType=other", nil, 1},
	} {
		if pages := s.requireAt(s.api+tt.query, tt.want...); pages != tt.pages {
			t.Errorf("%q has %d pages, want %d", tt.query, pages, tt.pages)
		}
		header, _ := s.get(s.api+tt.query, http.StatusOK)
		if isFiltered := header.Get("OCI-Filters-Applied") == "artifactType"; isFiltered != strings.Contains(tt.query, "Type") {
			t.Errorf("%q: the response says that it is filtered: %t", tt.query, isFiltered)
		}
	}
}

// The annotations of all referrers fit neither into the fallback tag nor on one page.
func TestReferrersAPI_LargeAnnotations(t *testing.T) {
	s := newSignedRegistry(t, registry.EmbeddedConfig{})
	a, b := s.signature(strings.Repeat("a", 3<<20)), s.signature(strings.Repeat("b", 3<<20))
	s.push(a, b)
	s.requireAt("/v2/"+repo+"/manifests/"+s.tag, a, b)
	if pages := s.requireAt(s.api, a, b); pages != 2 {
		t.Errorf("there are %d pages", pages)
	}
}

func TestReferrersAPI_FullList(t *testing.T) {
	s := newSignedRegistry(t, registry.EmbeddedConfig{})
	fits := replaced(s.signature("a"), "application/signature", strings.Repeat("a", 3<<20))
	surplus := replaced(s.signature("b"), "application/signature", strings.Repeat("b", 3<<20))
	s.push(fits)

	s.send(http.MethodPut, "/v2/"+repo+"/manifests/"+surplus.Digest, surplus, http.StatusBadRequest)
	_, err := s.own.Resolve(t.Context(), repo, surplus.Digest)
	wantIs(t, err, registry.ErrNotFound)
	s.requireListed(fits)
}

func TestReferrersAPI_Statuses(t *testing.T) {
	s := newSignedRegistry(t, registry.EmbeddedConfig{Private: "fanout/held"})
	unknown := registry.DigestOf(nil)
	registrytest.Push(t, s.own, "fanout/held", "", registrytest.NewArtifact("application/signature", "staged", &s.subject))

	s.get("/v2/fanout/held/referrers/"+s.subject.Digest, http.StatusNotFound)
	s.requireAt("/v2/other/referrers/" + unknown)
	s.requireAt(s.api + "?ns=hq")
	s.get("/v2/"+repo+"/referrers/"+unknown+"?ns=hq", http.StatusNotFound)
	s.send(http.MethodDelete, s.api, registry.Manifest{}, http.StatusMethodNotAllowed)
	for _, wrong := range []string{"0", "?n=0", "?n=many", "?last=latest"} {
		s.get(s.api+wrong, http.StatusBadRequest)
	}

	// With the API, the agent's sweeps would have to ask for the referrers of each image.
	if has, err := s.own.HasReferrersAPI(t.Context(), repo, unknown); has || err != nil {
		t.Errorf("HasReferrersAPI in the registry's process is %t, %v", has, err)
	}
}

// The receiver learns of the changed list, also if the referrer has a tag. The list is written before the referrer.
func TestReferrersAPI_Notifies(t *testing.T) {
	url, events := hookServer(t, registry.ParseDistribution, "", 0)
	s := newSignedRegistry(t, registry.EmbeddedConfig{HookURL: url})
	next(t, events) // of the subject

	s.put("tagged", s.signature("a"))
	for _, tag := range []string{s.tag, "tagged"} {
		if got := next(t, events); got.Tag != tag || got.UserAgent != "signer" {
			t.Fatalf("got %+v, want a push of %s", got, tag)
		}
	}
}

// missingManifests is a source of content on demand that has only manifests.
type missingManifests func(reference string) (registry.Manifest, error)

func (f missingManifests) Manifest(_ context.Context, _, reference string) (registry.Manifest, error) {
	return f(reference)
}

func (missingManifests) Blob(context.Context, string, string) (io.ReadSeekCloser, error) {
	return nil, registry.ErrNotFound
}

func TestReferrersAPI_OnDemand(t *testing.T) {
	remote, unreachable := registrytest.NewImage(2).Manifest, registrytest.NewImage(3).Manifest
	published := registrytest.NewArtifact("application/signature", "published", &remote).Manifest
	local := registrytest.NewArtifact("application/signature", "local", &remote).Manifest
	s := newSignedRegistry(t, registry.EmbeddedConfig{Missing: missingManifests(func(tag string) (registry.Manifest, error) {
		switch tag {
		case registry.FallbackTag(remote.Digest):
			return inner.ReferrersIndex(remote.Digest, []registry.Manifest{published})
		case registry.FallbackTag(unreachable.Digest):
			return registry.Manifest{}, &inner.Miss{Reason: "the link is down", Temporary: true}
		}
		return registry.Manifest{}, registry.ErrNotFound
	})})

	api := "/v2/" + repo + "/referrers/"
	s.requireAt(s.api)
	s.requireAt(api+remote.Digest+"?artifactType=application/signature", published)
	s.push(local)
	s.requireAt(api+remote.Digest, published, local)

	if _, body := s.get(api+unreachable.Digest, http.StatusServiceUnavailable); !bytes.Contains(body, []byte("the link is down")) {
		t.Errorf("the reason is missing: %s", body)
	}
}
