package integration

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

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

// all reads everything under a tag or digest. It returns the registry's responses by name. Those of manifests
// begin with their media type.
func (s *site) all(repo, reference string) (map[string]string, error) {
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

func (r raw) RawManifest() ([]byte, error)        { return []byte(r.content), nil }
func (r raw) MediaType() (types.MediaType, error) { return r.mediaType, nil }
func (r raw) digest() string                      { return digestOf([]byte(r.content)) }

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

// sign pushes a referrer of a manifest like a client: by its digest, then the fallback tag.
func sign(t testing.TB, s *site, repo, subject, words string) string {
	t.Helper()
	body, mediaType, err := s.read(repo, "manifests", subject)
	if err != nil {
		t.Fatal(err)
	}
	more := fmt.Sprintf(`"artifactType": "application/vnd.example.signature", "subject": {"mediaType": %q, "digest": %q, "size": %d},`, mediaType, subject, len(body))
	return artifact(t, s, repo, "", more, "application/vnd.example.signature.v1", "{}", words)
}
