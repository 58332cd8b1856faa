package upgrade

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// IsRef reports whether a repository and a tag name the record that says which build each group runs.
func IsRef(repository, tag string) bool { return repository == Repository && tag == Tag }

// IsRollout reports whether a rollout is an upgrade. Such a rollout has one item.
func IsRollout(r *catalogv1.Rollout) bool {
	return slices.ContainsFunc(r.GetItems(), func(it *catalogv1.RolloutItem) bool {
		return IsRef(it.GetRepository(), it.GetTag())
	})
}
