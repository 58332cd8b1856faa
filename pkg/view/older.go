package view

import "strings"

// reasonWithoutMember returns the reason of a group without that of a member. Older agents send only the whole text.
func (g Group) reasonWithoutMember() string {
	if g.ownReason != nil {
		return *g.ownReason
	}
	for _, m := range g.Members {
		if rest, ok := strings.CutSuffix(g.Reason, m.Reason); ok && m.Reason != "" {
			return strings.TrimSuffix(strings.TrimSuffix(rest, m.Site+": "), "; ")
		}
	}
	return g.Reason
}
