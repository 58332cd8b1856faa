package join

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/pkg/config"
)

// identityKeys are the top-level keys that are determined by how the site joins. Site.Extra must not contain
// them.
var identityKeys = []string{"site", "group", "tls", "raft", "fabric"}

// ReadSettings reads additional keys of the configuration from a YAML file, and stores them in Extra. It also
// copies some of the values into s: the data directory, the web page's address and the registry. A field that
// a flag has set keeps its value, but two different data directories are an error.
func (s *Site) ReadSettings(file string) error {
	data, err := files.ReadFile(file)
	if err != nil {
		return err
	}
	doc, err := parseExtra(data)
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}

	// Decode all values as strings, even booleans, because only config.Parse accepts all of their spellings.
	// config.Parse checks the values later.
	var parsed struct {
		DataDir  string `yaml:"dataDir"`
		HTTP     struct{ Listen string }
		Registry struct {
			Type, URL, Username, Listen, Data string

			PasswordFile string `yaml:"passwordFile"`
			CAFile       string `yaml:"caFile"`
			Auth         map[string]string
		}
	}
	if err := doc.Decode(&parsed); err != nil {
		return fmt.Errorf("%s: %w", file, textfile.Shorten(err))
	}

	if dir := parsed.DataDir; dir != "" {
		isSetByFlag := s.DataDir != "" && s.DataDir != defaultDataDir
		if isSetByFlag && s.DataDir != dir {
			return fmt.Errorf("%s: dataDir is %s, but --data-dir is %s; remove one of them", file, dir, s.DataDir)
		}
		s.DataDir = dir
	}
	s.HTTPListen = cmp.Or(s.HTTPListen, parsed.HTTP.Listen)

	registry := &s.Registry
	if registry.URL == "" && registry.Type == "" {
		registry.URL = parsed.Registry.URL
		registry.Type = parsed.Registry.Type
	}
	registry.Username = cmp.Or(registry.Username, parsed.Registry.Username)
	registry.PasswordFile = cmp.Or(registry.PasswordFile, parsed.Registry.PasswordFile)
	registry.CAFile = cmp.Or(registry.CAFile, parsed.Registry.CAFile)
	registry.Listen = cmp.Or(registry.Listen, parsed.Registry.Listen)
	registry.Data = cmp.Or(registry.Data, parsed.Registry.Data)
	anonymousPull, _ := textfile.Boolean(parsed.Registry.Auth["anonymousPull"])
	registry.Auth = cmp.Or(registry.Auth, config.RegistryAuth{
		Htpasswd:      parsed.Registry.Auth["htpasswd"],
		AnonymousPull: anonymousPull,
	})

	s.Extra = data
	return nil
}

// parseExtra parses the content of Site.Extra, and returns the YAML document, whose first child is a mapping.
// It rejects identityKeys.
func parseExtra(data []byte) (*yaml.Node, error) {
	_, doc, err := textfile.ParseYAML(data)
	if err != nil {
		return nil, err
	}
	if len(doc.Content) == 0 || doc.Content[0].Kind != yaml.MappingNode {
		return nil, errors.New("has no keys with values, as a configuration has")
	}

	// The content of a mapping alternates between keys and values.
	for i, key := range doc.Content[0].Content {
		if i%2 == 0 && slices.Contains(identityKeys, key.Value) {
			return nil, fmt.Errorf("line %d: %s follows from how the site joins; remove it", key.Line, key.Value)
		}
	}
	return doc, nil
}

// addExtra adds the keys of Extra, with their comments, to the generated configuration in node. A top-level
// key of Extra replaces the generated one, with these exceptions:
//
//   - dataDir: the generated value wins, if s.DataDir is set.
//   - registry: the sections are merged, and the generated values win.
//   - http, authority, trust, holds: the sections are merged, and Extra wins, except for a generated http.listen.
func (s *Site) addExtra(node *yaml.Node) error {
	if len(s.Extra) == 0 {
		return nil
	}
	doc, err := parseExtra(s.Extra)
	if err != nil {
		return err
	}

	extra := doc.Content[0].Content // alternates between keys and values
	if doc.HeadComment != "" {
		// Only the keys are copied, so the comment at the top of the file moves to the first key.
		extra[0].HeadComment = doc.HeadComment
	}

	for i := 0; i < len(extra); i += 2 {
		key := extra[i]
		value := extra[i+1]
		generated := mappingValue(node, key.Value)
		switch key.Value {
		case "dataDir":
			// Prefer the generated value, since the path may have been made absolute.
			if s.DataDir != "" && generated.Value != value.Value {
				value = generated
			}
		case "registry":
			if err := s.mergeRegistrySection(value); err != nil {
				return err
			}
		case "http":
			if err := s.mergeHTTPSection(value, generated); err != nil {
				return err
			}
		case "authority", "trust", "holds":
			// Keep the keys for what was created or chosen here, unless Extra sets them.
			mergeMapping(value, generated, keepExisting)
		}
		setMappingValue(node, key, value)
	}
	return nil
}

// mergeRegistrySection writes the generated keys of the section "registry" into Extra's section. They replace
// Extra's values, since they may have the account or a free port that was chosen here.
func (s *Site) mergeRegistrySection(extraSection *yaml.Node) error {
	// Which keys are generated depends on the type of the registry. If the site has none, Extra's type counts.
	site := *s
	extraType := mappingValue(extraSection, "type")
	if site.Registry.Type == "" && extraType != nil {
		site.Registry.Type = extraType.Value
	}

	generated, err := toMapping(site.registryEntries())
	if err != nil {
		return err
	}
	mergeMapping(extraSection, generated, replaceExisting)
	return nil
}

// mergeHTTPSection adds the generated keys of the section "http" to Extra's section. Extra's values stay, except
// for the address, whose port may have been replaced with a free one.
func (s *Site) mergeHTTPSection(extraSection, generated *yaml.Node) error {
	mergeMapping(extraSection, generated, keepExisting)

	listen, err := toMapping(s.httpListenEntries())
	if err != nil {
		return err
	}
	mergeMapping(extraSection, listen, replaceExisting)
	return nil
}

// These are the values for the parameter replace of mergeMapping.
const (
	keepExisting    = false
	replaceExisting = true
)

// mergeMapping copies to dst the keys of src that dst lacks. If replace is set, it also overwrites the keys
// whose scalar values differ. It does nothing unless both nodes are mappings, and does not descend into nested
// mappings.
func mergeMapping(dst, src *yaml.Node, replace bool) {
	if src == nil || dst.Kind != yaml.MappingNode || src.Kind != yaml.MappingNode {
		return
	}

	for i := 0; i < len(src.Content); i += 2 {
		key := src.Content[i]
		value := src.Content[i+1]
		existing := mappingValue(dst, key.Value)
		isOverwritten := replace && existing != nil && existing.Value != value.Value
		if existing == nil || isOverwritten {
			setMappingValue(dst, key, value)
		}
	}
}

// mappingValue returns the value of a key in a YAML mapping, or nil if the mapping does not have the key.
func mappingValue(node *yaml.Node, key string) *yaml.Node {
	for i := 0; i < len(node.Content); i += 2 {
		if node.Content[i].Value == key {
			return node.Content[i+1]
		}
	}
	return nil
}

// setMappingValue sets a key in a YAML mapping. An existing key keeps its position, and a new key is appended.
func setMappingValue(node, key, value *yaml.Node) {
	for i := 0; i < len(node.Content); i += 2 {
		if node.Content[i].Value == key.Value {
			node.Content[i] = key
			node.Content[i+1] = value
			return
		}
	}
	node.Content = append(node.Content, key, value)
}
