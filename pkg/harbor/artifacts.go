package harbor

import (
	"context"
	"net/http"
	"net/url"
	"strings"
)

// artifactsPath returns the API path of the artifacts in a repository, whose name begins with its project.
func artifactsPath(repository string) string {
	project, name, _ := strings.Cut(repository, "/")
	// The name is escaped twice, in case a proxy unescapes it once.
	return "/projects/" + url.PathEscape(project) + "/repositories/" + url.PathEscape(url.PathEscape(name)) + "/artifacts"
}

// Labels returns the names of an image's labels. reference is a tag or a digest.
func (c *Client) Labels(ctx context.Context, repository, reference string) (names []string, err error) {
	var image struct {
		Labels []struct{ Name string }
	}
	path := artifactsPath(repository) + "/" + url.PathEscape(reference) + "?with_label=true&with_tag=false"
	_, err = c.call(ctx, http.MethodGet, path, nil, &image)
	for _, l := range image.Labels {
		names = append(names, l.Name)
	}
	return names, err
}

// HasTags reports whether a repository has an image with a tag.
func (c *Client) HasTags(ctx context.Context, repository string) (bool, error) {
	var images []struct{ Digest string }
	query := url.Values{"q": {"tags=*"}, "page_size": {"1"}}
	_, err := c.call(ctx, http.MethodGet, artifactsPath(repository)+"?"+query.Encode(), nil, &images)
	return len(images) > 0, err
}
