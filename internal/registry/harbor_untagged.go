package registry

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"time"
)

// Untagged returns the digests of a repository's artifacts that have no tag, each with the time of its push.
// Harbor leaves out referrers and the manifests that belong to an index. Only Harbor can list such artifacts,
// so Untagged returns ErrUnsupported for other registries.
func (c *Client) Untagged(ctx context.Context, repo string) (map[string]time.Time, error) {
	if !c.isHarbor {
		return nil, fmt.Errorf("list artifacts without a tag: %w", ErrUnsupported)
	}
	// Without a reference, this is the path of the list of artifacts, followed by a slash.
	path, err := c.harborArtifactPath(repo, "")
	if err != nil {
		return nil, err
	}

	type entry struct {
		Digest string     `json:"digest"`
		Pushed time.Time  `json:"push_time"`
		Tags   []struct{} `json:"tags"`
	}
	query := url.Values{
		"q":                  {"tags=nil"},
		"sort":               {"id"},
		"with_tag":           {"true"},
		"with_label":         {"false"},
		"with_scan_overview": {"false"},
	}
	req := call{op: OpListTags, repo: repo, path: strings.TrimSuffix(path, "/")}

	found := map[string]time.Time{}
	for artifact, err := range apiPages[entry](ctx, c, req, query) {
		if err != nil {
			return nil, err
		}
		if len(artifact.Tags) == 0 && ValidDigest(artifact.Digest) {
			found[artifact.Digest] = artifact.Pushed
		}
	}
	return found, nil
}
