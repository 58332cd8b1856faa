package projects

import (
	"context"
	"slices"
	"strings"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/app/install/pullrobot"
	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// maxReportedRobots is the maximum number of differences in a site's report, which may cross metered links.
// "fanoutctl doctor" lists all differences.
const maxReportedRobots = 5

// CheckRobots compares Harbor's robots (its accounts for programs) with the pull accounts, and returns the
// differences. Each pull account of the group should have a matching robot. CheckRobots also puts the result
// into the state that the site reports. It sends no request if there has never been a pull account.
func (g *Guard) CheckRobots(ctx context.Context, client *harbor.Client) ([]problem.Robot, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if err := g.robotsLock.Lock(ctx); err != nil {
		return nil, err
	}
	defer g.robotsLock.Unlock()

	snap := g.Node.Catalog()
	site := pullrobot.SiteOf(pull.TableOf(snap.Access()), g.Config.Group)
	actual, err := g.readHarbor(ctx, client, site.Names())
	if err != nil {
		// The checksum 0 reports that the robots could not be compared.
		g.update(func(s *treev1.PullState) { s.RobotsChecksum = 0 })
		return nil, err
	}

	// If this site renames repositories, the comparison must know in which projects they are here.
	if g.Names.Rules != nil && len(site.Accounts) > 0 {
		site.Layout = pullrobot.LayoutOf(g.Names.Rules, slices.Values(repositoriesWithTags(snap)))
	}
	isOwnRobot := func(r problem.Robot) bool { return r.Account == g.Config.Registry.Username }
	differences := slices.DeleteFunc(site.Compare(actual), isOwnRobot)

	g.reportRobots(site, differences)
	return differences, nil
}

// reportRobots puts the result of a comparison into the state that the site reports. The checksums identify the
// pull accounts with which the robots were compared.
func (g *Guard) reportRobots(site pullrobot.Site, differences []problem.Robot) {
	// A robot is stale if it may pull more than the pull accounts allow.
	mayBeStale := func(r problem.Robot) bool {
		return r.State.AllowsTooMuch() || slices.Contains(site.Revoked, r.Account)
	}
	g.update(func(s *treev1.PullState) {
		s.Checksum = site.Checksum()
		s.StaleRobots = slices.ContainsFunc(differences, mayBeStale)
		s.RobotsChecksum = site.FullChecksum()
		s.Robots = nil
		for _, r := range differences[:min(len(differences), maxReportedRobots)] {
			s.Robots = append(s.Robots, &treev1.RobotDifference{
				Account: r.Account,
				State:   string(r.State),
				Project: r.Project,
				ByHand:  r.ByHand,
			})
		}
	})
}

// readHarbor reads Harbor's projects, and the robots that may have one of the given names. Harbor has a list of
// robots for each project, and one for the whole system. A list is read only if it may contain one of the names.
// If the agent may not read it, those names are recorded as hidden.
func (g *Guard) readHarbor(
	ctx context.Context, client *harbor.Client, names []string,
) (actual pullrobot.Harbor, err error) {
	if len(names) == 0 {
		return actual, nil
	}

	actual.Prefix = robotPrefix(g.Config.Registry.Username)
	if actual.Projects, err = client.ProjectDetails(ctx); err != nil {
		return actual, err
	}

	for _, p := range actual.Projects {
		candidates := namesInProject(names, p.Name)
		if len(candidates) == 0 {
			continue
		}
		robots, listErr := client.ProjectRobots(ctx, p.Project)
		if err := addRobotList(&actual, candidates, robots, listErr); err != nil {
			return actual, err
		}
	}

	systemNames := slices.DeleteFunc(slices.Clone(names), pullrobot.IsProjectRobot)
	if len(systemNames) == 0 {
		return actual, nil
	}
	robots, listErr := client.Robots(ctx)
	err = addRobotList(&actual, systemNames, robots, listErr)
	return actual, err
}

// namesInProject returns the names that a robot of the project may have.
func namesInProject(names []string, project string) (selected []string) {
	for _, name := range names {
		if pullrobot.MayBelongTo(name, project) {
			selected = append(selected, name)
		}
	}
	return selected
}

// addRobotList adds the result of listing robots to actual. If Harbor has denied access, it records the
// candidates, the names that the list may contain, as hidden. It returns any other error.
func addRobotList(actual *pullrobot.Harbor, candidates []string, robots []harbor.Robot, listErr error) error {
	if harbor.IsForbidden(listErr) {
		actual.Hidden = append(actual.Hidden, candidates...)
		return nil
	}
	actual.Robots = append(actual.Robots, robots...)
	return listErr
}

// robotPrefix returns Harbor's prefix for the names of robots. Only an administrator may read that setting, so
// the prefix is derived from the agent's own login. For example, "robot$fanout" gives "robot$", and
// "bot-fanout" gives "bot-". If the login shows no prefix, the result is Harbor's default.
func robotPrefix(login string) string {
	if i := strings.LastIndexAny(login, "$#"); i >= 0 {
		return login[:i+1]
	}
	if prefix, _, found := strings.Cut(login, "fanout"); found && prefix != "" {
		return prefix
	}
	return "robot$"
}

// repositoriesWithTags returns the repositories that have at least one tag that is not deleted.
func repositoriesWithTags(snap *catalog.Snapshot) (repos []string) {
	for repo := range snap.Repositories("**") {
		for record := range snap.Repository(repo) {
			if !record.GetDeleted() {
				repos = append(repos, repo)
				break
			}
		}
	}
	return repos
}
