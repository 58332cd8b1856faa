package local

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/registry"
)

// fanout pushes some manifests of its own, such as the marker. They have the form of ordinary images, because
// some registries refuse anything else.
const (
	// EmptyLayer is the layer of these images. It is a compressed tar archive without files.
	EmptyLayer = "\x1f\x8b\x08\x00\x00\x00\x00\x00\x02\xff\x63\x60\x18\x05\xa3" +
		"\x60\x14\x8c\x54\x00\x00\x2e\xaf\xb5\xef\x00\x04\x00\x00"
		// ownConfig is the config of these images. It contains the digest of the uncompressed EmptyLayer.
	ownConfig = `{"architecture":"amd64","os":"linux","config":{},"rootfs":{"type":"layers","diff_ids":` +
		`["sha256:5f70bf18a086007016e948b04aed3b82103a36bea41755b6cddfaf10ace3c6ef"]}}`
)

// OwnManifest returns the manifest of an empty image with the given annotations. The arguments alternate
// between keys and values.
func OwnManifest(annotations ...string) registry.Manifest {
	layers := map[string]int64{registry.DigestOf([]byte(EmptyLayer)): int64(len(EmptyLayer))}
	return ownManifest(layers, annotations...)
}

// ownManifest is like OwnManifest, but uses the given blobs as layers. blobs maps each digest to its size.
func ownManifest(blobs map[string]int64, annotations ...string) registry.Manifest {
	var layers, pairs []string
	for pair := range slices.Chunk(annotations, 2) {
		pairs = append(pairs, fmt.Sprintf("%q:%q", pair[0], pair[1]))
	}

	describe := func(mediaType, digest string, size int64) string {
		return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d}`, mediaType, digest, size)
	}
	for _, digest := range slices.Sorted(maps.Keys(blobs)) {
		layers = append(layers, describe("application/vnd.oci.image.layer.v1.tar+gzip", digest, blobs[digest]))
	}
	configDigest := registry.DigestOf([]byte(ownConfig))
	config := describe("application/vnd.oci.image.config.v1+json", configDigest, int64(len(ownConfig)))

	content := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"config":%s,"layers":[%s],"annotations":{%s}}`,
		registry.MediaTypeOCIManifest, config, strings.Join(layers, ","), strings.Join(pairs, ","))
	return registry.Manifest{
		MediaType: registry.MediaTypeOCIManifest,
		Digest:    registry.DigestOf(content),
		Content:   content,
	}
}

// PutOwnManifest pushes a manifest that OwnManifest has returned. It first creates the project, and pushes the
// config and the empty layer, if they are missing.
func (r *Registry) PutOwnManifest(ctx context.Context, repo, tag string, m registry.Manifest) error {
	if err := r.PutOwnBlobs(ctx, repo); err != nil {
		return err
	}
	return r.PutManifest(ctx, repo, tag, m)
}

// PutOwnBlobs prepares a repository for the manifests that OwnManifest returns.
func (r *Registry) PutOwnBlobs(ctx context.Context, repo string) error {
	if err := r.EnsureRepository(ctx, repo); err != nil {
		return err
	}
	for _, blob := range []string{ownConfig, EmptyLayer} {
		if err := r.PutBlob(ctx, repo, blob); err != nil {
			return err
		}
	}
	return nil
}

// PutBlob pushes a small blob, given by its content, unless the repository already has it.
func (r *Registry) PutBlob(ctx context.Context, repo, blob string) error {
	digest := registry.DigestOf([]byte(blob))
	_, err := r.CheckBlob(ctx, repo, digest, int64(len(blob)))
	if errors.Is(err, registry.ErrNotFound) {
		_, err = r.PushBlob(ctx, repo, digest, InMemory(blob))
	}
	return err
}

// InMemory is a blob in memory that can be pushed to a registry.
type InMemory []byte

// Size implements registry.BlobSource.
func (b InMemory) Size() int64 { return int64(len(b)) }

// Wait implements registry.BlobSource.
func (b InMemory) Wait(_ context.Context, off int64) (int64, error) { return int64(len(b)) - off, nil }

// ReadAt implements registry.BlobSource.
func (b InMemory) ReadAt(p []byte, off int64) (int, error) {
	n := copy(p, b[min(off, int64(len(b))):])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}
