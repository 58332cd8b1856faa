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
	return differences, nil
}

// readHarbor reads Harbor's projects, and each list of robots that may contain a robot with one of the given
// names.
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

	// readRobots reads one list of robots into actual, unless mayContain rules out all names. If the agent may
	// not read the list, the names that it could contain are recorded as hidden.
	readRobots := func(mayContain func(name string) bool, list func() ([]harbor.Robot, error)) error {
		candidates := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !mayContain(name) })
		if len(candidates) == 0 {
			return nil
		}
		robots, err := list()
		if harbor.IsForbidden(err) {
			actual.Hidden = append(actual.Hidden, candidates...)
			return nil
		}
		actual.Robots = append(actual.Robots, robots...)
		return err
	}

	for _, p := range actual.Projects {
		mayBeInProject := func(name string) bool { return pullrobot.MayBelongTo(name, p.Name) }
		listRobots := func() ([]harbor.Robot, error) { return client.ProjectRobots(ctx, p.Project) }
		if err := readRobots(mayBeInProject, listRobots); err != nil {
			return actual, err
		}
	}

	isSystemRobot := func(name string) bool { return !pullrobot.IsProjectRobot(name) }
	err = readRobots(isSystemRobot, func() ([]harbor.Robot, error) { return client.Robots(ctx) })
	return actual, err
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
