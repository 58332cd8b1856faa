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

// Outages finds the outage that explains why a group is silent: a group above it is down. For example,
// hq/gd/sz can't report while hq/gd is down. A response that contains only hq/gd/sz needs this, since its
// reader could not find the cause. Outages caches its result, so it must be used for one response only.
type Outages struct {
	// byGroup maps each group that can't report to the problem of the group above it that is down. The first
	// call reads the whole tree, so it is called only for a site that is silent.
	byGroup func() map[string]problem.Problem
}

// Outages returns a new Outages, which computes the list of problems when it is first needed.
func (o *Overview) Outages() Outages {
	return Outages{sync.OnceValue(func() map[string]problem.Problem {
		const wholeTree = ""
		problems := problem.List(problem.Facts{Tree: o.Tree(wholeTree)})
		return problem.Outages(problems)
	})}
}

// OutageAbove returns the outage of a higher group that prevents a group from reporting. The second result is
// false if there is no such outage.
func (x Outages) OutageAbove(group string) (problem.Problem, bool) {
	outage, found := x.byGroup()[group]
	return outage, found
}

// Redirect corrects the fix (Mend) in t, which is the cause that is displayed for a site of the given group.
// If the site is unreachable because a group above it is down, it returns a copy of t with the fix for that
// outage, since the site's own agent may well be running. Otherwise it returns t.
func (x Outages) Redirect(group string, t *treev1.Trouble) *treev1.Trouble {
	if causes.Exact(t) != cause.Unreachable {
		return t
	}

	outage, found := x.OutageAbove(group)
	if !found {
		return t
	}

	fix := outage.Fix
	if mayBeOffline := outage.Severity == problem.Advice; mayBeOffline {
		// The list of problems has no fix for a group that is allowed to be offline, so use the standard fix.
		fix = problem.FixUnreachable(outage.Subject.Group)
	}
	if fix == nil {
		return t
	}

	t = proto.CloneOf(t)
	t.Mend, t.MendSentence = sentence.Fields(fix)
	return t
}

// RedirectMembers applies Redirect to the problem of each member of the given groups.
func (x Outages) RedirectMembers(groups ...*adminv1.TreeGroup) {
	for _, g := range groups {
		for _, m := range g.GetMembers() {
			m.Trouble = x.Redirect(g.GetGroup(), m.GetTrouble())
		}
	}
}
