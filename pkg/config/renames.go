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

	for _, rule := range node.Content {
		if err := refuseUnknownRenameKeys(rule); err != nil {
			return err
		}
	}

	var lines strings.Builder
	for _, rule := range list {
		lines.WriteString(rule.Match + "\t" + rule.As + "\n")
	}
	*r = Renames(lines.String())
	return nil
}

// refuseUnknownRenameKeys returns an error if the node of a rule has an unknown key, which Node.Decode would
// ignore. The error has the decoder's own words, so that translateMessage recognizes it.
func refuseUnknownRenameKeys(rule *yaml.Node) error {
	if rule.Kind != yaml.MappingNode {
		return nil
	}
	// The content of a mapping alternates between keys and values.
	for i := 0; i < len(rule.Content); i += 2 {
		key := rule.Content[i]
		if key.Value != "match" && key.Value != "as" {
			msg := fmt.Sprintf("line %d: field %s not found in type config.Rename", key.Line, key.Value)
			return &yaml.TypeError{Errors: []string{msg}}
		}
	}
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

	if allValid := v.checkRenamePatterns(key, list); !allValid {
		return
	}

	// Check each rule by itself, and only then whether the rules contradict each other.
	rules := make([]rename.Rule, len(list))
	for i, r := range list {
		rules[i] = rename.Rule(r)
	}
	mapper, problems := rename.New(rules)
	if len(problems) == 0 {
		problems = mapper.Contradictions()
	}
	for _, p := range problems {
		v.failItem(key, p.Rule, "%s", p.Text)
	}
}

// checkRenamePatterns checks both patterns of each rule in the list at key. A pattern is valid if it becomes a
// valid repository name when its wildcards are replaced with a letter.
func (v *validator) checkRenamePatterns(key string, list []Rename) (allValid bool) {
	allValid = true
	wildcardsToLetter := strings.NewReplacer("**", "x", "*", "x")
	for i, r := range list {
		for _, p := range []string{r.Match, r.As} {
			if p == "" {
				continue // rename.New reports a missing pattern.
			}
			if repositoryName.MatchString(wildcardsToLetter.Replace(p)) {
				continue
			}

			// The general check of patterns may be able to name the mistake.
			detail := ""
			if err := pattern.Repositories.Check(p); err != nil {
				detail = " (" + err.Error() + ")"
			}
			v.failItem(key, i, "%q is not a valid repository pattern; write a lower-case name without a host or tag, with * for one part and ** for any number%s",
				p, detail)
			allValid = false
		}
	}
	return allValid
}
