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

// identityKeys follow from how the site joins.
var identityKeys = []string{"site", "group", "tls", "raft", "fabric"}

// ReadSettings reads further keys of the configuration from a file. What the file says about directories, addresses to
// listen on and the registry counts if nothing else is known.
func (s *Site) ReadSettings(file string) error {
	data, err := files.ReadFile(file)
	if err != nil {
		return err
	}
	doc, err := parseExtra(data)
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	// These are all texts. Only config.Parse knows each spelling of the other values, and checks them later.
	var known struct {
		DataDir  string `yaml:"dataDir"`
		HTTP     struct{ Listen string }
		Registry struct {
			Type, URL, Username, Listen, Data string

			PasswordFile string `yaml:"passwordFile"`
			CAFile       string `yaml:"caFile"`
			Auth         map[string]string
		}
	}
	if err := doc.Decode(&known); err != nil {
		return fmt.Errorf("%s: %w", file, textfile.Shorten(err))
	}
	if dir := known.DataDir; dir != "" {
		if s.DataDir != "" && s.DataDir != defaultDataDir && s.DataDir != dir {
			return fmt.Errorf("%s: dataDir is %s, but --data-dir is %s; remove one of them", file, dir, s.DataDir)
		}
		s.DataDir = dir
	}
	s.HTTPListen = cmp.Or(s.HTTPListen, known.HTTP.Listen)
	r := &s.Registry
	if r.URL == "" && r.Type == "" {
		r.URL = known.Registry.URL
		r.Type = known.Registry.Type
	}
	r.Username = cmp.Or(r.Username, known.Registry.Username)
	r.PasswordFile = cmp.Or(r.PasswordFile, known.Registry.PasswordFile)
	r.CAFile = cmp.Or(r.CAFile, known.Registry.CAFile)
	r.Listen = cmp.Or(r.Listen, known.Registry.Listen)
	r.Data = cmp.Or(r.Data, known.Registry.Data)
	anonymousPull, _ := textfile.Boolean(known.Registry.Auth["anonymousPull"])
	r.Auth = cmp.Or(r.Auth, config.RegistryAuth{Htpasswd: known.Registry.Auth["htpasswd"], AnonymousPull: anonymousPull})
	s.Extra = data
	return nil
}

// parseExtra parses further keys.
func parseExtra(data []byte) (*yaml.Node, error) {
	_, doc, err := textfile.ParseYAML(data)
	if err != nil {
		return nil, err
	}
	if len(doc.Content) == 0 || doc.Content[0].Kind != yaml.MappingNode {
		return nil, errors.New("has no keys with values, as a configuration has")
	}
	for i, key := range doc.Content[0].Content {
		if i%2 == 0 && slices.Contains(identityKeys, key.Value) {
			return nil, fmt.Errorf("line %d: %s follows from how the site joins; remove it", key.Line, key.Value)
		}
	}
	return doc, nil
}

// addExtra adds the further keys to a configuration, with their comments.
func (s *Site) addExtra(node *yaml.Node) error {
	if len(s.Extra) == 0 {
		return nil
	}
	doc, err := parseExtra(s.Extra)
	if err != nil {
		return err
	}
	extra := doc.Content[0].Content
	if doc.HeadComment != "" {
		extra[0].HeadComment = doc.HeadComment
	}
	for i := 0; i < len(extra); i += 2 {
		key := extra[i]
		value := extra[i+1]
		have := lookup(node, key.Value)
		switch key.Value {
		case "dataDir": // its path may have become absolute
			if s.DataDir != "" && have.Value != value.Value {
				value = have
			}
		case "registry": // what was found out here, such as the account or a free port
			known := *s
			if kind := lookup(value, "type"); known.Registry.Type == "" && kind != nil {
				known.Registry.Type = kind.Value
			}
			if have, err = mapping(known.registry()); err != nil {
				return err
			}
			complete(value, have, true)
		case "http":
			complete(value, have, false)
			if have, err = mapping(s.httpListen()); err != nil { // a free port
				return err
			}
			complete(value, have, true)
		case "authority", "trust", "holds": // what was created or chosen here
			complete(value, have, false)
		}
		set(node, key, value)
	}
	return nil
}

// complete adds the keys of a mapping to another one. With replace, it also changes those that are there.
func complete(node, from *yaml.Node, replace bool) {
	if from == nil || node.Kind != yaml.MappingNode || from.Kind != yaml.MappingNode {
		return
	}
	for i := 0; i < len(from.Content); i += 2 {
		key := from.Content[i]
		value := from.Content[i+1]
		if have := lookup(node, key.Value); have == nil || replace && have.Value != value.Value {
			set(node, key, value)
		}
	}
}

// lookup returns the value of a key of a mapping; nil: it has none.
func lookup(node *yaml.Node, key string) *yaml.Node {
	for i := 0; i < len(node.Content); i += 2 {
		if node.Content[i].Value == key {
			return node.Content[i+1]
		}
	}
	return nil
}

// set sets a key of a mapping.
func set(node, key, value *yaml.Node) {
	for i := 0; i < len(node.Content); i += 2 {
		if node.Content[i].Value == key.Value {
			node.Content[i], node.Content[i+1] = key, value
			return
		}
	}
	node.Content = append(node.Content, key, value)
}
