package admin

import (
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
)

// isUnanswered reports whether a call has failed because the next agent on its route is unreachable or too old.
func isUnanswered(err error) bool {
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Unimplemented
}

// whyUnanswered explains why a call for a site has failed, and how to fix that. err is an error for which
// isUnanswered is true.
//
// The last agent that the call has reached produces the explanation, because only that agent can see where the
// route ends. The agents above pass the explanation on.
func (s *Base) whyUnanswered(site string, err error) (why, fix string) {
	health := s.Node.SiteHealth(site)
	next, connected := s.nextOnRoute(site, health.GetGroup())

	if status.Code(err) == codes.Unimplemented {
		return next + " runs version 0.4.0 or older",
			fmt.Sprintf("upgrade %s; until then, run fanoutctl doctor on the machine of %s", next, site)
	}
	if down := health.GetDown(); down != nil {
		// The agent of the site has itself reported why it is down, and how to fix that.
		return down.GetSummary(), down.GetMend()
	}

	if connected {
		why = fmt.Sprintf("%s does not answer (%s)", next, wording.Of(err))
	} else {
		why = next + " is not connected"
	}
	if health.GetLastContact() != nil {
		why += "; the last contact was at " + overview.FormatTime(health.GetLastContact())
	}

	if connected && !overview.IsSilent(health) {
		return why, "it still reports, so check the network to " + next + "; fanoutctl doctor on that machine shows more"
	}
	return why, "start " + next + ", or fix the network to it; fanoutctl doctor on that machine shows more"
}

// nextOnRoute describes the next agent on the route to a site in a group, such as "the leader of
// hq/guangdong". connected is false if the route leads to a group below, and no tunnel toward that group is
// open now.
func (s *Base) nextOnRoute(site, group string) (name string, connected bool) {
	ownGroup := s.Config.Group
	switch {
	case group == ownGroup:
		return "the agent of " + site, true
	case !s.Node.IsRoot():
		return "the leader of " + ownGroup, true // Only the leader can reach the groups below.
	}

	// A group below is reached through a tunnel, which that group or one above it has opened to this leader.
	if tunnel, ok := s.Node.Toward(group); ok {
		return s.describeLeaderOf(tunnel.Group), true
	}

	// There is no tunnel, so name the direct child that should have opened one.
	child := group
	for grouppath.Below(grouppath.Parent(child), ownGroup) {
		child = grouppath.Parent(child)
	}
	return s.describeLeaderOf(child), false
}

// describeLeaderOf names the leader of a group below. If the group has a single site, it names that site's agent.
func (s *Base) describeLeaderOf(group string) string {
	if sites := overview.SiteNames(s.Node.Health(), group); len(sites) == 1 {
		return "the agent of " + sites[0]
	}
	return "the leader of " + group
}
