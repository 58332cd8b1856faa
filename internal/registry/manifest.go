package registry

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unique"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// Media types of manifests.
const (
	MediaTypeOCIManifest    = "application/vnd.oci.image.manifest.v1+json"
	MediaTypeOCIIndex       = "application/vnd.oci.image.index.v1+json"
	MediaTypeOCIArtifact    = "application/vnd.oci.artifact.manifest.v1+json"
	MediaTypeDockerManifest = "application/vnd.docker.distribution.manifest.v2+json"
	MediaTypeDockerList     = "application/vnd.docker.distribution.manifest.list.v2+json"
)

var acceptManifests = strings.Join([]string{
	MediaTypeOCIIndex, MediaTypeOCIManifest, MediaTypeDockerList, MediaTypeDockerManifest, MediaTypeOCIArtifact,
	// Requested so that a schema 1 manifest is refused with a message, not as "not found".
	"application/vnd.docker.distribution.manifest.v1+prettyjws",
	"application/vnd.docker.distribution.manifest.v1+json",
}, ", ")

// MaxEntries is the maximum number of entries in one manifest.
const MaxEntries = 10_000

// Parsed is the content of a manifest.
type Parsed struct {
	// Children of an index.
	Children []*Descriptor
	// LeftOut are the digests of other children, for platforms that were not selected: see PlatformSelector.
	LeftOut []string
	// Blobs that must exist: config and layers, each digest once. For an index they are the entries that are
	// not manifests, as in a build cache.
	Blobs []*Descriptor
	// Foreign layers, which name URLs from which they can be fetched. A registry may have them, but need not.
	Foreign []*Descriptor
	// Subject of the manifest; nil if it has none.
	Subject *Descriptor
	// ArtifactType as in a list of referrers: that of the manifest, or else the config's media type.
	ArtifactType string
	// Annotations of the manifest.
	Annotations map[string]string
}

type wireDescriptor struct {
	MediaType    string   `json:"mediaType"`
	Digest       string   `json:"digest"`
	Size         int64    `json:"size"`
	ArtifactType string   `json:"artifactType,omitempty"`
	URLs         []string `json:"urls,omitempty"`
}

type wireManifest struct {
	SchemaVersion int               `json:"schemaVersion"`
	MediaType     string            `json:"mediaType"`
	ArtifactType  string            `json:"artifactType"`
	Config        *wireDescriptor   `json:"config"`
	Layers        []wireDescriptor  `json:"layers"`
	Blobs         []wireDescriptor  `json:"blobs"`
	Manifests     []wireDescriptor  `json:"manifests"`
	Subject       *wireDescriptor   `json:"subject"`
	Annotations   map[string]string `json:"annotations"`
	FSLayers      json.RawMessage   `json:"fsLayers"`
}

// ParseManifest returns the content of a manifest. It refuses ambiguous ones.
func ParseManifest(m Manifest) (Parsed, error) {
	if len(m.Content) > MaxManifestBytes {
		return Parsed{}, fmt.Errorf("manifest of %d bytes exceeds %d: %w", len(m.Content), MaxManifestBytes,
			ErrInvalid)
	}
	if isSchema1(m.MediaType) {
		return Parsed{}, schema1Error()
	}
	var wire wireManifest
	if err := json.Unmarshal(m.Content, &wire); err != nil {
		return Parsed{}, fmt.Errorf("manifest %s is not valid JSON (%v): %w", m.Digest, err, ErrInvalid)
	}
	if wire.SchemaVersion == 1 || len(wire.FSLayers) > 0 {
		return Parsed{}, schema1Error()
	}
	if wire.MediaType != "" && m.MediaType != "" && wire.MediaType != m.MediaType {
		return Parsed{}, fmt.Errorf("manifest %s was sent as %q but declares %q: %w", m.Digest,
			clean(m.MediaType), clean(wire.MediaType), ErrInvalid)
	}
	parsed, err := wire.parse(mediaTypeOf(m.MediaType, wire.MediaType))
	if err != nil {
		return Parsed{}, fmt.Errorf("manifest %s: %w", m.Digest, err)
	}
	return parsed, nil
}

func isSchema1(mediaType string) bool {
	return strings.Contains(mediaType, "distribution.manifest.v1+")
}

func schema1Error() error {
	return fmt.Errorf("%w; push the image again with a current client: %w", ErrSchema1, ErrUnsupported)
}

func mediaTypeOf(outer, inner string) string {
	if outer != "" {
		return outer
	}
	return inner
}

func (w *wireManifest) parse(mediaType string) (Parsed, error) {
	parsed := Parsed{ArtifactType: w.ArtifactType, Annotations: w.Annotations}
	if n := len(w.Layers) + len(w.Blobs) + len(w.Manifests); n > MaxEntries {
		return parsed, fmt.Errorf("%d entries exceed %d: %w", n, MaxEntries, ErrInvalid)
	}
	ambiguous := false
	var err error
	switch mediaType {
	case MediaTypeOCIIndex, MediaTypeDockerList:
		ambiguous = len(w.Layers)+len(w.Blobs) > 0 || w.Config != nil
		manifests, content := w.splitEntries()
		if parsed.Children, _, err = convertDescriptors("manifest", manifests); err == nil {
			parsed.Blobs, parsed.Foreign, err = convertDescriptors("entry", content)
		}
	case MediaTypeOCIManifest, MediaTypeDockerManifest:
		ambiguous = len(w.Manifests)+len(w.Blobs) > 0
		if w.Config == nil {
			return parsed, fmt.Errorf("no config: %w", ErrInvalid)
		}
		if parsed.ArtifactType == "" {
			parsed.ArtifactType = w.Config.MediaType
		}
		parsed.Blobs, parsed.Foreign, err = convertDescriptors("layer", append([]wireDescriptor{*w.Config}, w.Layers...))
	case MediaTypeOCIArtifact:
		ambiguous = len(w.Manifests)+len(w.Layers) > 0 || w.Config != nil
		parsed.Blobs, parsed.Foreign, err = convertDescriptors("blob", w.Blobs)
	case "":
		return parsed, fmt.Errorf("no media type: %w", ErrInvalid)
	default:
		return parsed, fmt.Errorf("media type %q is not supported: %w", clean(mediaType), ErrUnsupported)
	}
	if err != nil {
		return parsed, err
	}
	if ambiguous {
		return parsed, fmt.Errorf("both an index and an image: %w", ErrInvalid)
	}
	if w.Subject != nil {
		if parsed.Subject, err = w.Subject.descriptor("subject"); err != nil {
			return parsed, err
		}
	}
	return parsed, nil
}

// splitEntries splits the entries of an index into manifests and other content. A build cache is an index of
// layers, and reading one of these as a manifest could mean gigabytes. An entry without a media type counts
// as a manifest.
func (w *wireManifest) splitEntries() (manifests, content []wireDescriptor) {
	for _, d := range w.Manifests {
		if d.MediaType == "" || isManifestType(d.MediaType) || strings.Contains(d.MediaType, "manifest") {
			manifests = append(manifests, d)
		} else {
			content = append(content, d)
		}
	}
	return manifests, content
}

// convertDescriptors returns each digest once, separated into those that must exist in a registry and foreign ones.
func convertDescriptors(role string, entries []wireDescriptor) (needed, foreign []*Descriptor, err error) {
	sizes := make(map[string]int64, len(entries))
	for i := range entries {
		desc, err := entries[i].descriptor(role)
		if err != nil {
			return nil, nil, err
		}
		if size, seen := sizes[desc.Digest]; seen {
			if size != desc.Size {
				return nil, nil, fmt.Errorf("%s %s has two sizes, %d and %d: %w", role, desc.Digest, size, desc.Size,
					ErrInvalid)
			}
			continue
		}
		sizes[desc.Digest] = desc.Size
		if entries[i].isForeign() {
			foreign = append(foreign, desc)
			continue
		}
		needed = append(needed, desc)
	}
	return needed, foreign, nil
}

func (w *wireDescriptor) descriptor(role string) (*Descriptor, error) {
	switch {
	case !isSupportedDigest(w.Digest):
		return nil, fmt.Errorf("%s has digest %q; only SHA-256 and SHA-512 are supported: %w", role,
			clean(w.Digest), ErrInvalid)
	case role == "referrer" && !ValidDigest(w.Digest):
		return nil, fmt.Errorf("%s has digest %q; a referrer must be listed by SHA-256: %w", role,
			clean(w.Digest), ErrInvalid)
	}
	if w.Size < 0 {
		return nil, fmt.Errorf("%s %s has size %d: %w", role, w.Digest, w.Size, ErrInvalid)
	}
	// An image may have thousands of manifests with the same base layers.
	intern := func(s string) string { return unique.Make(s).Value() }
	return &Descriptor{
		MediaType:    intern(w.MediaType),
		Digest:       intern(w.Digest),
		Size:         w.Size,
		ArtifactType: intern(w.ArtifactType),
	}, nil
}

func (w *wireDescriptor) isForeign() bool {
	return len(w.URLs) > 0 && (strings.Contains(w.MediaType, ".nondistributable.") ||
		strings.Contains(w.MediaType, ".foreign."))
}

// clean prepares text from outside for an error message: shortened, and without control characters.
func clean(s string) string { return oci.Clean(s) }

// Platforms returns the platforms of an index as OS/ARCHITECTURE[/VARIANT], each once. It returns none for
// other manifests, and skips entries without a platform, such as attestations.
func Platforms(index []byte) (out []string) {
	for _, e := range platformEntries(index) {
		if name := e.Platform.name(); name != "" && len(out) < MaxEntries && !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	return out
}

// PlatformOf returns the platform of an entry of an index in the same form; empty if it has none.
func PlatformOf(index []byte, digest string) string {
	for _, e := range platformEntries(index) {
		if e.Digest == digest {
			return e.Platform.name()
		}
	}
	return ""
}

type platformEntry struct {
	Digest   string
	Platform platform
}

type platform struct{ OS, Architecture, Variant string }

func (p platform) name() string {
	if p.OS == "" || p.OS == "unknown" {
		return ""
	}
	return strings.TrimSuffix(clean(p.OS)+"/"+clean(p.Architecture)+"/"+clean(p.Variant), "/")
}

func platformEntries(index []byte) []platformEntry {
	var doc struct{ Manifests []platformEntry }
	if json.Unmarshal(index, &doc) != nil {
		return nil
	}
	return doc.Manifests
}
