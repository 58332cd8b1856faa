// Package pod turns a pod of the Helm chart into a site, if its Helm release sets join.enabled.
//
// The files that "init" or "join" would write on a machine are on the pod's volume, at the usual path. A pod
// with an empty volume waits until it gets these files, either by joining with its token, or from "fanoutctl
// init" or "fanoutctl restore". The configuration file is written last, so a pod that is killed in between
// continues where it was.
//
// The agent uses the configuration of the chart, so that "helm upgrade" changes it. The file on the volume
// only adds the keys that the chart can't provide.
package pod

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/join"
)

// The chart sets these environment variables.
const (
	chartDirVariable = "FANOUT_POD_DIR"
	nameVariable     = "POD_NAME"
)

// releaseFile is the file in Pod.ChartDir that contains a Release.
const releaseFile = "release.yaml"

// Pod is the pod in which this process runs.
type Pod struct {
	// Name is the name of the pod, and also of the site.
	Name string
	// Dir is the directory with the site's own files. It is on the pod's volume.
	Dir string
	// DataDir is the agent's data directory, where the volume is mounted.
	DataDir string
	// ChartDir is the directory with the files of the chart. Kubernetes updates them while the pod runs.
	ChartDir string
}

// Find returns the pod in which this process runs. It returns nil if the chart has not set its environment
// variable.
func Find(getenv func(string) string) *Pod {
	if getenv(chartDirVariable) == "" {
		return nil
	}
	return &Pod{
		Name:     getenv(nameVariable),
		Dir:      service.ConfigDir,
		DataDir:  service.DataDir,
		ChartDir: getenv(chartDirVariable),
	}
}

// Release holds the values of a Helm release that its pods need to become sites.
type Release struct {
	Name      string `yaml:"name"`
	Namespace string `yaml:"namespace"`
	Group     string `yaml:"group"`
	// Domain is the DNS domain in which each pod has its name.
	Domain        string   `yaml:"domain"`
	RegistryHosts []string `yaml:"registryHosts"`
	// Addresses, Authorities and Tokens are from "fanoutctl token create". The keys of Tokens are the names of pods.
	Addresses   []string          `yaml:"addresses"`
	Authorities []string          `yaml:"authorities"`
	Tokens      map[string]string `yaml:"tokens"`
}

// MayCreateFabric reports whether "fanoutctl init" may run in a pod of the release. That requires that the
// release is headquarters, and has no address at which its pods could join an existing fabric.
func (r *Release) MayCreateFabric() bool {
	return grouppath.Parent(r.Group) == "" && len(r.Addresses) == 0
}

// TokenCommand returns the command that creates a token for a pod of the release.
func (r *Release) TokenCommand(pod string) string {
	command := fmt.Sprintf("fanoutctl token create --helm --group %s --site %s --release %s --namespace %s",
		r.Group, pod, r.Name, r.Namespace)
	if len(r.RegistryHosts) > 0 {
		command += " --registry-host " + strings.Join(r.RegistryHosts, ",")
	}
	return command
}

// IsSite reports whether the volume has the site's configuration file. It also returns true if the file can't
// be examined, so that Load reports the error.
func (p *Pod) IsSite() bool {
	_, err := os.Stat(p.ConfigFile())
	return !errors.Is(err, fs.ErrNotExist)
}

// Release reads the current values of the Helm release from the chart's directory.
func (p *Pod) Release() (*Release, error) {
	file := filepath.Join(p.ChartDir, releaseFile)
	data, err := files.ReadFile(file)
	if err != nil {
		return nil, err
	}
	r := &Release{}
	if err := yaml.Unmarshal(data, r); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return r, nil
}

// Host returns the name at which the other pods reach this one.
func (p *Pod) Host(r *Release) string { return p.Name + "." + r.Domain }

// ConfigFile returns the path of the site's own configuration file.
func (p *Pod) ConfigFile() string { return filepath.Join(p.Dir, join.ConfigFile) }

// String returns ConfigFile, for the agent's messages about its configuration.
func (p *Pod) String() string { return p.ConfigFile() }
