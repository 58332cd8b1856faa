package embedded

import (
	"net/http"
	"regexp"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// repositoryRoute matches the URL paths that belong to a repository, and captures its name. It identifies a
// path by its end, since a repository may have a name such as team/manifests/blobs.
var repositoryRoute = regexp.MustCompile(`(?s)^/v2/(.+)/(?:(?:manifests|blobs|tags|referrers)/[^/]*|blobs/uploads/[^/]*)$`)

// rawRepositoryOf returns the repository name in the path of a request, even if the name is invalid. It
// returns "" if the path has none.
func rawRepositoryOf(r *http.Request) string {
	if match := repositoryRoute.FindStringSubmatch(r.URL.Path); match != nil {
		return match[1]
	}
	return ""
}

// repositoryOf returns the repository name in the path of a request. It returns "" if the path has no valid
// name.
func repositoryOf(r *http.Request) string {
	if name := rawRepositoryOf(r); oci.ValidRepository(name) {
		return name
	}
	return ""
}
