package harborsetup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/app/install/harborrights"
	"github.com/fanout-io/fanout/internal/app/install/pullrobot"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
)

// A pull account is a name and a secret with which nodes may pull. At a Harbor, a robot with the same name
// represents it. This file keeps these robots from allowing more than their pull accounts do. Run first calls
// readPullState, which changes nothing, and later setUpPullRobots. A robot is handled in one of two ways:
//   - If the user has named its account with --pull-account, the robot is "wanted". It is created or updated,
//     and gets the account's secret.
//   - Any other robot can only lose rights (restrictRobot).
//
// A robot is "marked" if its description shows that this command manages it, and for which group. A robot
// without that mark was made by hand.

// Fabric is the connection to a running agent, from which the setup gets the pull accounts.
type Fabric interface {
	// Expected reports whether an agent is likely to answer. If not, the setup asks the agent only if the user
	// has named pull accounts, or if Harbor has marked robots.
	Expected() bool
	// PullAccounts returns the pull accounts, and checks the secret in req, if there is one.
	PullAccounts(ctx context.Context, req *adminv1.PullAccountsRequest) (*adminv1.PullAccountsResponse, error)
	// Repositories returns the names of the repositories that have images.
	Repositories(ctx context.Context) ([]string, error)
}

// pullState is the data that a setup has collected about pull accounts and their robots.
type pullState struct {
	harbor pullrobot.Harbor // Harbor's projects, its system robots, and the robots of all projects
	site   *pullrobot.Site  // the pull accounts; it is nil if the agent was not asked, or gave no answer
	wanted []wantedRobot    // one robot for each account that the user has named
}

// Socket returns the socket that the agent's configuration names, or "" if there is no configuration.
func (s *Setup) Socket() string { return s.agent.config.Fabric.Socket }

// readPullState fills s.pulls with the robots in Harbor and the pull accounts of the agent. If the user has named
// accounts, it also plans their robots, and any failure is an error. It does nothing if fabric is nil.
func (s *Setup) readPullState(ctx context.Context, fabric Fabric) error {
	if fabric == nil {
		return nil
	}
	if len(s.opts.PullAccounts) == 0 {
		s.tryReadPullState(ctx, fabric)
		return nil
	}

	if err := s.readRobots(ctx); err != nil {
		return err
	}
	site, err := s.fetchPullAccounts(ctx, fabric)
	if err != nil {
		return &advice.Error{
			What: "--pull-account needs an answer of the agent: " + err.Error(),
			Err:  err,
			Hint: "Run the command without it first, and start the agent. For an agent on another machine, set --server.",
		}
	}
	s.pulls.site = site

	for _, named := range s.opts.PullAccounts {
		w, err := s.planRobot(ctx, fabric, named)
		if err != nil {
			return err
		}
		s.pulls.wanted = append(s.pulls.wanted, w)
	}
	return nil
}

// tryReadPullState is readPullState for a user who has named no pull account. A failure results in at most a
// note, since the agent works without the robots of pull accounts.
func (s *Setup) tryReadPullState(ctx context.Context, fabric Fabric) {
	if err := s.readRobots(ctx); err != nil {
		s.note("The robots of pull accounts were not checked: %s", view.Clean(err.Error()))
		return
	}

	marked := s.markedRobotNames()
	if len(marked) == 0 && !fabric.Expected() {
		return
	}

	site, err := s.fetchPullAccounts(ctx, fabric)
	if err != nil {
		if len(marked) > 0 {
			s.note("Warning: these robots were not compared with their pull accounts, and work even if those are revoked: %s.\n"+
				"  The agent gave no answer: %s", view.Clean(strings.Join(marked, ", ")), view.Clean(err.Error()))
		}
		return
	}
	s.pulls.site = site
}

// readRobots reads the projects and all robots from Harbor into s.pulls.harbor.
func (s *Setup) readRobots(ctx context.Context) error {
	robots, err := s.harbor.Robots(ctx)
	if err != nil {
		return err
	}

	projects, err := s.harbor.ProjectDetails(ctx)
	if err != nil {
		return err
	}
	for _, p := range projects {
		more, err := s.harbor.ProjectRobots(ctx, p.Project)
		if err != nil {
			return err
		}
		robots = append(robots, more...)
	}

	s.pulls.harbor = pullrobot.Harbor{Prefix: s.robotPrefix, Robots: robots, Projects: projects}
	return nil
}

// markedRobotNames returns the names of the robots that an earlier run has set up for pull accounts.
func (s *Setup) markedRobotNames() (names []string) {
	for _, r := range s.pulls.harbor.Robots {
		if _, marked := pullrobot.MarkOf(&r); marked {
			names = append(names, r.Name)
		}
	}
	return names
}

// fetchPullAccounts gets the pull accounts from the agent. Every agent has all accounts, so the answer may
// come from an agent in another group. The group in the local configuration therefore takes precedence over
// the group in the answer.
func (s *Setup) fetchPullAccounts(ctx context.Context, fabric Fabric) (*pullrobot.Site, error) {
	answer, err := fabric.PullAccounts(ctx, &adminv1.PullAccountsRequest{})
	if err != nil {
		return nil, err
	}
	site := &pullrobot.Site{
		Group:        answer.GetGroup(),
		Accounts:     answer.GetAccounts(),
		Revoked:      answer.GetRevoked(),
		RevokedUntil: answer.GetRevokedUntil(),
	}
	if s.agent.isConfigured() {
		site.Group = s.agent.config.Group
	}

	// If registry.names renames repositories, the projects in this Harbor differ from those at headquarters.
	// The layout maps between them.
	var rules []rename.Rule
	for _, r := range s.agent.config.Registry.Names.List() {
		rules = append(rules, rename.Rule(r))
	}
	if len(rules) == 0 || len(site.Accounts) == 0 {
		return site, nil
	}

	repositories, err := fabric.Repositories(ctx)
	if err != nil {
		return nil, err
	}
	names, _ := rename.New(rules) // the configuration is valid
	site.Layout = pullrobot.LayoutOf(names, slices.Values(repositories))
	return site, nil
}

// isWanted reports whether the user has named the pull account of a robot.
func (p pullState) isWanted(robotName string) bool {
	return slices.ContainsFunc(p.wanted, func(w wantedRobot) bool { return w.Name == robotName })
}

// hasProjectRobots reports whether any pull account has the name of a robot that belongs to a single project.
func (p pullState) hasProjectRobots() bool {
	return p.site != nil && slices.ContainsFunc(p.site.Names(), pullrobot.IsProjectRobot)
}

// setUpPullRobots calls restrictRobot for each robot whose account the user has not named. It then sets up the
// robots of the named accounts. It does nothing if the pull accounts are unknown.
func (s *Setup) setUpPullRobots(ctx context.Context) error {
	if s.pulls.site == nil {
		return nil
	}

	var errs []error // a failure with one robot must not leave another robot with too many rights
	for _, r := range s.pulls.harbor.Robots {
		if !s.pulls.isWanted(r.Name) {
			errs = append(errs, s.restrictRobot(ctx, &r))
		}
	}
	for _, w := range s.pulls.wanted {
		errs = append(errs, s.setUpRobot(ctx, w))
	}

	// The report lists every account that should have a robot in this Harbor, even if the user has not named it.
	s.report.WantedPullAccounts = s.pulls.site.Wanted(s.pulls.harbor)
	errs = append(errs, s.noteDifferences(ctx))
	return errors.Join(errs...)
}

// noteDifferences adds a warning for each robot that still differs from its pull account. If the setup has
// changed robots, it first reads them again from Harbor.
func (s *Setup) noteDifferences(ctx context.Context) error {
	var changed []string
	for _, a := range s.report.PullAccounts {
		if a.Change != string(harbor.Unchanged) {
			changed = append(changed, a.Name)
		}
	}
	if len(changed) > 0 && !s.opts.DryRun {
		if err := s.readRobots(ctx); err != nil {
			return fmt.Errorf("reading the robots again: %w", err)
		}
	}

	for _, difference := range s.pulls.site.Compare(s.pulls.harbor) {
		if s.opts.DryRun && slices.Contains(changed, difference.Account) {
			continue // a real run would have changed the robot
		}
		if difference.Account == s.agent.username {
			continue // the robot of that name is the agent's own login
		}
		fix := difference.Fix("fanoutctl harbor setup --url " + s.want.url)
		s.note("Warning: %s.\n  Fix: %s", view.Clean(difference.Summary().GetText()), view.Clean(fix.GetText()))
	}
	return nil
}

// restrictRobot makes sure that a robot allows no more than its pull account. It never adds a right.
func (s *Setup) restrictRobot(ctx context.Context, robot *harbor.Robot) error {
	mark, marked := pullrobot.MarkOf(robot)
	if !marked {
		return s.restrictHandMadeRobot(ctx, robot)
	}

	// In a Harbor that is not the agent's own, a robot of another group is left to the sites of that group.
	site := s.pulls.site
	if mark.Group != site.Group && !s.agent.usesThisHarbor {
		s.note("%s was not checked, since it is for %s, and not for %s. Run the command at a site of that group.",
			view.Clean(robot.Name), view.Clean(mark.Group), site.Group)
		return nil
	}

	// EndReason says why the robot must no longer work, such as a revoked account.
	if why := site.EndReason(robot); why != "" {
		return s.deleteRobot(ctx, robot, why)
	}

	account := site.Account(robot.Name)
	if account == nil {
		s.note("%s stays, although the agent knows no such pull account. If there is none, delete it in Harbor.", view.Clean(robot.Name))
		return nil
	}
	return s.narrowRobot(ctx, robot, account)
}

// restrictHandMadeRobot disables a robot that was made by hand, if it still works although it must not.
func (s *Setup) restrictHandMadeRobot(ctx context.Context, robot *harbor.Robot) error {
	// The robot may have another purpose. It belongs to the account only if an earlier run has recorded a secret
	// in its description.
	belongsToAccount := !pullrobot.RecordedSecret(robot).IsZero()
	if !belongsToAccount || !robot.Usable() {
		return nil
	}

	if why := s.pulls.site.EndReason(robot); why != "" {
		return s.disableRobot(ctx, robot, why)
	}
	return nil
}

// narrowRobot removes the rights of a marked robot that its account does not allow. If none remain, it deletes
// the robot.
func (s *Setup) narrowRobot(ctx context.Context, robot *harbor.Robot, account *catalogv1.PullAccount) error {
	site := s.pulls.site
	projects, _ := robot.Pulls()
	if !site.IsTooWide(robot) {
		s.reportRobot(robot.Name, harbor.Unchanged, projects, "" /* why */)
		return nil
	}

	// The robot has more rights than its account. Keep only the projects that the account allows completely.
	// For that, a right to all projects is first replaced by the list of the existing ones.
	if slices.Contains(projects, harbor.AllProjects) && !site.Layout.Allows(account, harbor.AllProjects) {
		projects = s.pulls.harbor.ProjectNames()
	}
	projects = slices.DeleteFunc(projects, func(p string) bool { return !site.Layout.Allows(account, p) })
	if len(projects) == 0 {
		return s.deleteRobot(ctx, robot, "its pull account allows none of its projects completely")
	}

	if !s.opts.DryRun {
		robot.LimitToPulls(projects)
		if err := s.harbor.StoreRobot(ctx, robot); err != nil {
			return fmt.Errorf("narrowing %s: %w", robot.Name, err)
		}
	}
	s.reportRobot(robot.Name, harbor.Updated, projects, "its pull account allows less")
	return nil
}

// deleteRobot deletes a robot unless this is a dry run, and reports that with the reason why.
func (s *Setup) deleteRobot(ctx context.Context, r *harbor.Robot, why string) error {
	if !s.opts.DryRun {
		if err := s.harbor.DeleteRobot(ctx, r); err != nil {
			return fmt.Errorf("deleting %s: %w", r.Name, err)
		}
	}
	s.reportRobot(r.Name, harbor.Removed, nil /* projects */, why)
	return nil
}

// disableRobot disables a robot that was made by hand, unless this is a dry run, and reports that with the
// reason why. Such a robot is not deleted, so that its creator can enable it again.
func (s *Setup) disableRobot(ctx context.Context, r *harbor.Robot, why string) error {
	if !s.opts.DryRun {
		r.Disable = true
		if err := s.harbor.StoreRobot(ctx, r); err != nil {
			return fmt.Errorf("disabling %s: %w", r.Name, err)
		}
	}
	s.reportRobot(r.Name, harbor.Updated, nil /* projects */, "it is disabled, because "+why)
	return nil
}

// isAgent reports whether a robot is the account of this agent or of another one.
func (s *Setup) isAgent(r *harbor.Robot) bool {
	return harborrights.IsAgent(r, s.agent.username)
}

// reportRobot adds the robot of a pull account to the report. why is the reason for the change, and may be
// empty.
func (s *Setup) reportRobot(name string, change harbor.Change, projects []string, why string) {
	s.report.PullAccounts = append(s.report.PullAccounts,
		view.HarborPullAccount{Name: name, Change: string(change), Projects: projects, Reason: why})
}

// noteRemainingRobots adds a note that a removal leaves the robots of pull accounts in Harbor. They stay
// because clusters may still pull with them.
func (s *Setup) noteRemainingRobots(ctx context.Context) {
	if err := s.readRobots(ctx); err != nil {
		s.note("The robots of pull accounts stay, and were not listed: %s", view.Clean(err.Error()))
	} else if marked := s.markedRobotNames(); len(marked) > 0 {
		s.note("The robots of these pull accounts stay: %s. Without an agent nothing reports their revocation, so delete "+
			"them in Harbor when no cluster needs them.", view.Clean(strings.Join(marked, ", ")))
	}
}
