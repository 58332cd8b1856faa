// Package probe defines a test image. A node pulls it to find out which registry answers its pulls.
//
// The embedded registries of a group serve the image under tags that identify the group, and no other registry
// has these tags. The image is computed and never stored. So all members of the group give the same answers, even
// if a load balancer spreads the requests of one pull over several members.
package probe

import (
	"archive/tar"
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"
	"sync"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

// Repository is the last path element of the image's repository. The configuration of a node may put any
// project before it.
const Repository = "fanout-probe"

// NewTag returns a tag that only the given group serves. The tag is random, so that no cache has it.
func NewTag(group string) string { return tagPrefix(group) + rand.Text() }

// guardedSuffix is the suffix of the tags that NewGuardedTag returns.
const guardedSuffix = ".guarded"

// NewGuardedTag is like NewTag, but a pull of the tag requires the same login as other images of its project.
// The tags from NewTag require no login.
func NewGuardedTag(group string) string { return NewTag(group) + guardedSuffix }

// IsGuarded reports whether a reference ends with a tag from NewGuardedTag.
func IsGuarded(reference string) bool { return strings.HasSuffix(reference, guardedSuffix) }

// NodeLoginHeader is an HTTP header that marks the requests of a node which always sends its own login. If
// that login does not grant access, the registry answers with a challenge, so that the container runtime tries
// the pull secret of the pod.
const NodeLoginHeader = "Fanout-Node-Login"

// tagPrefix returns the prefix of all tags that a group serves.
func tagPrefix(group string) string {
	sum := sha256.Sum256([]byte(group))
	return fmt.Sprintf("group-%x.", sum[:8])
}

// Part is a manifest or a blob of the image.
type Part struct {
	MediaType, Digest string
	Content           []byte
}

// Find returns the manifest or blob that a group serves under reference, which is a tag or a digest. It
// returns false if the group serves nothing under that reference.
func Find(group, reference string) (Part, bool) {
	if strings.HasPrefix(reference, tagPrefix(group)) {
		return image().index, true
	}
	part, ok := image().parts[reference]
	return part, ok
}

// imageContent holds all manifests and blobs of the image.
type imageContent struct {
	index Part
	parts map[string]Part // by digest
}

// add stores data as a part of the image, and returns its descriptor.
func (c *imageContent) add(mediaType string, data []byte) oci.Descriptor {
	d := digest.FromBytes(data)
	c.parts[d.String()] = Part{MediaType: mediaType, Digest: d.String(), Content: data}
	return oci.Descriptor{MediaType: mediaType, Digest: d, Size: int64(len(data))}
}

// addJSON is like add, but encodes document as JSON first.
func (c *imageContent) addJSON(mediaType string, document any) oci.Descriptor {
	data, _ := json.Marshal(document) // This can't fail: the documents have only strings and numbers.
	return c.add(mediaType, data)
}

// image returns the content of the image, which it builds at the first call. The image has one empty layer. It
// has a manifest for each architecture, because a runtime refuses a manifest for another architecture than its
// own.
var image = sync.OnceValue(func() *imageContent {
	c := &imageContent{parts: map[string]Part{}}
	version := specs.Versioned{SchemaVersion: 2}

	var empty bytes.Buffer
	_ = tar.NewWriter(&empty).Close() // Writing to a buffer can't fail.
	layer := c.add(oci.MediaTypeImageLayer, empty.Bytes())

	index := oci.Index{Versioned: version, MediaType: oci.MediaTypeImageIndex}
	for _, architecture := range []string{"amd64", "arm64", "arm", "loong64", "ppc64le", "riscv64", "s390x"} {
		platform := oci.Platform{OS: "linux", Architecture: architecture}
		config := c.addJSON(oci.MediaTypeImageConfig, oci.Image{
			Platform: platform,
			// Runtimes remove an image by the digest of its config. The label ensures that no other image has
			// the same config.
			Config: oci.ImageConfig{Labels: map[string]string{"io.fanout.probe": "1"}},
			RootFS: oci.RootFS{Type: "layers", DiffIDs: []digest.Digest{layer.Digest}},
		})
		manifest := c.addJSON(oci.MediaTypeImageManifest, oci.Manifest{
			Versioned: version,
			MediaType: oci.MediaTypeImageManifest,
			Config:    config,
			Layers:    []oci.Descriptor{layer},
		})
		manifest.Platform = &platform
		index.Manifests = append(index.Manifests, manifest)
	}

	indexDigest := c.addJSON(oci.MediaTypeImageIndex, index).Digest
	c.index = c.parts[indexDigest.String()]
	return c
})
