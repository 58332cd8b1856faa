package agent

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// oddArtifact has unusual white space and an unknown field, which must be preserved.
func oddArtifact(layerType string, layers ...string) (img registrytest.Image) {
	describe := func(mediaType, content string) string {
		img.Blobs = append(img.Blobs, []byte(content))
		return fmt.Sprintf(`{"mediaType": %q, "digest": %q, "size": %d}`, mediaType, registry.DigestOf([]byte(content)), len(content))
	}
	var described []string
	for _, l := range layers {
		described = append(described, describe(layerType, l))
	}
	content := fmt.Appendf(nil, `{ "schemaVersion":2,
	"mediaType" : %q, "artifactType": "application/vnd.example.policy", "x-unknown":[1,  2], "config": %s,
"layers":[%s]
}

`, registry.MediaTypeOCIManifest, describe("application/vnd.oci.empty.v1+json", "{}"), strings.Join(described, " ,"))
	img.Manifest = registry.Manifest{MediaType: registry.MediaTypeOCIManifest, Content: content, Digest: registry.DigestOf(content)}
	return img
}

// startThreeMasters returns the members of headquarters, a province and its city.
func startThreeMasters(t *testing.T) []*site {
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq"},
		spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	return []*site{all["hq-a"], all["hq-b"], all["hq-c"], all["gd-a"], all["sz-a"]}
}

// Every kind of content arrives byte for byte and with its media type, at whichever master it was pushed.
func TestContent(t *testing.T) { inWorld(t, testContent) }

func testContent(t *testing.T) {
	sites, pushed := startThreeMasters(t), map[string]registry.Manifest{}
	push := func(at int, ref string, img registrytest.Image) {
		sites[at].push(ref, img)
		pushed[ref] = img.Manifest
	}
	base := registrytest.Bytes(1, 4<<10)
	docker, zstd := registrytest.NewDockerImage(1, base), registrytest.NewImage(1, base)
	push(0, "app/artifact:1", oddArtifact("text/plain", "allow all"))
	push(1, "app/artifact:none", oddArtifact(""))
	push(2, "app/artifact:hollow", oddArtifact("text/plain", ""))
	push(0, "app/types:zstd", zstd)
	push(0, "app/types:"+catalog.SignatureTags(zstd.Manifest.Digest)[0],
		oddArtifact("application/vnd.dev.cosign.simplesigning.v1+json", `{"critical": 1}`))
	push(1, "app/types:gzip", oddArtifact("application/vnd.oci.image.layer.v1.tar+gzip", "one", "two"))
	push(2, "app/types:docker", docker)
	const listType = "application/vnd.docker.distribution.manifest.list.v2+json"
	list := bytes.Replace(registrytest.NewIndex(docker.Manifest).Content, []byte(registry.MediaTypeOCIIndex), []byte(listType), 1)
	push(2, "app/types:list", registrytest.Image{
		Manifest: registry.Manifest{MediaType: listType, Content: list, Digest: registry.DigestOf(list)}})
	derived := registrytest.NewImage(2, base, registrytest.Bytes(2, 1<<10))
	push(1, "app/types:derived", derived)
	push(2, "other/derived:1", derived)
	for i := range 20 {
		push(1, fmt.Sprint("app/tags:", i), zstd)
	}
	for ref, want := range pushed {
		for _, s := range sites {
			s.waitServes(ref, want.Digest)
			if got, err := s.registry.Resolve(t.Context(), refOf(ref).Repository, refOf(ref).Tag); got.GetMediaType() != want.MediaType {
				t.Errorf("%s serves %s as %v: %v", s.name, ref, got, err)
			}
		}
	}

	// A layer that the city has in a repository of its own does not cross its link.
	city, own := sites[4], registrytest.Bytes(3, 4*chatter)
	city.push("local/base:1", registrytest.NewImage(3, own))
	eventually(t, "the city knows its own image", func() error { return checkContains(city.log.String(), "content was indexed", "local/base:1") })
	carried := startLinkMeter(t, sites[3].linkTo(city))
	city.waitServes("app/onbase:1", sites[1].push("app/onbase:1", registrytest.NewImage(4, own, base)))
	carried(0, 0)
}

// Referrers arrive wherever and whenever they are pushed, and return to a list that a client has overwritten.
func TestContent_Referrers(t *testing.T) { inWorld(t, testContentReferrers) }

func testContentReferrers(t *testing.T) {
	const repo = "app/signed"
	sites, img, part := startThreeMasters(t), image(1<<10, 1), image(1<<10, 1)
	a, b, c, subject := sites[0], sites[1], sites[2], img.Manifest
	everywhere := func(subject registry.Manifest, referrers ...registry.Manifest) {
		t.Helper()
		for _, s := range sites {
			s.waitReferrers(repo, subject, referrers...)
		}
	}
	b.push(repo+":1", img)
	all := []registry.Manifest{b.sign(repo, subject, "at once")}
	everywhere(subject, all...)
	a.waitDeliveredEverywhere(repo+":1", subject.Digest)
	all = append(all, a.sign(repo, subject, "at two masters"), b.sign(repo, subject, "at the same time"))
	everywhere(subject, all...)
	all = append(all, c.sign(repo, subject, "by a client that read the list too early"))
	c.overwriteReferrers(repo, subject, all[3])
	everywhere(subject, all...)
	a.waitDeliveredEverywhere(repo+":1", subject.Digest)
	sites[4].overwriteReferrers(repo, subject)
	everywhere(subject, all...)

	c.pushByDigest(repo, part)
	c.waitDeliveredEverywhere(repo+":index", c.pushIndex(repo, "index", part.Manifest))
	sbom := a.sign(repo, part.Manifest, "of a platform")
	everywhere(part.Manifest, sbom)
	everywhere(sbom, b.sign(repo, sbom, "of a referrer"))
	everywhere(part.Manifest, sbom)
}
