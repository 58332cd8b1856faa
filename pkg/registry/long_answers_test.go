package registry_test

import (
	"bytes"
	"net/http"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry"
)

// TestEmbedded_AnswersWithRequestedDigest: a response names a blob by the algorithm of its request.
func TestEmbedded_AnswersWithRequestedDigest(t *testing.T) {
	blobs := embedded(t, registry.EmbeddedConfig{}).URL() + "/v2/" + repo + "/blobs/"
	ask := func(method, url string, body []byte, wantDigest string) (location string) {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), method, url, bytes.NewReader(body))
		must(t, err)
		resp, err := http.DefaultClient.Do(req)
		must(t, err)
		defer resp.Body.Close()
		if got := resp.Header.Get("Docker-Content-Digest"); got != wantDigest {
			t.Errorf("%s %s: status %d with digest %q", method, url, resp.StatusCode, got)
		}
		return resp.Header.Get("Location")
	}
	content := layer(1)
	long := longDigest(content)
	ask(http.MethodHead, blobs+long, nil, "")
	upload := ask(http.MethodPost, blobs+"uploads/", nil, "")
	if location := ask(http.MethodPut, upload+"&digest="+long, content, long); !strings.HasSuffix(location, long) {
		t.Errorf("the blob is at %s", location)
	}
	for _, digest := range []string{long, registry.DigestOf(content)} {
		ask(http.MethodHead, blobs+digest, nil, digest)
		ask(http.MethodGet, blobs+digest, nil, digest)
	}
}
