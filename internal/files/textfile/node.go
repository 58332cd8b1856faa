package textfile

import (
	"regexp"

	"go.yaml.in/yaml/v3"
)

// base60 matches a number of YAML 1.1 such as 12:30.
var base60 = regexp.MustCompile(`^[-+]?[0-9][0-9_]*(?::[0-5]?[0-9])+(?:\.[0-9_]*)?$`)

// TextNode returns a node that is written with the same quotes as a Go string. By itself, the encoder quotes a
// node only for readers of YAML 1.2, so Ansible would read no as false, and 12:30 as 750.
func TextNode(text string) *yaml.Node {
	node := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text}
	if _, isBoolean := Boolean(text); isBoolean || base60.MatchString(text) {
		node.Style = yaml.DoubleQuotedStyle
	}
	return node
}
