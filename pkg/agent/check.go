package agent

import (
	"errors"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/config"
)

// Check returns an error if New would refuse the configuration. It also returns an error if the configuration
// has faults (see config.Config.Faults), although New accepts them. It reads the files that the configuration
// refers to, but writes nothing and makes no connections.
func Check(cfg *config.Config) error {
	const anyTime = false // The site's certificate must be valid now.
	return errors.Join(setup.Check(cfg, anyTime), setup.RefuseFaults(cfg))
}

// CheckData returns an error if the data directory of a new site contains the data of another site. With that
// data, the group would never get a leader. founds is true if the site founds a new fabric. CheckData changes
// nothing in the directory.
func CheckData(dataDir, site string, founds bool) error {
	return setup.CheckData(dataDir, site, founds)
}

// Doubts returns warnings about settings that let an agent start, but keep it from working as intended. Each
// warning includes a fix.
func Doubts(cfg *config.Config) []string {
	var out []string
	for _, w := range setup.Warnings(cfg) {
		out = append(out, w.String())
	}
	return out
}
