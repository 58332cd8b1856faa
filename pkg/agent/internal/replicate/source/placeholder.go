package source

import (
	"context"
	"encoding/json"
	"io"
	"slices"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// Harbor and distribution 2.8 can't delete a single tag through the OCI API. So the clients regctl and regbot
// push an empty image to the tag, and then delete that placeholder by its digest. If headquarters published
// the placeholder in between, all sites would replace their image with it. By default the deletion is not
// passed on to them, so they would serve the placeholder permanently.

// maxPlaceholderConfig is the largest size in bytes that the config of a placeholder may have. A real one has
// about 500 bytes.
const maxPlaceholderConfig = 4 << 10

// emptyLayer is the digest of the only layer that a placeholder may have.
var emptyLayer = registry.DigestOf([]byte("{}"))

// refusePlaceholder returns an error if an image is the placeholder for a tag that a client is deleting. c lists
// the image's manifests and blobs. It sends a request to the registry only if the image has no content.
func (l *Local) refusePlaceholder(ctx context.Context, repo string, c registry.Closure) error {
	config := configOfEmptyImage(c)
	if config == nil || config.GetSize() > maxPlaceholderConfig {
		return nil
	}

	const fromStart, toEnd = 0, -1
	body, err := l.Registry.OpenBlob(ctx, repo, config.GetDigest(), fromStart, toEnd)
	if err != nil {
		return err
	}
	defer body.Close()
	content, err := io.ReadAll(io.LimitReader(body, maxPlaceholderConfig))
	if err != nil {
		return err
	}

	if !hasDeletionLabels(content) {
		return nil
	}
	return &causes.IncompleteError{
		MissingPart: "the image that regctl or regbot has replaced with a placeholder to delete its tag",
		Err:         registry.ErrNotFound,
	}
}

// configOfEmptyImage returns the descriptor of the config if c is a single image that has no content besides
// its config and the empty layer. Otherwise it returns nil.
func configOfEmptyImage(c registry.Closure) *registry.Descriptor {
	blobs := slices.DeleteFunc(slices.Clone(c.Blobs), func(b *registry.Descriptor) bool {
		return b.GetDigest() == emptyLayer
	})
	if len(c.Manifests) != 1 || len(blobs) != 1 {
		return nil
	}

	switch blobs[0].GetMediaType() {
	case "application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json":
		return blobs[0]
	}
	return nil
}

// hasDeletionLabels reports whether the config of an image has the two labels that mark a placeholder.
func hasDeletionLabels(config []byte) bool {
	var image struct {
		Config struct{ Labels map[string]string }
	}
	if json.Unmarshal(config, &image) != nil {
		return false
	}
	return image.Config.Labels["delete-tag"] != "" && image.Config.Labels["delete-date"] != ""
}
