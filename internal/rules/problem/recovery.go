package problem

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/cause"
)

// isSuspension reports whether a problem is that headquarters does not serve its groups.
func isSuspension(p Problem) bool {
	return p.Cause == cause.DataLost || p.Cause == cause.RestoreUnfinished || p.Cause == cause.Replaced
}

// blameSuspension reports whether a group is below such a headquarters. That one can't judge the group, so the group only
// counts as affected.
func (l *list) blameSuspension(g Group) bool {
	i := slices.IndexFunc(l.all, isSuspension)
	if i >= 0 {
		l.affect(i, g.Path)
	}
	return i >= 0
}

// notices has the severities of the problems that a site reports although it works.
var notices = map[string]Severity{cause.FoundEmpty: Advice, cause.PolicyLost: Decision}

// asNotice returns such a problem with its severity, and any other as it is.
func asNotice(p Problem) Problem {
	if severity, isNotice := notices[p.Cause]; isNotice {
		p.Severity, p.State = severity, ""
	}
	return p
}

func (s Site) lacksPolicy() bool {
	return slices.ContainsFunc(s.Others, func(r Reason) bool { return r.Cause == cause.PolicyLost })
}
