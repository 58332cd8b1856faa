package overview

import (
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/view"
)

// Problems returns the list that fanoutctl status makes of this agent's answers.
func (o *Overview) Problems() []view.Problem { return o.ProblemsIn(view.TreeOf(o.Tree(""))) }

// ProblemsIn is Problems for a caller that already has the whole tree.
func (o *Overview) ProblemsIn(tree view.Tree) []view.Problem {
	if !tree.WholeFabric() {
		return tree.Problems()
	}
	snap := o.Node.Catalog()
	rollouts := view.RolloutsOf(&adminv1.RolloutsResponse{Rollouts: snap.Rollouts()})
	var conflicts view.Conflicts
	for c := range snap.AllConflicts() {
		conflicts.Conflicts = append(conflicts.Conflicts,
			view.Conflict{Ref: c.GetRepository() + ":" + c.GetTag(), NotedAt: new(c.GetNotedAt().AsTime())})
	}
	var deletions view.Deletions
	for d := range snap.AllDeletions() {
		if d.GetHeld() && !d.GetRestore() && !d.GetExpires() {
			deletions.Deletions = append(deletions.Deletions,
				view.Deletion{Ref: d.GetRepository() + ":" + d.GetTag(), NotedAt: new(d.GetNotedAt().AsTime()), State: "held"})
		}
	}
	return view.ProblemsOf(tree, rollouts, conflicts, deletions)
}

// ProblemsAt returns the problems of some sites of a group.
func (o *Overview) ProblemsAt(group string, sites ...string) []view.Problem {
	return slices.DeleteFunc(view.TreeOf(o.Tree(group)).Problems(), func(p view.Problem) bool {
		return p.Subject.Site == "" || !slices.Contains(sites, p.Subject.Site)
	})
}

// ProblemsBelow returns the problems of the groups below a group, if the site leads it. Only the leader gets their reports.
func (o *Overview) ProblemsBelow(group, site string) []view.Problem {
	tree := view.TreeOf(o.Tree(group))
	leads := slices.ContainsFunc(tree.Groups, func(g view.Group) bool { return g.Group == group && g.Root == site })
	if !leads {
		return nil
	}
	return slices.DeleteFunc(tree.Problems(), func(p view.Problem) bool {
		return p.Subject.Group == "" || p.Subject.Group == group
	})
}
