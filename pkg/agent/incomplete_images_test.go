package agent

import (
	"cmp"
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/registry"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestIncomplete: of an image of which a clean-up deleted a part, publish and the site name that part.
func TestIncomplete(t *testing.T) { inWorld(t, testIncomplete) }

func testIncomplete(t *testing.T) {
	hq := runTree(t, map[string]*gate{"hq": newGate(t, embeddedRegistry(t))}, "hq")["hq"]
	index := func(repo string) (arm string) {
		entry := func(arch string) map[string]any {
			d := hq.putArtifact(repo, "", nil, layerWithRightSize([]byte(arch)))
			return map[string]any{"mediaType": d.GetMediaType(), "digest": d.GetDigest(),
				"size": d.GetSize(), "platform": map[string]any{"os": "linux", "architecture": arch}}
		}
		amd64, arm64 := entry("amd64"), entry("arm64")
		hq.putRaw(repo, "1", registry.MediaTypeOCIIndex, map[string]any{"manifests": []any{amd64, arm64}})
		return arm64["digest"].(string)
	}
	for repo, c := range map[string]struct{ kind, digest, want string }{
		"app/platform": {kind: "manifests", want: "platform linux/arm64, %s"},
		"app/layer":    {kind: "blobs", digest: registry.DigestOf([]byte("arm64")), want: "a layer of platform linux/arm64, %s"},
		"app/config":   {kind: "blobs", digest: registry.DigestOf([]byte("{}")), want: "the config of platform linux/"},
	} {
		arm := index(repo)
		digest, ref := cmp.Or(c.digest, arm), refOf(repo+":1")
		hq.request(http.MethodDelete, "/v2/"+repo+"/"+c.kind+"/"+digest, "", nil)
		_, err := hq.admin.PublishHere(t.Context(), ref, &adminv1.PublishRequest{}, "user/test")
		want := strings.ReplaceAll(c.want, "%s", digest)
		if !errors.As(err, new(*causes.IncompleteError)) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", ref, err, want)
		}
		if trouble := hq.explainer.Explain(ref, err); trouble.GetCause() != "image-incomplete" || !strings.Contains(trouble.GetSummary(), want) {
			t.Errorf("%s: %v", ref, trouble)
		}
	}
}

// TestPublish_PartMissing: if the registry has lost a part of an image, publish fails and asks for another
// push.
func TestPublish_PartMissing(t *testing.T) { inWorld(t, testPublishPartMissing) }

func testPublishPartMissing(t *testing.T) {
	g := newGate(t, embeddedRegistry(t))
	g.lost = true
	hq := runTree(t, map[string]*gate{"hq": g}, "hq")["hq"]
	ref, err := name.ParseReference(hq.reg+"/app/a:1", name.Insecure)
	must(t, err)
	img, err := random.Image(64, 1)
	must(t, err)
	must(t, remote.Write(ref, img, viaTestNetwork(t)))
	g.refuseRequests(func(r *http.Request) bool {
		return r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/manifests/sha256:")
	})
	_, err = hq.admin.PublishHere(t.Context(), refOf("app/a:1"), &adminv1.PublishRequest{}, "user/test")
	if st := status.Convert(err); st.Code() != codes.FailedPrecondition ||
		!strings.Contains(st.Message(), "lacks the manifest sha256:") ||
		!strings.Contains(st.Message(), "push the image again") {
		t.Errorf("%v", err)
	}
}
