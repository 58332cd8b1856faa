package groupconfig

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Value is one key of a group's settings, with its value and the source of that value.
type Value struct {
	// Key is the name of the key, such as "subscribe.keep". Text is its value, formatted for people.
	Key, Text string
	// Own is true if the value comes from the group's configuration.
	Own bool
	// Document is the name of the first document that sets the key. If Own is true, Document is set only if
	// the configuration overrides that document with a different value.
	Document string
}

// Values returns the settings of a group, each with its source, sorted by key. own holds the values of the
// group's configuration. They override the Group documents of headquarters, which override the defaults.
func Values(own *catalogv1.GroupValues, documents *catalogv1.GroupConfigs, group string) []Value {
	values := map[string]Value{}
	for key, text := range formatValues(defaults) {
		values[key] = Value{Key: key, Text: text}
	}

	fromDocuments := documentValues(documents, group)
	maps.Copy(values, fromDocuments)

	for key, text := range formatValues(own) {
		v := Value{Key: key, Text: text, Own: true}
		if overridden, ok := fromDocuments[key]; ok && overridden.Text != text {
			v.Document = overridden.Document
		}
		values[key] = v
	}

	return slices.SortedFunc(maps.Values(values), func(a, b Value) int { return strings.Compare(a.Key, b.Key) })
}

// documentValues returns the values that the documents give to a group, by key. The first document that sets
// a key wins.
func documentValues(documents *catalogv1.GroupConfigs, group string) map[string]Value {
	values := map[string]Value{}
	for name, v := range Selecting(documents, group) {
		for key, text := range formatValues(v) {
			if _, isSet := values[key]; !isSet {
				values[key] = Value{Key: key, Text: text, Document: name}
			}
		}
	}
	return values
}

// defaults holds the values of the keys that neither the configuration nor a document sets.
var defaults = &catalogv1.GroupValues{
	Repositories: &catalogv1.Patterns{Patterns: []string{allRepositories}},
	Exclude:      &catalogv1.Patterns{},
	Keep:         new(uint32),
	Tags:         &catalogv1.TagFilter{},
	DriftChanged: driftRepair,
	DriftDeleted: driftRepair,
}

// formatValues returns the keys that v sets, with their values formatted for people. v may be nil.
func formatValues(v *catalogv1.GroupValues) map[string]string {
	out := map[string]string{}
	if v == nil {
		return out
	}

	for key, value := range v.Labels {
		out["labels."+key] = value
	}
	if v.Repositories != nil {
		out["subscribe.repositories"] = formatList(v.Repositories.Patterns, "none")
	}
	if v.Exclude != nil {
		out["subscribe.exclude"] = formatList(v.Exclude.Patterns, "none")
	}
	if v.Keep != nil {
		out["subscribe.keep"] = fmt.Sprint(*v.Keep)
	}
	if v.Tags != nil {
		out["subscribe.tags"] = formatTags(v.Tags)
	}
	if v.DriftChanged != "" {
		out["drift.changed"] = v.DriftChanged
	}
	if v.DriftDeleted != "" {
		out["drift.deleted"] = v.DriftDeleted
	}
	return out
}

// formatTags describes the general filter for tags, followed by the rules for certain repositories. An example
// is "all; in shop/**: v* except *-rc".
func formatTags(tags *catalogv1.TagFilter) string {
	parts := []string{formatFilter(tags.GetInclude(), tags.GetExclude())}
	for _, rule := range tags.GetRules() {
		repositories := strings.Join(rule.GetRepositories(), ", ")
		parts = append(parts, "in "+repositories+": "+formatFilter(rule.GetInclude(), rule.GetExclude()))
	}
	return strings.Join(parts, "; ")
}

func formatList(items []string, ifEmpty string) string {
	return cmp.Or(strings.Join(items, ", "), ifEmpty)
}

// formatFilter describes a filter for tags, such as "all" or "v* except *-rc".
func formatFilter(include, exclude []string) string {
	text := formatList(include, "all") + " except " + strings.Join(exclude, ", ")
	return strings.TrimSuffix(text, " except ") // the text ends like this if nothing is excluded
}
