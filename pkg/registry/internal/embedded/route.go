package embedded

import (
	"net/http"
	"strings"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// routes are the parts of a URL path that stand between the name of a repository and the last element.
var routes = []string{"/manifests", "/blobs", "/tags", "/referrers", "/blobs/uploads"}

// rawRepositoryOf returns the repository name in the path of a request, even if the name is invalid. It
// returns "" if the path has none. It reads the path from its end, since a repository may have a name such as
// team/manifests/blobs.
func rawRepositoryOf(r *http.Request) string {
	path, ok := strings.CutPrefix(r.URL.Path, "/v2/")
	lastSlash := strings.LastIndexByte(path, '/')
	if !ok || lastSlash < 0 {
		return ""
	}

	for _, route := range routes {
		if name, ok := strings.CutSuffix(path[:lastSlash], route); ok {
			return name
		}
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

// splitPath returns the parts of the path /v2/REPO/KIND/REFERENCE. repo is "" if the path has no valid name.
func splitPath(r *http.Request) (repo, kind, reference string) {
	repo = repositoryOf(r)
	kind, reference, _ = strings.Cut(strings.TrimPrefix(r.URL.Path, "/v2/"+repo+"/"), "/")
	return repo, kind, reference
}
