package integration

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// tagPuts matches the puts of a tag in a repository, but not those of content and holds.
func tagPuts(repo, tag string) func(*http.Request) bool {
	return harbortest.On("PUT", "/v2/"+repo+"/manifests/"+tag)
}

// nowShows waits until the fake shows a digest under a ref.
func (f *fakeRegistry) nowShows(ref, digest string) {
	f.t.Helper()
	repo, tag, _ := strings.Cut(ref, ":")
	eventually(f.t, "the fake shows "+ref, func() error {
		if got := f.Tag(repo, tag); got != digest {
			return fmt.Errorf("it shows %q, not %s", got, digest)
		}
		return nil
	})
}
