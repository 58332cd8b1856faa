package overview

import (
	"sync"

	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// Outages explains the silence of the groups behind one that is down, for one answer. An answer that lacks the groups
// above needs this, since its reader can't find the cause.
type Outages struct {
	// byGroup reads the whole tree, so it is called only for a site that is silent.
	byGroup func() map[string]problem.Problem
}

// Outages returns the outages in the list of problems.
func (o *Overview) Outages() Outages {
	return Outages{sync.OnceValue(func() map[string]problem.Problem {
		return problem.Outages(problem.List(problem.Facts{Tree: o.Tree("")}))
	})}
}

// OutageAbove returns the outage because of which a group can't report, if there is one.
func (x Outages) OutageAbove(group string) (problem.Problem, bool) {
	p, hidden := x.byGroup()[group]
	return p, hidden
}

// Redirect returns the problem of a site of a group. If the site is silent behind an outage, the result has the fix of
// that outage, since the site's own agent may well run.
func (x Outages) Redirect(group string, t *treev1.Trouble) *treev1.Trouble {
	if causes.Exact(t) != cause.Unreachable {
		return t
	}
	outage, hidden := x.OutageAbove(group)
	if outage.Severity == problem.Advice { // the list has no fix for a group that may be offline
		outage.Fix = problem.FixUnreachable(outage.Subject.Group)
	}
	if !hidden || outage.Fix == nil {
		return t
	}
	t = proto.CloneOf(t)
	t.Mend, t.MendSentence = sentence.Fields(outage.Fix)
	return t
}

// RedirectMembers is Redirect for the members of some groups.
func (x Outages) RedirectMembers(groups ...*adminv1.TreeGroup) {
	for _, g := range groups {
		for _, m := range g.GetMembers() {
			m.Trouble = x.Redirect(g.GetGroup(), m.GetTrouble())
		}
	}
}
