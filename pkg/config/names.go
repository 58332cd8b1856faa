package config

import (
	"strings"

	"go.yaml.in/yaml/v3"
)

// Names is a list of names that can be compared with ==, like the structs that contain it: programs written for
// earlier releases may do that. The zero value is empty.
type Names string // one per line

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
