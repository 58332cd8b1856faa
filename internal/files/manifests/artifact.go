// Package manifests finds the images that the Kubernetes manifests in an OCI artifact refer to. It renders no
// templates, and limits how much it reads.
package manifests

import (
	"encoding/json"
	"path"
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

// Artifact describes the content of an OCI manifest. It is the zero value for a container image.
type Artifact struct {
	// IsChart is true for a Helm chart.
	IsChart bool
	// ChartTag is the tag under which Helm stores the chart's version. It is empty if the version is unknown.
	ChartTag string
	// Layers lists the layers that may contain plain Kubernetes manifests.
	Layers []Layer
}

// Layer is a file or an archive of files.
type Layer struct {
	MediaType, Digest string
	Size              int64
	Annotations       map[string]string
}

// ArtifactOf parses an OCI manifest.
func ArtifactOf(manifest []byte) (Artifact, error) {
	var m struct {
		ArtifactType string
		Config       struct{ MediaType string }
		Layers       []Layer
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
	case !isContainerImage:
		// The layers may be files of any kind. Keep those that are worth reading.
		a.Layers = slices.DeleteFunc(m.Layers, func(l Layer) bool { return !l.mayHaveManifests() })
	}
	return a, nil
}

// mayHaveManifests reports whether a layer may contain Kubernetes manifests. The media type of an archive counts
// only if the layer has no file name, because the tool oras gives that type to every file.
func (l Layer) mayHaveManifests() bool {
	title := l.Annotations[titleKey]
	switch {
	case l.Annotations[unpackKey] == "true":
		return true
	case strings.Contains(l.MediaType, "yaml"), strings.Contains(l.MediaType, "flux.content"):
		return true
	case title == "":
		// The layer has no file name, so only its media type can decide.
		return strings.HasSuffix(l.MediaType, "tar") || strings.HasSuffix(l.MediaType, "gzip")
	}

	name := strings.TrimSuffix(title, ".gz")
	return isManifestFile(name) || path.Ext(name) == ".tar" || path.Ext(name) == ".tgz"
}

func isManifestFile(name string) bool {
	return slices.Contains([]string{".yaml", ".yml", ".json"}, path.Ext(name))
}

// chartTag matches a semantic version, which may be shortened. A tag has an underscore in place of the plus sign.
var chartTag = regexp.MustCompile(`^v?\d{1,20}(\.\d{1,20}){0,2}(-[0-9A-Za-z.-]{1,128})?(_[0-9A-Za-z.-]{1,128})?$`)

// IsChartTag reports whether Helm treats a tag as the version of a chart.
func IsChartTag(tag string) bool { return chartTag.MatchString(tag) }
