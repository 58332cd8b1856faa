package view

import "strings"

// reasonWithoutMember returns the group's reason, without the part that repeats the reason of a member.
func (g Group) reasonWithoutMember() string {
	if g.ownReason != nil {
		return *g.ownReason
	}

	// Older agents send only the whole text, which has the form "GROUP'S REASON; SITE: MEMBER'S REASON".
	for _, m := range g.Members {
		if rest, ok := strings.CutSuffix(g.Reason, m.Reason); ok && m.Reason != "" {
			return strings.TrimSuffix(strings.TrimSuffix(rest, m.Site+": "), "; ")
		}
	}
	return g.Reason
}
