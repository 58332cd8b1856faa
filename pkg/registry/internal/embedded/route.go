package embedded

import (
	"net/http"
	"regexp"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// repositoryRoute matches the paths that are about a repository. Only their ends tell them apart, since a repository may
// have a name such as team/manifests/blobs.
var repositoryRoute = regexp.MustCompile(`(?s)^/v2/(.+)/(?:(?:manifests|blobs|tags|referrers)/[^/]*|blobs/uploads/[^/]*)$`)

// rawRepositoryOf returns what a request gives as the name of a repository, which may not be a valid one; empty: nothing.
func rawRepositoryOf(r *http.Request) string {
	if match := repositoryRoute.FindStringSubmatch(r.URL.Path); match != nil {
		return match[1]
	}
	return ""
}

// repositoryOf returns the repository that a request names; empty: none.
func repositoryOf(r *http.Request) string {
	if name := rawRepositoryOf(r); oci.ValidRepository(name) {
		return name
	}
	return ""
}
