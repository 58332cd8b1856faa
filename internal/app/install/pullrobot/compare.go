package pullrobot

import (
	"regexp"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// This file finds the differences between pull accounts and the robots of the same names in a Harbor. Compare is
// its entry point. A difference is a problem.RobotState, and the state "" means that there is none.
//
// A robot is "marked" if its description shows that "harbor setup" manages it. An unmarked robot at headquarters
// is the "original" of its account. The description of either kind may record which secret the robot has.

// ownProject is the project with the agents' holds and markers. No cluster needs to pull from it.
const ownProject = "fanout"

// Harbor is a snapshot of the robots and projects of a Harbor.
type Harbor struct {
	Prefix   string // the prefix that Harbor adds to the names of robots
	Robots   []harbor.Robot
	Projects []harbor.ProjectDetails
	// Hidden are the names of the pull accounts whose robots the caller is not permitted to list.
	Hidden []string
}

// Robot returns the robot with a name, or nil.
func (h Harbor) Robot(name string) *harbor.Robot {
	for i := range h.Robots {
		if h.Robots[i].Name == name {
			return &h.Robots[i]
		}
	}
	return nil
}

// ProjectNames returns the sorted names of the projects, without proxy caches.
func (h Harbor) ProjectNames() (names []string) {
	for _, p := range h.Projects {
		if !isProxyCache(p) {
			names = append(names, p.Name)
		}
	}
	slices.Sort(names)
	return names
}

// isProxyCache reports whether a project only caches the images of an upstream registry.
func isProxyCache(p harbor.ProjectDetails) bool { return p.Upstream != 0 }

// robotNamePattern matches the login of a robot after Harbor's prefix: "name" or "project+name". It captures
// the project, if there is one, and the name.
var robotNamePattern = regexp.MustCompile(`^(?:([a-z0-9]+(?:[._-][a-z0-9]+)*)\+)?([a-z0-9]+(?:[._-][a-z0-9]+)*)$`)

// SplitName splits the login of a robot into the project that owns the robot, and the short name. owner is
// empty for a robot of the whole Harbor. ok is false if no robot in this Harbor can have that login.
func (h Harbor) SplitName(login string) (owner, short string, ok bool) {
	rest, hasPrefix := strings.CutPrefix(login, h.Prefix)
	parts := robotNamePattern.FindStringSubmatch(rest)
	if !hasPrefix || parts == nil {
		return "", "", false
	}
	return parts[1], parts[2], true
}

// isHeadquarters reports whether the site is at headquarters, the group without a parent.
func (s Site) isHeadquarters() bool { return grouppath.Parent(s.Group) == "" }

// IsOriginal reports whether a robot was made by hand at headquarters. Such a robot belongs to the pull account
// of the same name, even if that account is not valid at headquarters. r may be nil.
func (s Site) IsOriginal(r *harbor.Robot) bool {
	if r == nil {
		return false
	}
	_, marked := MarkOf(r)
	return !marked && s.isHeadquarters()
}

// Wanted returns the names of the accounts that should and can have a robot in a Harbor.
func (s Site) Wanted(h Harbor) (names []string) {
	for _, a := range s.Accounts {
		projects, _ := s.expectedProjects(a, h)
		if len(projects) > 0 || s.IsOriginal(h.Robot(a.GetName())) {
			names = append(names, a.GetName())
		}
	}
	return names
}

// expectedProjects returns the projects that "harbor setup" gives to the robot of an account. exact is false
// if the account may pull more from this Harbor than these projects. The cases are:
//   - projects, exact: a robot can represent the account.
//   - projects, not exact: the robot belongs to one project, but the account allows others, too.
//   - no projects, exact: the Harbor needs no robot for the account, at least not yet.
//   - no projects, not exact: no robot can have the name or the rights of the account.
func (s Site) expectedProjects(account *catalogv1.PullAccount, h Harbor) (projects []string, exact bool) {
	if !pull.ValidAt(account, s.Group) {
		return nil, true
	}

	existing := h.ProjectNames()
	ownerProject, _, validName := h.SplitName(account.GetName())
	projects, _, err := s.Layout.Projects(account, existing)
	switch {
	case !validName || err != nil: // no robot can have this name or these rights
		return nil, false
	case ownerProject == "": // a robot of the whole Harbor can get all the projects
		return projects, true
	case slices.Contains(existing, ownerProject) && s.Layout.Allows(account, ownerProject):
		// The robot of a project can get only that project.
		return []string{ownerProject}, slices.Equal(projects, []string{ownerProject})
	}

	// The robot's own project is missing or not allowed, so the robot can get nothing.
	return nil, len(projects) == 0
}

// Compare compares each pull account, including the revoked ones, with its robot in a Harbor. It returns the
// most severe difference of each account that has one, with the most severe first.
func (s Site) Compare(h Harbor) (found []problem.Robot) {
	for _, name := range s.Names() {
		difference := problem.Robot{Account: name}
		if r := h.Robot(name); r == nil {
			difference.State = s.stateWithoutRobot(name, h)
		} else {
			_, marked := MarkOf(r)
			difference.State, difference.Project = s.compareRobot(r, h)
			difference.ByHand = !marked
		}
		if difference.State != "" {
			found = append(found, difference)
		}
	}

	slices.SortStableFunc(found, func(a, b problem.Robot) int { return b.State.Rank() - a.State.Rank() })
	return found
}

// stateWithoutRobot returns the state of an account that has no robot in h, or "" if the account needs none.
func (s Site) stateWithoutRobot(name string, h Harbor) problem.RobotState {
	account := s.Account(name)
	projects, exact := s.expectedProjects(account, h)
	needsRobot := len(projects) > 0

	// A hidden robot matters if it should exist, if it must no longer work, or if it may be an original.
	_, _, validName := h.SplitName(name)
	mayHaveHiddenRobot := validName && slices.Contains(h.Hidden, name)
	isRevoked := account == nil
	robotMatters := needsRobot || isRevoked || s.isHeadquarters()

	switch {
	case mayHaveHiddenRobot && robotMatters:
		return problem.RobotNotVisible
	case needsRobot:
		return problem.RobotMissing
	case !exact:
		return problem.RobotImpossible
	}
	return ""
}

// compareRobot returns how a robot differs from the pull account of the same name, or "" if they agree. For
// the state RobotTooNarrow, it also returns a project that the robot lacks.
func (s Site) compareRobot(robot *harbor.Robot, h Harbor) (_ problem.RobotState, missingProject string) {
	account := s.Account(robot.Name)
	if !s.represents(robot, account) {
		// The only question is whether the robot still works although it must not.
		mustNotWork := s.EndReason(robot) != ""
		if mustNotWork && robot.Usable() {
			return problem.RobotRevoked, ""
		}
		return "", ""
	}

	_, marked := MarkOf(robot)
	secretState := s.secretState(robot, account)
	switch {
	case marked && RecordedSecret(robot).IsZero():
		// A mark without a secret means that the setup was interrupted, so the robot counts as missing.
		return problem.RobotMissing, ""
	case !robot.Usable():
		return unusableRobotState(secretState), ""
	case secretState == problem.RobotSecretRevoked:
		return problem.RobotSecretRevoked, ""
	case pull.ValidAt(account, s.Group) && s.IsTooWide(robot):
		return problem.RobotTooWide, ""
	}

	// A missing project is only reported if somebody can add it.
	missingProject = s.missingProject(robot, account, h)
	if missingProject != "" && s.canGetProject(robot, account, missingProject, h) {
		return problem.RobotTooNarrow, missingProject
	}
	if _, exact := s.expectedProjects(account, h); marked && !exact {
		return problem.RobotImpossible, ""
	}
	return secretState, "" // the secret is valid, or not verified
}

// represents reports whether a robot is meant to work for an account at this site. account is nil if it is
// revoked.
func (s Site) represents(robot *harbor.Robot, account *catalogv1.PullAccount) bool {
	if account == nil {
		return false
	}
	return pull.ValidAt(account, s.Group) || s.IsOriginal(robot)
}

// canGetProject reports whether somebody can give a robot a project that its account allows.
func (s Site) canGetProject(robot *harbor.Robot, account *catalogv1.PullAccount, project string, h Harbor) bool {
	if s.IsOriginal(robot) {
		return true // the person who maintains the robot can add any project
	}
	// "harbor setup" adds the expected projects. If those are exact, they are all that the account allows.
	expected, exact := s.expectedProjects(account, h)
	return exact || slices.Contains(expected, project)
}

// unusableRobotState returns the state of a robot that does not work, given the state of its secret.
func unusableRobotState(secretState problem.RobotState) problem.RobotState {
	if secretState == problem.RobotSecretRevoked {
		// Calling the robot disabled would invite somebody to enable it with its revoked secret.
		return problem.RobotMissing
	}
	return problem.RobotDisabled
}

// secretState returns "" if a robot is known to have a valid secret of its account. Otherwise it returns
// RobotSecretRevoked, or RobotSecretNotVerified if the robot's secret is unknown.
func (s Site) secretState(r *harbor.Robot, a *catalogv1.PullAccount) problem.RobotState {
	recorded := RecordedSecret(r)
	if hasSecret(a, recorded) {
		return ""
	}
	if !recorded.IsZero() {
		return problem.RobotSecretRevoked // the account no longer has the recorded secret
	}

	// No secret is recorded. But a robot that has not changed since the account's newest revoked secret was
	// created can't have a later one.
	newestRevoked, hasRevoked := s.RevokedUntil[r.Name]
	if hasRevoked && !r.Updated.After(newestRevoked.AsTime()) {
		return problem.RobotSecretRevoked
	}
	return problem.RobotSecretNotVerified
}

// missingProject returns a private project that the account a allows, but that the robot r can't pull from. It
// returns "" if there is none. It ignores proxy caches and fanout's own project.
func (s Site) missingProject(r *harbor.Robot, a *catalogv1.PullAccount, h Harbor) string {
	pullable, _ := r.Pulls()
	if slices.Contains(pullable, harbor.AllProjects) {
		return ""
	}

	for _, p := range h.Projects {
		if p.Metadata.Public == "true" || isProxyCache(p) || p.Name == s.Layout.localProject(ownProject) {
			continue
		}
		if s.Layout.Allows(a, p.Name) && !slices.Contains(pullable, p.Name) {
			return p.Name
		}
	}
	return ""
}
