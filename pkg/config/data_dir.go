package config

import (
	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files/textfile"
)

// DataDirOf returns the value of dataDir in a configuration, or "" if it has none. It ignores all other keys, so it
// also reads the file of a newer version. lookup is as for Parse.
func DataDirOf(data []byte, lookup func(string) (string, bool)) string {
	text, invalid := textfile.Decode(data)
	if invalid != nil {
		return ""
	}

	// A variable that is missing matters only if dataDir uses it, and Parse reports that.
	text, _ = expandVariables("" /* name */, text, lookup)

	var known struct {
		DataDir string `yaml:"dataDir"`
	}
	if err := yaml.Unmarshal(text, &known); err != nil {
		return ""
	}
	return known.DataDir
}
