package config

import (
	"fmt"
	"slices"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Tags selects the tags that the group's registries receive. Each entry is a pattern or a range of versions.
type Tags struct {
	// Include selects the tags. If it is empty, all tags are selected.
	Include []string `yaml:"include,omitempty"`
	// Exclude removes tags from the selection, in every repository.
	Exclude []string `yaml:"exclude,omitempty"`
	// Rules replace Include in the repositories that they match. There, a tag must be selected by one of the
	// matching rules.
	Rules []TagRule `yaml:"rules,omitempty"`
}

// TagRule selects tags in some repositories.
type TagRule struct {
	Repositories []string `yaml:"repositories"`
	Include      []string `yaml:"include,omitempty"`
	Exclude      []string `yaml:"exclude,omitempty"`
}

// Filter converts t to the form in which the group's settings store it. It returns nil if all tags are
// selected.
func (t Tags) Filter() *catalogv1.TagFilter {
	if len(t.Include)+len(t.Exclude)+len(t.Rules) == 0 {
		return nil
	}

	f := &catalogv1.TagFilter{Include: t.Include, Exclude: t.Exclude}
	for _, r := range t.Rules {
		f.Rules = append(f.Rules, &catalogv1.TagRule{
			Repositories: r.Repositories,
			Include:      r.Include,
			Exclude:      r.Exclude,
		})
	}
	return f
}

// validateTags checks subscribe.tags. It reads the YAML nodes and not the decoded lists, because the decoder
// silently drops an entry without a value.
func (c *Config) validateTags(v *validator) {
	const key = "subscribe.tags"
	node := v.valueAt(key)
	size := proto.Size(c.Subscribe.Tags.Filter())
	switch {
	case node == nil:
		return
	case c.Headquarters():
		v.fail(key, "is only for groups below headquarters, because headquarters keeps all published images; remove it")
		return
	case isNull(node):
		v.fail(key, "has no value; indent include, exclude or rules below it, or remove it")
	case size > tagfilter.MaxBytes:
		v.fail(key, "has %d bytes, and at most %d fit; write fewer and wider patterns", size, tagfilter.MaxBytes)
		return
	}

	v.checkTagLists(key, node)
	rules := v.checkListItems(key+".rules", valuesOf(node)["rules"])
	for i, rule := range rules {
		v.checkTagRule(fmt.Sprintf("%s.rules[%d]", key, i), rule)
	}
}

// checkTagRule checks the YAML mapping of a TagRule at path.
func (v *validator) checkTagRule(path string, rule *yaml.Node) {
	v.checkTagLists(path, rule)

	repositories := valuesOf(rule)["repositories"]
	if repositories == nil {
		v.failAtLine(path, rule.Line, "names no repositories; add repositories, such as [team/**]")
		return
	}
	v.checkEntries(path+".repositories", repositories, pattern.Repositories.Check)
}

// checkTagLists checks the lists include and exclude in the YAML mapping at path.
func (v *validator) checkTagLists(path string, mapping *yaml.Node) {
	values := valuesOf(mapping)
	v.checkTagList(path+".include", values["include"])

	// An empty list is usually an error. But "exclude: []" excludes nothing, just as its author expects.
	exclude := values["exclude"]
	isEmptyList := exclude != nil && exclude.Kind == yaml.SequenceNode && len(exclude.Content) == 0
	if !isEmptyList {
		v.checkTagList(path+".exclude", exclude)
	}
}

// checkTagList checks each entry of a list of tag patterns, and then the valid entries together. list is nil if
// the file does not have it.
func (v *validator) checkTagList(path string, list *yaml.Node) {
	validEntries := v.checkEntries(path, list, tagfilter.Check)
	if err := tagfilter.CheckTogether(validEntries); err != nil {
		v.failAtLine(path, list.Line, err.Error())
	}
}

// checkEntries calls check for each entry of a YAML list. It reports the invalid entries, and returns the
// valid ones.
func (v *validator) checkEntries(path string, list *yaml.Node, check func(string) error) (valid []string) {
	for _, item := range v.checkListItems(path, list) {
		if err := check(item.Value); err != nil {
			v.failAtLine(path, item.Line, err.Error())
		} else {
			valid = append(valid, item.Value)
		}
	}
	return valid
}

// checkListItems returns the items of a YAML list, with aliases resolved. It returns nil if list is nil. If the
// list is empty or an item has no value, it reports an error and returns nil.
func (v *validator) checkListItems(path string, list *yaml.Node) (items []*yaml.Node) {
	if list == nil {
		return nil
	}

	for _, item := range list.Content {
		if item.Alias != nil {
			item = item.Alias
		}
		items = append(items, item)
	}

	if len(items) == 0 || slices.ContainsFunc(items, isNull) {
		v.failAtLine(path, list.Line, "is empty, or has an entry without a value; fill it, or remove it. Put an entry "+
			"into quotes if it begins with *, > or !")
		return nil
	}
	return items
}

// regexpWarnings returns a warning for each valid pattern that looks like a regular expression. Such a pattern
// matches far less than its author meant.
func (c *Config) regexpWarnings() (out []Warning) {
	check := func(key string, patterns []string) {
		for _, p := range patterns {
			if !tagfilter.IsRange(p) && pattern.LooksLikeRegexp(p) {
				out = append(out, Warning{
					Problem: fmt.Sprintf("%s: %q looks like a regular expression, but is read as a pattern, "+
						"in which dots and numbers stand for themselves", key, p),
					Fix: pattern.NoRegexp,
				})
			}
		}
	}

	check("publish.repositories", c.Publish.Repositories)
	check("publish.exclude", c.Publish.Exclude)
	check("publish.digests", c.Publish.Digests)
	check("subscribe.repositories", c.Subscribe.Repositories)
	check("subscribe.exclude", c.Subscribe.Exclude)
	check("subscribe.tags.include", c.Subscribe.Tags.Include)
	check("subscribe.tags.exclude", c.Subscribe.Tags.Exclude)

	for i, r := range c.Subscribe.Tags.Rules {
		key := fmt.Sprintf("subscribe.tags.rules[%d].", i)
		check(key+"repositories", r.Repositories)
		check(key+"include", r.Include)
		check(key+"exclude", r.Exclude)
	}
	for _, r := range c.Registry.Names.List() {
		check("registry.names", []string{r.Match})
	}
	return out
}
