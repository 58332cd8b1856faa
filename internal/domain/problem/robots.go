package problem

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// RobotState describes how a robot account in a site's Harbor differs from the pull account that it should
// implement. A pull account is a name and a secret with which nodes may pull some repositories. Sites send these
// values in their reports.
type RobotState string

// In these states, Harbor is known to allow or refuse the wrong requests.
const (
	// RobotRevoked means that the robot works, although its account is revoked or no longer valid at the site.
	RobotRevoked RobotState = "revoked"
	// RobotSecretRevoked means that the robot works with a secret that is revoked.
	RobotSecretRevoked RobotState = "secret-revoked"
	// RobotTooWide means that the robot has more rights than its account.
	RobotTooWide RobotState = "too-wide"
	// RobotMissing means that Harbor has no robot for the account.
	RobotMissing RobotState = "missing"
	// RobotDisabled means that the robot is disabled or has expired, although its account is valid.
	RobotDisabled RobotState = "disabled"
	// RobotTooNarrow means that the robot can't pull from a project that its account allows.
	RobotTooNarrow RobotState = "too-narrow"
)

// In these states, the robot could not be verified.
const (
	// RobotSecretNotVerified means that it is unknown whether the robot has the secret of its account.
	RobotSecretNotVerified RobotState = "secret-not-verified"
	// RobotNotVisible means that Harbor does not let the agent list the robot.
	RobotNotVisible RobotState = "not-visible"
	// RobotNotCompared means that the agent is too old, or has not yet reported on the current accounts.
	RobotNotCompared RobotState = "not-compared"
	// RobotImpossible means that no robot can have the name or the rights of the account.
	RobotImpossible RobotState = "impossible"
)

// faultStates are the states in which Harbor is known to allow or refuse the wrong requests. They are sorted by
// severity, with the worst state last.
var faultStates = []RobotState{
	RobotTooNarrow, RobotDisabled, RobotMissing, RobotTooWide, RobotSecretRevoked, RobotRevoked,
}

// Rank returns how severe a fault is: a worse state has a higher rank. It returns -1 for a state that is no fault.
func (s RobotState) Rank() int { return slices.Index(faultStates, s) }

// IsFault reports whether the state is one of faultStates. The other states mean only that the robot is not
// verified, and lead to advice.
func (s RobotState) IsFault() bool { return slices.Contains(faultStates, s) }

// Cause returns the cause of the problem that is listed for a robot in this state.
func (s RobotState) Cause() string {
	if s.IsFault() {
		return cause.RobotDiffers
	}
	return cause.RobotNotVerified
}

// AllowsTooMuch reports whether Harbor grants access that the pull account does not allow.
func (s RobotState) AllowsTooMuch() bool {
	return s == RobotTooWide || s == RobotSecretRevoked || s == RobotRevoked
}

// Robot is a difference between the Harbor of a site and a pull account.
type Robot struct {
	Site, Account string
	State         RobotState
	Project       string // for RobotTooNarrow, a project from which the robot can't pull
	ByHand        bool   // the robot was not created by "fanoutctl harbor setup"
}

// Summary describes the difference.
func (r Robot) Summary() *sentence.Sentence {
	switch r.State {
	case RobotRevoked:
		return sentence.New("robot-revoked", "%s still works, although its pull account is revoked or not valid here", r.Account)
	case RobotSecretRevoked:
		return sentence.New("robot-secret-revoked", "%s still works, although its secret is revoked", r.Account)
	case RobotTooWide:
		return sentence.New("robot-too-wide", "%s may do more than its pull account", r.Account)
	case RobotMissing:
		return sentence.New("robot-missing", "Harbor lacks a robot for the pull account %s", r.Account)
	case RobotDisabled:
		return sentence.New("robot-disabled", "%s is disabled or has expired in Harbor, but its pull account is valid", r.Account)
	case RobotTooNarrow:
		return sentence.New("robot-too-narrow", "%s can't pull from %s, which its pull account allows", r.Account, r.Project)
	case RobotSecretNotVerified:
		return sentence.New("robot-secret-not-verified", "the secret of %s is not verified", r.Account)
	case RobotNotVisible:
		return sentence.New("robot-not-visible", "%s is not verified, because the agent may not list such robots", r.Account)
	case RobotImpossible:
		return sentence.New("robot-impossible", "no robot in Harbor can have the name and the rights of the pull account %s", r.Account)
	}
	return sentence.New("robots-not-compared", "its robots are not verified against the current pull accounts")
}

// Fix returns the advice that removes the difference. setup is the command line of "fanoutctl harbor setup",
// with the flags that the caller can provide.
func (r Robot) Fix(setup string) *sentence.Sentence {
	hasOtherRights := r.State == RobotTooWide || r.State == RobotTooNarrow
	switch {
	case r.ByHand && r.State == RobotRevoked:
		return sentence.New("fix-robot-disable", "disable or delete it in Harbor")
	case r.ByHand && hasOtherRights:
		return sentence.New("fix-robot-rights", "change its rights in Harbor, or those of the account with fanoutctl pull-account update")
	case r.State == RobotDisabled:
		return sentence.New("fix-robot-disabled", "enable or extend it in Harbor, or end the account with fanoutctl pull-account revoke")
	case r.State == RobotImpossible:
		return sentence.New("fix-robot-impossible", "create an account with a robot's name and whole projects, "+
			"or leave out this group with fanoutctl pull-account update")
	case r.State == RobotNotVisible:
		return sentence.New("fix-robot-not-visible", "with Harbor 2.12 or later, run %s at that site", setup)
	case r.State == RobotNotCompared:
		return sentence.New("fix-robots-not-compared", "upgrade its agent if it is older, and run fanoutctl doctor there")
	}

	// "harbor setup" repairs all other cases. It needs the secret of the account, unless it only has to take
	// access away.
	onlyRemovesAccess := r.State == RobotRevoked || r.State == RobotTooWide
	if !onlyRemovesAccess {
		setup += " --pull-account '" + r.Account + "' --pull-secret-file FILE"
	}
	return sentence.New("fix-robot-setup", "at that site, run %s", setup)
}

// robotProblems returns at most two problems for the robots in a site's Harbor: one for all faults, and
// one for all robots that are not verified. Sites report the worst robot first, so each problem takes the fix
// of its first robot.
func robotProblems(s *site) (out []Problem) {
	for _, d := range s.GetRobots() {
		r := Robot{
			Account: d.GetAccount(),
			State:   RobotState(d.GetState()),
			Project: d.GetProject(),
			ByHand:  d.GetByHand(),
		}

		// A further robot with the same cause only extends the summary.
		if i := slices.IndexFunc(out, func(p Problem) bool { return p.Cause == r.State.Cause() }); i >= 0 {
			out[i].Summary = sentence.Join(out[i].Summary, r.Summary())
			continue
		}

		out = append(out, Problem{
			Cause:   r.State.Cause(),
			Summary: r.Summary(),
			Fix:     r.Fix("fanoutctl harbor setup --url URL"),
			Command: "fanoutctl doctor " + s.GetSite(),
		})
	}
	return out
}
