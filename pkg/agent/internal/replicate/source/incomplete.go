package source

import (
	"encoding/json"
	"errors"
	"iter"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// asIncompleteError converts err to a *causes.IncompleteError if it means that the registry lacks a part of an
// image. The new error names that part, such as "a layer of platform linux/arm64". seen yields the manifests
// of the image that the registry has. Other errors are returned unchanged.
func asIncompleteError(seen iter.Seq[registry.Manifest], err error) error {
	var registryErr *registry.Error
	if !errors.Is(err, registry.ErrNotFound) || !errors.As(err, &registryErr) {
		return err
	}

	for m := range seen {
		part := describePart(m, registryErr.Reference)
		if part == "" {
			continue
		}
		if platform := platformOf(seen, m.Digest); platform != "" {
			part += " of platform " + platform
		}
		return &causes.IncompleteError{MissingPart: part + ", " + registryErr.Reference, Err: err}
	}
	return err
}

// describePart describes the part that a manifest lists under the digest, such as "the config" or "a layer".
// It returns "" if the manifest does not list the digest.
func describePart(m registry.Manifest, digest string) string {
	parsed, err := registry.ParseManifest(m)
	if err != nil {
		return ""
	}

	for _, c := range parsed.Children {
		if c.GetDigest() == digest {
			if platform := registry.PlatformOf(m.Content, digest); platform != "" {
				return "platform " + platform
			}
			return "a manifest"
		}
	}

	for _, b := range parsed.Blobs {
		if b.GetDigest() != digest {
			continue
		}
		var doc struct {
			Config struct{ Digest string }
		}
		if json.Unmarshal(m.Content, &doc) == nil && doc.Config.Digest == digest {
			return "the config"
		}
		return "a layer"
	}
	return ""
}

// platformOf returns the platform that an index in seen gives for the manifest with the digest. It returns ""
// if no index gives one.
func platformOf(seen iter.Seq[registry.Manifest], digest string) string {
	for m := range seen {
		if p := registry.PlatformOf(m.Content, digest); p != "" {
			return p
		}
	}
	return ""
}
