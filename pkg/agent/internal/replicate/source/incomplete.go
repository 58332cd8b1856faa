package source

import (
	"encoding/json"
	"errors"
	"iter"
	"slices"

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

	// Find the manifest that lists the missing digest.
	missing := registryErr.Reference
	for m := range seen {
		part := describePart(m, missing)
		if part == "" {
			continue
		}
		if platform := platformOf(seen, m.Digest); platform != "" {
			part += " of platform " + platform
		}
		return &causes.IncompleteError{MissingPart: part + ", " + missing, Err: err}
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

	isPart := func(d *registry.Descriptor) bool { return d.GetDigest() == digest }
	switch {
	case slices.ContainsFunc(parsed.Children, isPart):
		if platform := registry.PlatformOf(m.Content, digest); platform != "" {
			return "platform " + platform
		}
		return "a manifest"
	case slices.ContainsFunc(parsed.Blobs, isPart):
		if isConfigOf(m, digest) {
			return "the config"
		}
		return "a layer"
	}
	return ""
}

// isConfigOf reports whether a digest is the config of a manifest. It reads the JSON itself, because
// registry.Parsed has the config and the layers in one list.
func isConfigOf(m registry.Manifest, digest string) bool {
	var doc struct {
		Config struct{ Digest string }
	}
	return json.Unmarshal(m.Content, &doc) == nil && doc.Config.Digest == digest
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
