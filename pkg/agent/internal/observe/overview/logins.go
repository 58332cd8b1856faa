package overview

import (
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/app/install/pullrobot"
	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/projects"
)

// addLogins adds to each group the places where pull logins do not work as configured:
//
//   - IgnoredLogins: the Group documents that require a login, but are ignored.
//   - UnlistedProjects: the public projects for which the catalog's access table has no room.
//   - Robots, for each member: the robot accounts in its Harbor that differ from the pull accounts.
//
// sites contains the reports of each group's sites, in the same order as the group's members.
func (o *Overview) addLogins(groups []*adminv1.TreeGroup, sites map[string][]*treev1.SiteHealth) {
	snap := o.Node.Catalog()
	table := pull.TableOf(snap.Access())

	for _, g := range groups {
		path := g.GetGroup()
		_, g.IgnoredLogins = pull.IgnoredLogins(snap.GroupConfigs(), path)
		// Headquarters writes the access table, so its limit is a problem of that group.
		if o.Config.Headquarters() && path == o.Config.Group {
			_, g.UnlistedProjects = projects.WantedTable(snap, path, sites[path])
		}

		for i, h := range sites[path] {
			if h.GetRegistryType() == registry.TypeHarbor {
				g.Members[i].Robots = robotDifferences(h, table)
			}
		}
	}
}

// robotDifferences returns how the robot accounts in a site's Harbor differ from the pull accounts in table,
// according to the site's report. If the site has not compared the current accounts, the result has an
// additional entry for that.
func robotDifferences(h *treev1.SiteHealth, table pull.Table) []*treev1.RobotDifference {
	state := h.GetPull()

	// The site reports the checksum of the accounts with which it has compared its robots.
	currentChecksum := pullrobot.SiteOf(table, h.GetGroup()).FullChecksum()
	if state.GetRobotsChecksum() == currentChecksum {
		return state.GetRobots()
	}
	return append(slices.Clone(state.GetRobots()), &treev1.RobotDifference{State: string(problem.RobotNotCompared)})
}
