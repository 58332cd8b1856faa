package source

import (
	"context"
	"encoding/json"
	"io"
	"slices"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// Harbor and distribution 2.8 can't delete a single tag through the OCI API. There, regctl and regbot push an empty
// image to the tag, and then delete that placeholder by its digest. If headquarters published it in between, all sites
// would replace their image with it. By default the deletion does not follow, so they would serve it for good.

// maxPlaceholderConfig bounds the config of a placeholder, in bytes. A real one has about 500.
const maxPlaceholderConfig = 4 << 10

// emptyLayer is the digest of the only layer that a placeholder may have.
var emptyLayer = registry.DigestOf([]byte("{}"))

// refusePlaceholder returns an error if a closure is the placeholder of a tag that a client is deleting. It makes a
// request only for an image without content.
func (l *Local) refusePlaceholder(ctx context.Context, repo string, c registry.Closure) error {
	config := configOfEmptyImage(c)
	if config == nil || config.GetSize() > maxPlaceholderConfig {
		return nil
	}
	body, err := l.Registry.OpenBlob(ctx, repo, config.GetDigest(), 0, -1)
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
		What: "the image that regctl or regbot has replaced with a placeholder to delete its tag",
		Err:  registry.ErrNotFound,
	}
}

// configOfEmptyImage returns the config of a single image that has no other content, or nil.
func configOfEmptyImage(c registry.Closure) *registry.Descriptor {
	blobs := slices.DeleteFunc(slices.Clone(c.Blobs), func(b *registry.Descriptor) bool { return b.GetDigest() == emptyLayer })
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
