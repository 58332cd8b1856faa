package registry

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"
)

// PushTime returns when a tag was made to show a digest. Only Harbor tells that, and only to an account that may read
// artifacts. The time is zero for other registries, and if the tag shows another digest.
func (c *Client) PushTime(ctx context.Context, repo, tag, digest string) (time.Time, error) {
	if !c.harbor {
		return time.Time{}, nil
	}
	path, err := c.harborArtifactPath(repo, digest)
	if err != nil {
		return time.Time{}, err
	}
	in := call{op: OpLookUp, repo: repo, ref: tag, method: http.MethodGet, api: true, path: path + "?with_tag=true",
		want: []int{http.StatusOK}}
	resp, err := c.do(ctx, in)
	if err != nil {
		return time.Time{}, err
	}
	var artifact struct {
		Tags []struct {
			Name   string    `json:"name"`
			Pushed time.Time `json:"push_time"`
		} `json:"tags"`
	}
	if err := c.decode(ctx, in, resp, &artifact); err != nil {
		return time.Time{}, err
	}
	for _, t := range artifact.Tags {
		if t.Name == tag {
			return t.Pushed, nil
		}
	}
	return time.Time{}, nil
}

// maxDatedConfig bounds the size of a configuration that is read for its date.
const maxDatedConfig = 1 << 20

// BuildTime returns the date of a manifest if that is plausible, or zero. An image has it in its configuration. Helm
// charts, other artifacts and some indexes have an annotation.
func (c *Client) BuildTime(ctx context.Context, repo string, m Manifest) (time.Time, error) {
	var w wireManifest
	if err := json.Unmarshal(m.Content, &w); err != nil {
		return time.Time{}, err
	}
	if at, err := c.configTime(ctx, repo, w.Config); err != nil || !at.IsZero() {
		return at, err
	}
	return plausibleDate(w.Annotations["org.opencontainers.image.created"]), nil
}

// configTime returns the date in the configuration of an image if that is plausible, or zero.
func (c *Client) configTime(ctx context.Context, repo string, config *wireDescriptor) (time.Time, error) {
	if config == nil || config.Size <= 0 || config.Size > maxDatedConfig ||
		config.MediaType != "application/vnd.oci.image.config.v1+json" &&
			config.MediaType != "application/vnd.docker.container.image.v1+json" {
		return time.Time{}, nil
	}
	body, err := c.OpenBlob(ctx, repo, config.Digest, 0, -1)
	if err != nil {
		return time.Time{}, err
	}
	content, err := io.ReadAll(io.LimitReader(body, maxDatedConfig))
	var image struct {
		Created string `json:"created"`
	}
	if err = errors.Join(err, body.Close()); err != nil || json.Unmarshal(content, &image) != nil {
		return time.Time{}, err
	}
	return plausibleDate(image.Created), nil
}

// plausibleDate parses the date of an image. It returns zero for one in the future, and for those that reproducible
// builds write: a day in 1970 or 1980, or the first moment of a year.
func plausibleDate(text string) time.Time {
	at, err := time.Parse(time.RFC3339, text)
	if err != nil || at.Year() <= 1980 || at.After(time.Now().Add(time.Minute)) ||
		at.Equal(time.Date(at.Year(), time.January, 1, 0, 0, 0, 0, time.UTC)) {
		return time.Time{}
	}
	return at
}
