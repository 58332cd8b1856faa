package problem

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/cause"
)

// isSuspension reports whether the problem is that headquarters is suspended, which means that it does not
// serve its groups. That happens after it has lost its data, during a restore, and after another headquarters
// has replaced it.
func isSuspension(p Problem) bool {
	return p.Cause == cause.DataLost || p.Cause == cause.RestoreUnfinished || p.Cause == cause.Replaced
}

// attributeToSuspension marks g as affected by the suspension of headquarters, if the list contains one, and
// reports whether it did. A suspended headquarters can't assess the groups below it, so the caller then skips
// the problems of g.
func (l *list) attributeToSuspension(g *group) (attributed bool) {
	i := slices.IndexFunc(l.problems, isSuspension)
	if i >= 0 {
		l.markAffected(i, g.Group)
	}
	return i >= 0
}
