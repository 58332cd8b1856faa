package agent

import (
	"errors"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/config"
)

// Check returns an error if New would refuse a configuration, or if the configuration has faults, which New
// accepts. It reads the files that the configuration names, but writes nothing and makes no connections.
func Check(cfg *config.Config) error {
	return errors.Join(setup.Check(cfg, false), setup.RefuseFaults(cfg))
}

// CheckData returns an error if the data directory of a new site has the data of another one, with which its group would
// never get a root. founds says that the site founds a new fabric. It changes nothing there.
func CheckData(dataDir, site string, founds bool) error {
	return setup.CheckData(dataDir, site, founds)
}

// Doubts returns warnings about settings with which an agent starts, but does not work as intended. Each
// warning names a fix.
func Doubts(cfg *config.Config) []string {
	var out []string
	for _, w := range setup.Warnings(cfg) {
		out = append(out, w.String())
	}
	return out
}
