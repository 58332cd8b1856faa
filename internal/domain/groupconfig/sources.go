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
// group's configuration.
func Values(own *catalogv1.GroupValues, documents *catalogv1.GroupConfigs, group string) []Value {
	values := map[string]Value{}
	for key, text := range formatValues(defaults) {
		values[key] = Value{Key: key, Text: text}
	}
	for key, text := range formatValues(own) {
		values[key] = Value{Key: key, Text: text, Own: true}
	}

	setByEarlierDocument := map[string]bool{}
	for name, documentValues := range Selecting(documents, group) {
		for key, text := range formatValues(documentValues) {
			v := values[key]
			switch {
			case setByEarlierDocument[key]: // only the first document counts
			case !v.Own:
				// The document replaces the default.
				values[key] = Value{Key: key, Text: text, Document: name}
			case v.Text != text:
				// The configuration overrides the document. Keep the own value, and name the document.
				values[key] = Value{Key: key, Text: v.Text, Own: true, Document: name}
			}
			setByEarlierDocument[key] = true
		}
	}

	return slices.SortedFunc(maps.Values(values), func(a, b Value) int { return strings.Compare(a.Key, b.Key) })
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

// formatValues returns the keys that v sets, with their values formatted for people.
func formatValues(v *catalogv1.GroupValues) map[string]string {
	out := map[string]string{}
	add := func(key string, isSet bool, text string) {
		if isSet {
			out[key] = text
		}
	}

	for key, value := range v.GetLabels() {
		out["labels."+key] = value
	}
	add("subscribe.repositories", v.GetRepositories() != nil, formatList(v.GetRepositories().GetPatterns(), "none"))
	add("subscribe.exclude", v.GetExclude() != nil, formatList(v.GetExclude().GetPatterns(), "none"))
	add("subscribe.keep", v != nil && v.Keep != nil, fmt.Sprint(v.GetKeep()))
	add("drift.changed", v.GetDriftChanged() != "", v.GetDriftChanged())
	add("drift.deleted", v.GetDriftDeleted() != "", v.GetDriftDeleted())

	tags := []string{formatFilter(v.GetTags().GetInclude(), v.GetTags().GetExclude())}
	for _, r := range v.GetTags().GetRules() {
		ruleFilter := formatFilter(r.GetInclude(), r.GetExclude())
		tags = append(tags, "in "+formatList(r.GetRepositories(), "" /* ifEmpty */)+": "+ruleFilter)
	}
	add("subscribe.tags", v.GetTags() != nil, strings.Join(tags, "; "))
	return out
}

func formatList(items []string, ifEmpty string) string {
	return cmp.Or(strings.Join(items, ", "), ifEmpty)
}

// formatFilter describes a filter for tags, such as "all" or "v* except *-rc".
func formatFilter(include, exclude []string) string {
	return strings.TrimSuffix(formatList(include, "all")+" except "+formatList(exclude, "" /* ifEmpty */), " except ")
}
