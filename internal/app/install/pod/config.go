package pod

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/join"
)

// volumeKeys are the keys that the configuration file on the pod's volume adds to the configuration of the
// chart. All other keys of that file are ignored, so that a change of the chart's values takes effect.
var volumeKeys = []string{
	"tls.cert", "tls.key", "tls.ca", "tls.trustDomain", "tls.renew",
	"trust.root", "trust.records", "trust.key",
	"authority.dir", "authority.lifetime", "access.initial",
	"fabric.parents", "fabric.fallbackParents",
	"registry.auth.htpasswd",
}

// mapping is a decoded YAML mapping.
type mapping = map[string]any

// Load returns the agent's configuration. It is the configuration of the chart, plus the volumeKeys that the
// chart does not set. Load returns an error if the volume belongs to another site or group.
func (p *Pod) Load() (*config.Config, error) {
	chart, err := readMapping(filepath.Join(p.ChartDir, join.ConfigFile))
	if err != nil {
		return nil, err
	}
	volume, err := readMapping(p.ConfigFile())
	if err != nil {
		return nil, err
	}

	addVolumeKeys(chart, volume)
	text, err := yaml.Marshal(chart)
	if err != nil {
		return nil, err
	}
	cfg, err := config.Parse("the chart's configuration", text, p.lookupVariable)
	if err != nil {
		return nil, err
	}
	if volume["site"] != cfg.Site || volume["group"] != cfg.Group {
		return nil, fmt.Errorf("the volume of this pod has site %v of group %v, but the chart's values say site %s of "+
			"group %s; correct the values, or delete the volume", volume["site"], volume["group"], cfg.Site, cfg.Group)
	}
	return cfg, nil
}

// addVolumeKeys copies from volume to chart those volumeKeys that chart does not set.
func addVolumeKeys(chart, volume mapping) {
	isEmbedded := getValue(chart, "registry.type") == "embedded"
	for _, key := range volumeKeys {
		// The registry's keys on the volume apply only to the embedded registry.
		if strings.HasPrefix(key, "registry.") && !isEmbedded {
			continue
		}
		if value := getValue(volume, key); value != nil && getValue(chart, key) == nil {
			setValue(chart, key, value)
		}
	}
}

// PublishesExisting reports whether the chart's values let the agent publish the images that its registry
// already has.
func (p *Pod) PublishesExisting() (bool, error) {
	chart, err := readMapping(filepath.Join(p.ChartDir, join.ConfigFile))
	return getValue(chart, "publish.existing") == "publish", err
}

// lookupVariable returns the value of a variable of the form ${NAME} in the configuration.
func (p *Pod) lookupVariable(name string) (string, bool) {
	if name == nameVariable {
		return p.Name, true
	}
	return os.LookupEnv(name)
}

// readMapping reads a YAML file whose top level is a mapping.
func readMapping(file string) (mapping, error) {
	data, err := files.ReadFileUpTo(file, config.MaxBytes)
	if err != nil {
		return nil, err
	}
	doc := mapping{}
	if err := yaml.Unmarshal(data, &doc); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return doc, nil
}

// getValue returns the value of a nested key such as "tls.cert", or nil if the key is missing.
func getValue(doc mapping, key string) any {
	first, rest, nested := strings.Cut(key, ".")
	if !nested {
		return doc[key]
	}
	inner, _ := doc[first].(mapping)
	return getValue(inner, rest)
}

// setValue sets the value of a nested key such as "tls.cert". It creates the sections that are missing.
func setValue(doc mapping, key string, value any) {
	first, rest, nested := strings.Cut(key, ".")
	if !nested {
		doc[key] = value
		return
	}

	inner, ok := doc[first].(mapping)
	if !ok {
		inner = mapping{}
		doc[first] = inner
	}
	setValue(inner, rest, value)
}
