// Package manifests finds the images that the Kubernetes manifests in an OCI artifact refer to. It renders no
// templates, and limits how much it reads.
//
// It does not look into container images. It unpacks tar, gzip and zstd, also within each other, but not zip, xz or
// bzip2. A binary file with a name such as model.gguf causes no warning, while a binary layer without a name does.
package manifests

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
)

const (
	// chartConfig is the media type of the config of a Helm chart.
	chartConfig = "application/vnd.cncf.helm.config.v1+json"

	// These are keys of annotations.
	versionKey = "org.opencontainers.image.version"
	titleKey   = "org.opencontainers.image.title"
	unpackKey  = "io.deis.oras.content.unpack" // marks a directory that oras has pushed
)

// imageConfigs lists the media types of the config of a container image.
var imageConfigs = []string{"application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"}

// Artifact describes the content of an OCI manifest or index. It is the zero value for a container image.
type Artifact struct {
	// IsChart is true for a Helm chart.
	IsChart bool
	// ChartTag is the tag under which Helm stores the chart's version. It is empty if the version is unknown.
	ChartTag string
	// Layers lists the layers that may contain plain Kubernetes manifests.
	Layers []Layer
	// Parts lists the digests of the manifests in an index that may be artifacts. It leaves out the images of
	// platforms.
	Parts []string
}

// Layer is a file or an archive of files.
type Layer struct {
	MediaType, Digest string
	Size              int64
	Annotations       map[string]string
}

// indexEntry is an entry of an index.
type indexEntry struct {
	MediaType, ArtifactType, Digest string
	Platform                        struct{ OS string }
}

// mayBeArtifact reports whether the entry is a manifest or an index, and not the image of a platform. The index of a
// build cache also lists blobs.
func (e indexEntry) mayBeArtifact() bool {
	isManifest := strings.Contains(e.MediaType, ".manifest.") || strings.Contains(e.MediaType, ".index.")
	hasArtifactType := e.ArtifactType != "" && !slices.Contains(imageConfigs, e.ArtifactType)
	isPlatformImage := e.Platform.OS != "" && !hasArtifactType
	isAttestation := e.Platform.OS == "unknown" // as BuildKit adds it to an image
	return isManifest && !isPlatformImage && !isAttestation
}

// ArtifactOf parses an OCI manifest or index.
func ArtifactOf(manifest []byte) (Artifact, error) {
	var m struct {
		ArtifactType string
		Config       struct{ MediaType string }
		Layers       []Layer
		Manifests    []indexEntry
		Annotations  map[string]string
	}
	if err := json.Unmarshal(manifest, &m); err != nil {
		return Artifact{}, err
	}

	isContainerImage := m.ArtifactType == "" && slices.Contains(imageConfigs, m.Config.MediaType)

	var a Artifact
	switch {
	case m.Config.MediaType == chartConfig:
		a.IsChart = true
		tag := strings.ReplaceAll(m.Annotations[versionKey], "+", "_") // a tag can't contain a plus sign
		if IsChartTag(tag) {
			a.ChartTag = tag
		}
	case isContainerImage:
		// The layers are a file system, unless they have another media type.
		a.Layers = slices.DeleteFunc(m.Layers, func(l Layer) bool { return !l.hasManifestType() })
	default:
		a.Layers = m.Layers
	}

	for _, entry := range m.Manifests {
		if entry.mayBeArtifact() {
			a.Parts = append(a.Parts, entry.Digest)
		}
	}
	return a, nil
}

// WithParts returns the artifact with the layers of its parts, at any depth. read returns the manifest with a digest.
// If a part can't be read, WithParts returns the layers that it has found so far together with the error.
func (a Artifact) WithParts(read func(digest string) ([]byte, error)) (Artifact, error) {
	for count := 0; len(a.Parts) > 0; count++ {
		if count == maxParts {
			return a, errTooManyParts
		}

		manifest, err := read(a.Parts[0])
		if err != nil {
			return a, err
		}
		part, err := ArtifactOf(manifest)
		if err != nil {
			return a, err
		}

		a.Layers = slices.Concat(a.Layers, part.Layers)
		a.Parts = slices.Concat(a.Parts[1:], part.Parts)
		if len(a.Layers) > maxLayers {
			return a, errTooManyLayers
		}
	}
	return a, nil
}

// chartTag matches a semantic version, which may be shortened. A tag has an underscore in place of the plus sign.
var chartTag = regexp.MustCompile(`^v?\d{1,20}(\.\d{1,20}){0,2}(-[0-9A-Za-z.-]{1,128})?(_[0-9A-Za-z.-]{1,128})?$`)

// IsChartTag reports whether Helm treats a tag as the version of a chart.
func IsChartTag(tag string) bool { return chartTag.MatchString(tag) }
