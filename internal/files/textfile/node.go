package textfile

import (
	"regexp"

	"go.yaml.in/yaml/v3"
)

// base60 matches a base-60 number of YAML 1.1, such as 12:30.
var base60 = regexp.MustCompile(`^[-+]?[0-9][0-9_]*(?::[0-5]?[0-9])+(?:\.[0-9_]*)?$`)

// TextNode returns a YAML node for a string, which the encoder quotes in the same cases as a plain Go string.
// By default, the encoder quotes a node only where YAML 1.2 requires it. Ansible uses YAML 1.1, so it would
// read the text "no" as false, and "12:30" as 750.
func TextNode(text string) *yaml.Node {
	node := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text}
	_, isBoolean := Boolean(text)
	if isBoolean || base60.MatchString(text) {
		node.Style = yaml.DoubleQuotedStyle
	}
	return node
}
