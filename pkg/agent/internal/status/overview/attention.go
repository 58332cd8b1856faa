package overview

import (
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/states"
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
		deletions.Deletions = append(deletions.Deletions, view.Deletion{Ref: d.GetRepository() + ":" + d.GetTag(),
			NotedAt: new(d.GetNotedAt().AsTime()), State: DeletionState(d)})
	}
	return view.ProblemsOf(tree, rollouts, conflicts, deletions)
}

// DeletionState returns the state of a deletion as commands show it.
func DeletionState(d *catalogv1.Deletion) string {
	switch {
	case d.GetRestore():
		return "restoring"
	case d.GetExpires():
		return "expiring"
	case d.GetHeld():
		return "held"
	}
	return "noted"
}

// ProblemsForDoctor returns the problems that doctor presents for this site. Those of the other members are left out,
// since doctor asks each of them. Only the leader adds the groups below, the rollouts and the refs.
func (o *Overview) ProblemsForDoctor() []view.Problem {
	tree := view.TreeOf(o.Tree(o.Config.Group))
	i := slices.IndexFunc(tree.Groups, func(g view.Group) bool { return g.Group == o.Config.Group })
	if i < 0 {
		return nil
	}
	own := &tree.Groups[i]
	own.Members = slices.DeleteFunc(own.Members, func(m view.Member) bool { return m.Site != o.Config.Site })
	own.State = string(states.Synced) // the state of the group is that of its worst member
	for j, m := range own.Members {
		if states.Site(m.State).Silent() { // the agent answers, so it has only just started
			own.Members[j].State = string(states.Synced)
		}
	}
	if own.Root == o.Config.Site {
		return o.ProblemsIn(tree)
	}
	tree.Groups = []view.Group{*own}
	return tree.Problems()
}
