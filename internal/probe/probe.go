// Package probe defines the image with which a node finds out where its pulls go.
//
// The embedded registries of a group serve it under tags that name the group, and no other registry has these tags. It is
// computed and never stored. So all members give the same answers, also if a load balancer spreads one pull over them.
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

// Repository is the last part of the image's repository. A node's files may put any project before it.
const Repository = "fanout-probe"

// NewTag returns a tag that only a group serves. It is new each time, so that no cache has it.
func NewTag(group string) string { return tagPrefix(group) + rand.Text() }

// guardedSuffix ends the tags of NewGuardedTag.
const guardedSuffix = ".guarded"

// NewGuardedTag is like NewTag, but the tag needs the same login as other images of its project. Other tags need none.
func NewGuardedTag(group string) string { return NewTag(group) + guardedSuffix }

// IsGuarded reports whether a reference ends with a tag of NewGuardedTag.
func IsGuarded(reference string) bool { return strings.HasSuffix(reference, guardedSuffix) }

// NodeLoginHeader is in the requests of a node that always sends its own login. If that does not suffice, the registry
// asks for another one, so that the runtime tries the secret of the pod.
const NodeLoginHeader = "Fanout-Node-Login"

func tagPrefix(group string) string {
	sum := sha256.Sum256([]byte(group))
	return fmt.Sprintf("group-%x.", sum[:8])
}

// Part is a manifest or a blob of the image.
type Part struct {
	MediaType, Digest string
	Content           []byte
}

// Find returns the part that a group serves under a tag or a digest.
func Find(group, reference string) (Part, bool) {
	if strings.HasPrefix(reference, tagPrefix(group)) {
		return image().index, true
	}
	part, ok := image().parts[reference]
	return part, ok
}

type imageContent struct {
	index Part
	parts map[string]Part // by digest
}

func (c *imageContent) add(mediaType string, data []byte) oci.Descriptor {
	d := digest.FromBytes(data)
	c.parts[d.String()] = Part{mediaType, d.String(), data}
	return oci.Descriptor{MediaType: mediaType, Digest: d, Size: int64(len(data))}
}

func (c *imageContent) addJSON(mediaType string, document any) oci.Descriptor {
	data, _ := json.Marshal(document) // it has only strings and numbers
	return c.add(mediaType, data)
}

// image has an empty layer, and a manifest for each architecture, because runtimes refuse those of others.
var image = sync.OnceValue(func() *imageContent {
	c := &imageContent{parts: map[string]Part{}}
	version := specs.Versioned{SchemaVersion: 2}
	var empty bytes.Buffer
	_ = tar.NewWriter(&empty).Close() // a buffer takes everything
	layer := c.add(oci.MediaTypeImageLayer, empty.Bytes())
	index := oci.Index{Versioned: version, MediaType: oci.MediaTypeImageIndex}
	for _, architecture := range []string{"amd64", "arm64", "arm", "loong64", "ppc64le", "riscv64", "s390x"} {
		platform := oci.Platform{OS: "linux", Architecture: architecture}
		config := c.addJSON(oci.MediaTypeImageConfig, oci.Image{
			Platform: platform,
			// Runtimes remove an image by its config, so no other image may have the same one.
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
	c.index = c.parts[c.addJSON(oci.MediaTypeImageIndex, index).Digest.String()]
	return c
})
