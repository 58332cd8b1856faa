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

// ownKeys are the keys that the site's own file adds to the configuration of the chart. Its other keys are ignored, so
// that a change of the chart's values takes effect.
var ownKeys = []string{
	"tls.cert", "tls.key", "tls.ca", "tls.trustDomain", "tls.renew",
	"trust.root", "trust.records", "trust.key",
	"authority.dir", "authority.lifetime", "access.initial",
	"fabric.parents", "fabric.fallbackParents",
	"registry.auth.htpasswd",
}

// keys is a YAML mapping.
type keys = map[string]any

// Load returns the agent's configuration.
func (p *Pod) Load() (*config.Config, error) {
	chart, err := readKeys(filepath.Join(p.ChartDir, join.ConfigFile))
	if err != nil {
		return nil, err
	}
	own, err := readKeys(p.ConfigFile())
	if err != nil {
		return nil, err
	}
	embedded := lookup(chart, "registry.type") == "embedded"
	for _, key := range ownKeys {
		if strings.HasPrefix(key, "registry.") && !embedded {
			continue
		}
		if value := lookup(own, key); value != nil && lookup(chart, key) == nil {
			set(chart, key, value)
		}
	}
	text, err := yaml.Marshal(chart)
	if err != nil {
		return nil, err
	}
	cfg, err := config.Parse("the chart's configuration", text, p.variable)
	if err != nil {
		return nil, err
	}
	if own["site"] != cfg.Site || own["group"] != cfg.Group {
		return nil, fmt.Errorf("the volume of this pod has site %v of group %v, but the chart's values say site %s of "+
			"group %s; correct the values, or delete the volume", own["site"], own["group"], cfg.Site, cfg.Group)
	}
	return cfg, nil
}

// PublishesExisting reports whether the chart's values let the agent publish what its registry already has.
func (p *Pod) PublishesExisting() (bool, error) {
	chart, err := readKeys(filepath.Join(p.ChartDir, join.ConfigFile))
	return lookup(chart, "publish.existing") == "publish", err
}

// variable returns the value of ${NAME} in the configuration.
func (p *Pod) variable(name string) (string, bool) {
	if name == nameVariable {
		return p.Name, true
	}
	return os.LookupEnv(name)
}

func readKeys(file string) (keys, error) {
	data, err := files.ReadFileUpTo(file, config.MaxBytes)
	if err != nil {
		return nil, err
	}
	doc := keys{}
	if err := yaml.Unmarshal(data, &doc); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	return doc, nil
}

// lookup returns the value of a key such as "tls.cert", or nil.
func lookup(doc keys, key string) any {
	first, rest, nested := strings.Cut(key, ".")
	if !nested {
		return doc[key]
	}
	inner, _ := doc[first].(keys)
	return lookup(inner, rest)
}

// set sets the value of a key such as "tls.cert".
func set(doc keys, key string, value any) {
	first, rest, nested := strings.Cut(key, ".")
	if !nested {
		doc[key] = value
		return
	}
	inner, ok := doc[first].(keys)
	if !ok {
		inner = keys{}
		doc[first] = inner
	}
	set(inner, rest, value)
}
