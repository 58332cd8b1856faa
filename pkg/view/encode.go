package view

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/names/pasted"
)

// JSON writes a document to w as JSON, either indented or on one line.
func JSON(w io.Writer, doc any, indent bool) error {
	b, err := marshal(doc)
	if err != nil {
		return err
	}

	if indent {
		var out bytes.Buffer
		if err := json.Indent(&out, b, "", "  "); err != nil {
			return err
		}
		b = out.Bytes()
	}

	_, err = w.Write(b)
	return err
}

// YAML writes a document to w as YAML, with the same keys in the same order as JSON. Each document starts with
// "---".
func YAML(w io.Writer, doc any) error {
	// The document is encoded as JSON first, so that the json tags of its fields also apply to YAML.
	b, err := marshal(doc)
	if err != nil {
		return err
	}
	dec := json.NewDecoder(bytes.NewReader(b))
	dec.UseNumber()
	node, err := nextYAMLNode(dec)
	if err != nil {
		return fmt.Errorf("writing YAML: %w", err)
	}

	var out bytes.Buffer
	out.WriteString("---\n")
	enc := yaml.NewEncoder(&out)
	enc.SetIndent(2)
	if err := enc.Encode(node); err != nil {
		return fmt.Errorf("writing YAML: %w", err)
	}
	if err := enc.Close(); err != nil {
		return fmt.Errorf("writing YAML: %w", err)
	}

	_, err = w.Write(out.Bytes())
	return err
}

// marshal encodes a document as one line of JSON. A pin is an image that is published by its digest, under an
// internal tag. marshal writes its ref as users know it: REPOSITORY@DIGEST.
func marshal(doc any) ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(doc); err != nil {
		return nil, fmt.Errorf("writing JSON: %w", err)
	}
	return []byte(pasted.FormatPins(b.String())), nil
}

// nextYAMLNode reads the next JSON value from dec, and returns it as a YAML node. It is recursive, which is
// safe because our documents are not deeply nested.
func nextYAMLNode(dec *json.Decoder) (*yaml.Node, error) {
	tok, err := dec.Token()
	if err != nil {
		return nil, err
	}

	switch v := tok.(type) {
	case json.Delim:
		if v == '[' {
			return readChildren(dec, &yaml.Node{Kind: yaml.SequenceNode, Tag: "!!seq"})
		}
		return readChildren(dec, &yaml.Node{Kind: yaml.MappingNode, Tag: "!!map"})
	case string:
		return textfile.TextNode(v), nil
	case json.Number:
		if bytes.ContainsAny([]byte(v), ".eE") {
			return scalarNode("!!float", v.String()), nil
		}
		return scalarNode("!!int", v.String()), nil
	case bool:
		return scalarNode("!!bool", fmt.Sprint(v)), nil
	default:
		return scalarNode("!!null", "null"), nil
	}
}

// readChildren reads the rest of a JSON array or object into parent, and returns parent. The decoder returns
// the keys of an object as strings, so keys and values alternate, as a YAML mapping requires.
func readChildren(dec *json.Decoder, parent *yaml.Node) (*yaml.Node, error) {
	for dec.More() {
		child, err := nextYAMLNode(dec)
		if err != nil {
			return nil, err
		}
		parent.Content = append(parent.Content, child)
	}
	_, err := dec.Token() // Consume the closing bracket.
	return parent, err
}

func scalarNode(tag, value string) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: tag, Value: value}
}
