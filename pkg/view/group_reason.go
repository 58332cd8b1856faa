package view

import "strings"

// reasonWithoutMember returns the group's reason, without the part that repeats the reason of a member.
func (g Group) reasonWithoutMember() string {
	if g.ownReason != nil {
		return *g.ownReason
	}

	// Older agents send only the whole text, which has the form "GROUP'S REASON; SITE: MEMBER'S REASON".
	for _, m := range g.Members {
		rest, endsWithMember := strings.CutSuffix(g.Reason, m.Reason)
		if endsWithMember && m.Reason != "" {
			rest = strings.TrimSuffix(rest, m.Site+": ")
			return strings.TrimSuffix(rest, "; ")
		}
	}
	return g.Reason
}
