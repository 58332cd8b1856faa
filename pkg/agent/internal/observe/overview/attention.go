package overview

import (
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
)

// Problems returns the problems that need an operator's attention. It is the list that "fanoutctl status"
// computes from this agent's answers.
func (o *Overview) Problems() []problem.Problem {
	const wholeTree = ""
	return o.ProblemsIn(o.Tree(wholeTree))
}

// ProblemsIn is like Problems, for a caller that already has the whole tree.
func (o *Overview) ProblemsIn(tree *adminv1.TreeResponse) []problem.Problem {
	return problem.List(o.Facts(tree))
}

// Facts returns the input for problem.List. It contains the tree and, at a headquarters that has a leader,
// also the rollouts, the conflicts and the held deletions. A deletion is held for an operator's decision if
// too many tags were deleted.
func (o *Overview) Facts(tree *adminv1.TreeResponse) problem.Facts {
	facts := problem.Facts{Tree: tree}
	snap := o.Node.Catalog()

	hasLeader := tree.GetNoRoot() == ""
	if !o.Config.Headquarters() || !hasLeader {
		return facts
	}

	for _, r := range snap.Rollouts() {
		facts.Rollouts = append(facts.Rollouts, problem.RolloutOf(rollout.WithKept(snap, r)))
	}
	for c := range snap.AllConflicts() {
		facts.Conflicts = append(facts.Conflicts, problem.Ref{
			Name:  c.GetRepository() + ":" + c.GetTag(),
			Since: new(c.GetNotedAt().AsTime()),
		})
	}
	for d := range snap.AllDeletions() {
		if DeletionState(d) == "held" {
			facts.HeldDeletions = append(facts.HeldDeletions, problem.Ref{
				Name:  d.GetRepository() + ":" + d.GetTag(),
				Since: new(d.GetNotedAt().AsTime()),
			})
		}
	}
	return facts
}

// DeletionState returns the state of a deletion as commands display it.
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

// ProblemsForDoctor returns the problems that "fanoutctl doctor" presents for this site. It leaves out the
// problems of the other members, since doctor asks each of them. Only the leader includes the problems of the
// groups below, of rollouts and of refs.
func (o *Overview) ProblemsForDoctor() []problem.Problem {
	tree := o.Tree(o.Config.Group)
	i := slices.IndexFunc(tree.Groups, func(g *adminv1.TreeGroup) bool { return g.Group == o.Config.Group })
	if i < 0 {
		return nil
	}
	ownGroup := tree.Groups[i]
	o.reduceToThisSite(ownGroup) // this changes the tree

	if isLeader := ownGroup.Root == o.Config.Site; isLeader {
		return o.ProblemsIn(tree)
	}
	tree.Groups = []*adminv1.TreeGroup{ownGroup}
	return problem.List(problem.Facts{Tree: tree})
}

// reduceToThisSite removes from this site's group all that would cause a problem that is not this site's own.
func (o *Overview) reduceToThisSite(g *adminv1.TreeGroup) {
	g.Members = slices.DeleteFunc(g.Members, func(m *adminv1.TreeMember) bool { return m.Site != o.Config.Site })

	// Other checks of doctor probe the group as a whole.
	g.State = string(states.Synced)
	g.Troubles = nil

	// This agent is running, so treat it as synced. The tree lists it as silent only if it has just started.
	for _, m := range g.Members {
		if states.Site(m.State).IsSilent() {
			m.State = string(states.Synced)
		}
	}
}
