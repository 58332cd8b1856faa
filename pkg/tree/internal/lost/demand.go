package lost

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Tree is what a restored headquarters knows about its groups.
type Tree struct {
	// Headquarters is its own path.
	Headquarters string
	// Groups are those below headquarters whose tags count.
	Groups []*catalogv1.Group
	// Absent are the paths of the children that have not been heard since the restore.
	Absent []string
}

// subscribers returns the groups that may get the repository of the record. A group may have subscribed after the
// backup. So its stored demand counts only if its province has been heard, and has not contradicted that demand by
// returning the record. Otherwise a rollout that has reached only its canary could pass for complete.
func (n *newest) subscribers(tree Tree) (groups []*catalogv1.Group) {
	demands := func(g *catalogv1.Group) bool { return catalog.MatchScope(g.GetDemand(), n.record.GetRepository()) }

	outdated := slices.Clone(tree.Absent)
	for _, g := range tree.Groups {
		if slices.Contains(n.children, g.GetPath()) && !demands(g) {
			outdated = append(outdated, g.GetPath())
		}
	}

	for _, g := range tree.Groups {
		contains := func(province string) bool { return grouppath.Within(g.GetPath(), province) }
		if demands(g) || slices.ContainsFunc(outdated, contains) {
			groups = append(groups, g)
		}
	}
	return groups
}
