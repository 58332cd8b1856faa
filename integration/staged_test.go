package integration

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// glance returns the digest that a site shows under a ref, or nothing, and reports whether its registry has answered.
// It makes a single request, so that it can be called often.
func (s *site) glance(ctx context.Context, ref string) (digest string, answered bool) {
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

// pulled returns an image as a site shows it.
func pulled(t testing.TB, s *site, ref string) ggcr.Image {
	t.Helper()
	img, err := remote.Image(reference(t, s, ref))
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// held waits until where reports that sites have the content of a ref and wait for its promotion.
func (s *site) held(ref string, sites ...string) {
	s.t.Helper()
	eventually(s.t, "the content of "+ref+" is held", func() error {
		states := map[string]whereSite{}
		for _, w := range s.where(ref) {
			states[w.Site] = w
		}
		for _, name := range sites {
			if w := states[name]; w.State != "held" || w.BytesLeft != 0 {
				return fmt.Errorf("%+v", w)
			}
		}
		return nil
	})
}
