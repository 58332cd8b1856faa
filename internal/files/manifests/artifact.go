// Package manifests finds the images that the Kubernetes manifests in an OCI artifact name. It renders no templates, and
// bounds what it reads.
package manifests

import (
	"encoding/json"
	"path"
	"regexp"
	"slices"
	"strings"
)

const (
	chartConfig = "application/vnd.cncf.helm.config.v1+json"

	versionKey = "org.opencontainers.image.version"
	titleKey   = "org.opencontainers.image.title"
	unpackKey  = "io.deis.oras.content.unpack" // marks a directory that oras has pushed
)

var imageConfigs = []string{"application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"}

// Artifact is what an OCI manifest says about its content. It is zero for a container image.
type Artifact struct {
	IsChart bool
	// ChartTag is the tag that Helm gives the chart's version. It is empty if that is not known.
	ChartTag string
	// Layers may have plain Kubernetes manifests.
	Layers []Layer
}

// Layer is a file or an archive of files.
type Layer struct {
	MediaType, Digest string
	Size              int64
	Annotations       map[string]string
}

// ArtifactOf reads an OCI manifest.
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
	var a Artifact
	switch {
	case m.Config.MediaType == chartConfig:
		a.IsChart = true
		if tag := strings.ReplaceAll(m.Annotations[versionKey], "+", "_"); IsChartTag(tag) {
			a.ChartTag = tag
		}
	case m.ArtifactType != "" || !slices.Contains(imageConfigs, m.Config.MediaType):
		a.Layers = slices.DeleteFunc(m.Layers, func(l Layer) bool { return !l.mayHaveManifests() })
	}
	return a, nil
}

// mayHaveManifests trusts the name of a file more than its media type, because oras calls every file a tar archive.
func (l Layer) mayHaveManifests() bool {
	title := l.Annotations[titleKey]
	switch {
	case l.Annotations[unpackKey] == "true", strings.Contains(l.MediaType, "yaml"), strings.Contains(l.MediaType, "flux.content"):
		return true
	case title == "":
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

// IsChartTag reports whether Helm takes a tag as the version of a chart.
func IsChartTag(tag string) bool { return chartTag.MatchString(tag) }
