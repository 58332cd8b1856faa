package config

import (
	"strings"

	"go.yaml.in/yaml/v3"
)

// Names is a list of names. It is stored as a string with one name per line, so that the structs that contain
// it can be compared with ==. Programs that were written for older versions may rely on that. The zero value
// is an empty list.
type Names string

// List returns the names.
func (n Names) List() []string {
	var list []string
	for name := range strings.Lines(string(n)) {
		list = append(list, strings.TrimSuffix(name, "\n"))
	}
	return list
}

// UnmarshalYAML implements yaml.Unmarshaler.
func (n *Names) UnmarshalYAML(node *yaml.Node) error {
	var list []string
	if err := node.Decode(&list); err != nil {
		return err
	}

	var lines strings.Builder
	for _, name := range list {
		lines.WriteString(name + "\n")
	}
	*n = Names(lines.String())
	return nil
}
