package problem

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/cause"
)

// isSuspension reports whether a problem is that headquarters does not serve its groups.
func isSuspension(p Problem) bool {
	return p.Cause == cause.DataLost || p.Cause == cause.RestoreUnfinished || p.Cause == cause.Replaced
}

// attributeToSuspension reports whether a group is below such a headquarters. That one can't judge the group, so the group only
// counts as affected.
func (l *list) attributeToSuspension(g *group) bool {
	i := slices.IndexFunc(l.problems, isSuspension)
	if i >= 0 {
		l.markAffected(i, g.Group)
	}
	return i >= 0
}
