package config

import (
	"fmt"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/names/rename"
)

// maxRenames is the maximum number of rules in registry.names. There is a limit because the rules are sent to
// other agents.
const maxRenames = 64

// Rename is a rule that gives matching repositories another name in the site's registry.
type Rename struct {
	Match string `yaml:"match"`
	As    string `yaml:"as"`
}

// Renames is an ordered list of rules. It is stored as a string, so that the structs that contain it can be
// compared with ==. The string has one rule per line, with a tab between Match and As. The zero value is an
// empty list.
type Renames string

// List returns the rules.
func (r Renames) List() []Rename {
	var list []Rename
	for line := range strings.Lines(string(r)) {
		match, as, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		list = append(list, Rename{match, as})
	}
	return list
}

// UnmarshalYAML implements yaml.Unmarshaler.
func (r *Renames) UnmarshalYAML(node *yaml.Node) error {
	var list []Rename
	if err := node.Decode(&list); err != nil {
		return err
	}

	// Decode does not refuse unknown keys here. So they are reported in the decoder's own words, which
	// translateMessage recognizes.
	for _, item := range node.Content {
		for i := 0; item.Kind == yaml.MappingNode && i < len(item.Content); i += 2 {
			key := item.Content[i]
			if key.Value != "match" && key.Value != "as" {
				msg := fmt.Sprintf("line %d: field %s not found in type config.Rename", key.Line, key.Value)
				return &yaml.TypeError{Errors: []string{msg}}
			}
		}
	}

	var lines strings.Builder
	for _, rule := range list {
		lines.WriteString(rule.Match + "\t" + rule.As + "\n")
	}
	*r = Renames(lines.String())
	return nil
}

// validateRenames checks registry.names.
func (c *Config) validateRenames(v *validator) {
	const key = "registry.names"
	list := c.Registry.Names.List()
	switch {
	case len(list) == 0:
		return
	case c.Witness():
		v.fail(key, "is only for sites with a registry, and this site is a witness; remove it")
		return
	case c.Headquarters():
		v.fail(key, "is only for sites below headquarters, because the names at headquarters are the names in the catalog; remove it, and push images under the names that they should have at all sites")
		return
	case len(list) > maxRenames:
		v.fail(key, "has %d rules; write at most %d", len(list), maxRenames)
		return
	}

	// A pattern is valid if it becomes a valid repository name when its wildcards are replaced with a letter.
	rules := make([]rename.Rule, len(list))
	valid := true
	example := strings.NewReplacer("**", "x", "*", "x")
	for i, r := range list {
		rules[i] = rename.Rule(r)
		for _, p := range []string{r.Match, r.As} {
			if p == "" || repositoryName.MatchString(example.Replace(p)) {
				continue
			}

			why := ""
			if err := pattern.Repositories.Check(p); err != nil {
				why = " (" + err.Error() + ")"
			}
			v.failItem(key, i, "%q is not a valid repository pattern; write a lower-case name without a host or tag, with * for one part and ** for any number%s", p, why)
			valid = false
		}
	}
	if !valid {
		return
	}

	mapper, problems := rename.New(rules)
	if len(problems) == 0 {
		problems = mapper.Contradictions()
	}
	for _, p := range problems {
		v.failItem(key, p.Rule, "%s", p.Text)
	}
}
