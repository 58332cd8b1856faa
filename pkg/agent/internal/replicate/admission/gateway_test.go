package admission

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
)

// oneManifest is a registry that has the tag 1 in every repository, and fails for the tag broken.
type oneManifest struct{ Registry }

func (oneManifest) Manifest(_ context.Context, _, reference string) (registry.Manifest, error) {
	switch reference {
	case "1":
		return registry.Manifest{Content: []byte("{}")}, nil
	case "broken":
		return registry.Manifest{}, registry.ErrUnavailable
	}
	return registry.Manifest{}, registry.ErrNotFound
}

func TestGateway(t *testing.T) {
	g := &gateway{registry: oneManifest{}, repository: "app/web", password: "secret"}
	statusOf := func(method, path, password string) int {
		request := httptest.NewRequest(method, path, nil)
		request.SetBasicAuth(gatewayUser, password)
		recorder := httptest.NewRecorder()
		g.ServeHTTP(recorder, request)
		return recorder.Code
	}

	for _, tt := range []struct {
		method, path, password string
		want                   int
	}{
		{http.MethodGet, "/v2/app/web/manifests/1", "secret", http.StatusOK},
		{http.MethodGet, "/v2/app/web/manifests/1", "", http.StatusUnauthorized},
		{http.MethodPut, "/v2/app/web/manifests/1", "secret", http.StatusMethodNotAllowed},
		{http.MethodGet, "/v2/app/web/manifests/2", "secret", http.StatusNotFound},
		{http.MethodGet, "/v2/app/pay/manifests/1", "secret", http.StatusNotFound},
		{http.MethodGet, "/v2/app/web/manifests/../../pay/manifests/1", "secret", http.StatusNotFound},
		{http.MethodGet, "/v2/app/web/blobs/1", "secret", http.StatusNotFound},
	} {
		if got := statusOf(tt.method, tt.path, tt.password); got != tt.want || g.failure() != nil {
			t.Errorf("%+v: got %d, and the failure %v", tt, got, g.failure())
		}
	}

	// A verifier that fails now has not refused the image.
	statusOf(http.MethodGet, "/v2/app/web/manifests/broken", "secret")
	if !errors.Is(g.failure(), registry.ErrUnavailable) {
		t.Errorf("the failure is %v", g.failure())
	}
}

func TestOutputIsBounded(t *testing.T) {
	output := new(tail)
	for _, text := range []string{strings.Repeat("a", 1<<20), "\n", strings.Repeat("\xff\x1b\u202e", 10), "last\r\n \n"} {
		if n, err := output.Write([]byte(text)); n != len(text) || err != nil || len(output.bytes) > maxOutputBytes {
			t.Fatalf("wrote %d bytes, and keeps %d: %v", n, len(output.bytes), err)
		}
	}
	if got := lastLine(string(output.bytes)); got != "last" {
		t.Errorf("the reason is %q", got)
	}
}
