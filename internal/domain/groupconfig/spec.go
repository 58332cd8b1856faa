package groupconfig

import catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

// Spec is the YAML form of a group's values. It is the same in a Group document and in a configuration.
type Spec struct {
	Labels    map[string]string `yaml:"labels,flow,omitempty"`
	Subscribe map[string]any    `yaml:"subscribe,flow,omitempty"`
	Drift     map[string]string `yaml:"drift,flow,omitempty"`
}

// tagRule is the YAML form of subscribe.tags, and also of each of its rules.
type tagRule struct {
	Repositories []string  `yaml:"repositories,flow,omitempty"`
	Include      []string  `yaml:"include,flow,omitempty"`
	Exclude      []string  `yaml:"exclude,flow,omitempty"`
	Rules        []tagRule `yaml:"rules,omitempty"`
}

// SpecOf returns the YAML form of the keys that v sets. Subscribe and Drift are nil if none of their keys is
// set.
func SpecOf(v *catalogv1.GroupValues) Spec {
	s := Spec{Labels: v.GetLabels()}

	tags := tagRule{Include: v.GetTags().GetInclude(), Exclude: v.GetTags().GetExclude()}
	for _, r := range v.GetTags().GetRules() {
		rule := tagRule{Repositories: r.GetRepositories(), Include: r.GetInclude(), Exclude: r.GetExclude()}
		tags.Rules = append(tags.Rules, rule)
	}

	putIfSet(&s.Subscribe, "repositories", v.GetRepositories() != nil, any(v.GetRepositories().GetPatterns()))
	putIfSet(&s.Subscribe, "exclude", v.GetExclude() != nil, any(v.GetExclude().GetPatterns()))
	putIfSet(&s.Subscribe, "keep", v != nil && v.Keep != nil, any(v.GetKeep()))
	putIfSet(&s.Subscribe, "tags", v.GetTags() != nil, any(tags))
	putIfSet(&s.Drift, "changed", v.GetDriftChanged() != "", v.GetDriftChanged())
	putIfSet(&s.Drift, "deleted", v.GetDriftDeleted() != "", v.GetDriftDeleted())
	return s
}

// putIfSet stores a value in *m if isSet is true. It creates the map if necessary.
func putIfSet[T any](m *map[string]T, key string, isSet bool, value T) {
	if !isSet {
		return
	}
	if *m == nil {
		*m = map[string]T{}
	}
	(*m)[key] = value
}
