package registry

import (
	"context"
	"time"
)

// PushTime returns when a tag was set to a digest. Only Harbor reports that time, and only to an account that
// may read artifacts. The time is zero for other registries, and also if the tag points to another digest.
func (c *Client) PushTime(ctx context.Context, repo, tag, digest string) (time.Time, error) {
	if !c.isHarbor {
		return time.Time{}, nil
	}
	path, err := c.harborArtifactPath(repo, digest)
	if err != nil {
		return time.Time{}, err
	}

	req := call{op: OpLookUp, repo: repo, ref: tag, path: path + "?with_tag=true"}
	var artifact struct {
		Tags []struct {
			Name   string    `json:"name"`
			Pushed time.Time `json:"push_time"`
		} `json:"tags"`
	}
	if err := c.getJSON(ctx, req, &artifact); err != nil {
		return time.Time{}, err
	}

	for _, t := range artifact.Tags {
		if t.Name == tag {
			return t.Pushed, nil
		}
	}
	return time.Time{}, nil
}
