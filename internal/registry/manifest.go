package registry

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unique"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// These are the media types of the supported manifests.
const (
	MediaTypeOCIManifest    = "application/vnd.oci.image.manifest.v1+json"
	MediaTypeOCIIndex       = "application/vnd.oci.image.index.v1+json"
	MediaTypeOCIArtifact    = "application/vnd.oci.artifact.manifest.v1+json"
	MediaTypeDockerManifest = "application/vnd.docker.distribution.manifest.v2+json"
	MediaTypeDockerList     = "application/vnd.docker.distribution.manifest.list.v2+json"
)

// acceptManifests is the Accept header of a request for a manifest.
var acceptManifests = strings.Join([]string{
	MediaTypeOCIIndex, MediaTypeOCIManifest, MediaTypeDockerList, MediaTypeDockerManifest, MediaTypeOCIArtifact,
	// Schema 1 is requested too, so that such a manifest is refused with an explanation and not reported as
	// missing.
	"application/vnd.docker.distribution.manifest.v1+prettyjws",
	"application/vnd.docker.distribution.manifest.v1+json",
}, ", ")

// MaxEntries is the maximum number of layers, blobs and child manifests that one manifest may list. It also
// limits a list of referrers.
const MaxEntries = 10_000

// Parsed is the parsed content of a manifest.
type Parsed struct {
	// Children are the manifests that an index lists.
	Children []*Descriptor
	// LeftOut has the digests of the children that were removed from Children because their platforms are not
	// selected. See PlatformSelector.
	LeftOut []string
	// Blobs are the config and the layers that the registry must have, each digest once. For an index, they
	// are the entries that are not manifests, such as the layers of a build cache.
	Blobs []*Descriptor
	// Foreign are the foreign layers, which name URLs from which clients can fetch them. A registry may have
	// these layers, but need not.
	Foreign []*Descriptor
	// Subject is the manifest to which this manifest refers, as a signature refers to its image. It is nil if
	// there is none.
	Subject *Descriptor
	// ArtifactType is the type with which the manifest appears among the referrers of its Subject. That is the
	// manifest's own artifact type or, if it has none, the media type of its config.
	ArtifactType string
	// Annotations are the annotations of the manifest itself.
	Annotations map[string]string
}

// wireDescriptor is the JSON form of a descriptor.
type wireDescriptor struct {
	MediaType    string   `json:"mediaType"`
	Digest       string   `json:"digest"`
	Size         int64    `json:"size"`
	ArtifactType string   `json:"artifactType,omitempty"`
	URLs         []string `json:"urls,omitempty"`
}

// wireManifest is the JSON form of a manifest. It combines the fields of all kinds of manifests: an image has
// Config and Layers, an index has Manifests, and an OCI artifact manifest has Blobs.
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
	FSLayers      json.RawMessage   `json:"fsLayers"` // Only Docker's schema 1 has this field.
}

// ParseManifest parses and checks the content of a manifest. It refuses an ambiguous manifest, which has the
// fields of both an index and an image, or declares another media type than m.MediaType.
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

	parsed, err := wire.parse(cmp.Or(m.MediaType, wire.MediaType))
	if err != nil {
		return Parsed{}, fmt.Errorf("manifest %s: %w", m.Digest, err)
	}
	return parsed, nil
}

// isSchema1 reports whether mediaType belongs to schema 1, Docker's obsolete format of manifests.
func isSchema1(mediaType string) bool {
	return strings.Contains(mediaType, "distribution.manifest.v1+")
}

func schema1Error() error {
	return fmt.Errorf("%w; push the image again with a current client: %w", ErrSchema1, ErrUnsupported)
}

// parse interprets the fields as a manifest of the given media type.
func (w *wireManifest) parse(mediaType string) (Parsed, error) {
	if n := len(w.Layers) + len(w.Blobs) + len(w.Manifests); n > MaxEntries {
		return Parsed{}, fmt.Errorf("%d entries exceed %d: %w", n, MaxEntries, ErrInvalid)
	}

	var parsed Parsed
	var err error
	switch mediaType {
	case MediaTypeOCIIndex, MediaTypeDockerList:
		parsed, err = w.parseIndex()
	case MediaTypeOCIManifest, MediaTypeDockerManifest:
		parsed, err = w.parseImage()
	case MediaTypeOCIArtifact:
		parsed, err = w.parseArtifact()
	case "":
		err = fmt.Errorf("no media type: %w", ErrInvalid)
	default:
		err = fmt.Errorf("media type %q is not supported: %w", clean(mediaType), ErrUnsupported)
	}
	if err != nil {
		return Parsed{}, err
	}
	if w.hasFieldsOfOtherKind(mediaType) {
		return Parsed{}, fmt.Errorf("both an index and an image: %w", ErrInvalid)
	}

	// All kinds of manifests may have annotations and a subject.
	parsed.Annotations = w.Annotations
	if w.Subject != nil {
		if parsed.Subject, err = w.Subject.descriptor("subject"); err != nil {
			return Parsed{}, err
		}
	}
	return parsed, nil
}

// parseIndex interprets the fields of an index.
func (w *wireManifest) parseIndex() (Parsed, error) {
	manifests, content := w.splitEntries()
	children, _, err := convertDescriptors("manifest", manifests) // only layers can be foreign
	if err != nil {
		return Parsed{}, err
	}
	blobs, foreign, err := convertDescriptors("entry", content)
	return Parsed{Children: children, Blobs: blobs, Foreign: foreign, ArtifactType: w.ArtifactType}, err
}

// parseImage interprets the fields of an image manifest.
func (w *wireManifest) parseImage() (Parsed, error) {
	if w.Config == nil {
		return Parsed{}, fmt.Errorf("no config: %w", ErrInvalid)
	}
	configAndLayers := append([]wireDescriptor{*w.Config}, w.Layers...)
	blobs, foreign, err := convertDescriptors("layer", configAndLayers)
	return Parsed{Blobs: blobs, Foreign: foreign, ArtifactType: cmp.Or(w.ArtifactType, w.Config.MediaType)}, err
}

// parseArtifact interprets the fields of an OCI artifact manifest.
func (w *wireManifest) parseArtifact() (Parsed, error) {
	blobs, foreign, err := convertDescriptors("blob", w.Blobs)
	return Parsed{Blobs: blobs, Foreign: foreign, ArtifactType: w.ArtifactType}, err
}

// hasFieldsOfOtherKind reports whether w has fields that belong to another kind of manifest than mediaType.
func (w *wireManifest) hasFieldsOfOtherKind(mediaType string) bool {
	switch mediaType {
	case MediaTypeOCIIndex, MediaTypeDockerList:
		return len(w.Layers) > 0 || len(w.Blobs) > 0 || w.Config != nil
	case MediaTypeOCIManifest, MediaTypeDockerManifest:
		return len(w.Manifests) > 0 || len(w.Blobs) > 0
	case MediaTypeOCIArtifact:
		return len(w.Manifests) > 0 || len(w.Layers) > 0 || w.Config != nil
	}
	return false
}

// splitEntries splits the entries of an index into manifests and other content. A build cache is an index of
// layers, and reading a layer as if it were a manifest could mean reading gigabytes. An entry also counts as a
// manifest if it has no media type, or an unsupported one with "manifest" in its name.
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

// convertDescriptors checks and converts the entries of a manifest, and drops duplicates. It returns the
// entries that a registry must have separately from the foreign layers. role names the entries in errors, for
// example "layer".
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

// referrerDescriptor is like descriptor, for an entry in a list of referrers. Its digest must not be SHA-512,
// because referrers are always identified by SHA-256.
func (w *wireDescriptor) referrerDescriptor() (*Descriptor, error) {
	const role = "referrer"
	isSHA512 := isSupportedDigest(w.Digest) && !ValidDigest(w.Digest)
	if isSHA512 {
		return nil, fmt.Errorf("%s has digest %q; a referrer must be listed by SHA-256: %w", role,
			clean(w.Digest), ErrInvalid)
	}
	return w.descriptor(role)
}

// descriptor checks w and converts it to a Descriptor. role names w in errors.
func (w *wireDescriptor) descriptor(role string) (*Descriptor, error) {
	if !isSupportedDigest(w.Digest) {
		return nil, fmt.Errorf("%s has digest %q; only SHA-256 and SHA-512 are supported: %w", role,
			clean(w.Digest), ErrInvalid)
	}
	if w.Size < 0 {
		return nil, fmt.Errorf("%s %s has size %d: %w", role, w.Digest, w.Size, ErrInvalid)
	}

	// An image may have thousands of manifests with the same base layers, so equal strings share their memory.
	intern := func(s string) string { return unique.Make(s).Value() }
	return &Descriptor{
		MediaType:    intern(w.MediaType),
		Digest:       intern(w.Digest),
		Size:         w.Size,
		ArtifactType: intern(w.ArtifactType),
	}, nil
}

// isForeign reports whether w is a foreign layer, which clients fetch from one of its URLs.
func (w *wireDescriptor) isForeign() bool {
	if len(w.URLs) == 0 {
		return false
	}
	return strings.Contains(w.MediaType, ".nondistributable.") || strings.Contains(w.MediaType, ".foreign.")
}

// clean prepares untrusted text for an error message. It shortens the text and replaces control characters.
func clean(s string) string { return oci.Clean(s) }

// Platforms returns the platforms of an index as OS/ARCHITECTURE[/VARIANT], each once. It skips entries
// without a platform, such as attestations. For a manifest that is not an index, it returns nil.
func Platforms(index []byte) (out []string) {
	for _, e := range platformEntries(index) {
		name := e.Platform.name()
		if name != "" && len(out) < MaxEntries && !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	return out
}

// PlatformOf returns the platform of the index entry with the digest, as OS/ARCHITECTURE[/VARIANT]. It returns
// "" if there is no such entry, or if the entry has no platform.
func PlatformOf(index []byte, digest string) string {
	for _, e := range platformEntries(index) {
		if e.Digest == digest {
			return e.Platform.name()
		}
	}
	return ""
}

// platformEntry is an entry of an index, reduced to its digest and its platform.
type platformEntry struct {
	Digest   string
	Platform platform
}

type platform struct{ OS, Architecture, Variant string }

// name returns the platform as OS/ARCHITECTURE[/VARIANT]. It returns "" if the OS is missing or "unknown", as
// it is for an attestation.
func (p platform) name() string {
	if p.OS == "" || p.OS == "unknown" {
		return ""
	}
	return strings.TrimSuffix(clean(p.OS)+"/"+clean(p.Architecture)+"/"+clean(p.Variant), "/")
}

// platformEntries returns the entries of an index, or nil if the index can't be parsed.
func platformEntries(index []byte) []platformEntry {
	var doc struct{ Manifests []platformEntry }
	if json.Unmarshal(index, &doc) != nil {
		return nil
	}
	return doc.Manifests
}
