package embedded

import (
	"net/http"
	"net/url"
	"testing"
)

func TestRawRepositoryOf(t *testing.T) {
	for path, want := range map[string]string{
		"/v2/app/manifests/1":                  "app",
		"/v2/team/app/blobs/sha256:ab":         "team/app",
		"/v2/app/tags/list":                    "app",
		"/v2/app/referrers/sha256:ab":          "app",
		"/v2/app/blobs/uploads/":               "app",
		"/v2/app/blobs/uploads/id":             "app",
		"/v2/app/blobs/uploads":                "app",
		"/v2/team/manifests/blobs/manifests/1": "team/manifests/blobs",
		"/v2/team/blobs/uploads/tags/list":     "team/blobs/uploads",
		"/v2/Not\nvalid/manifests/1":           "Not\nvalid",
		"/v2/":                                 "",
		"/v2/_catalog":                         "",
		"/v2/manifests/1":                      "",
		"/v2//manifests/1":                     "",
		"/v2/app/uploads/id":                   "",
		"/v2/app/manifests/1/2":                "",
		"/v1/app/manifests/1":                  "",
	} {
		if got := rawRepositoryOf(&http.Request{URL: &url.URL{Path: path}}); got != want {
			t.Errorf("%q has the repository %q, want %q", path, got, want)
		}
	}
}
