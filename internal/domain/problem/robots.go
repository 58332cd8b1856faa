package problem

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// RobotState says how a robot in a Harbor differs from its pull account. Sites report these words.
type RobotState string

// The states of a robot.
const (
	RobotRevoked       RobotState = "revoked" // its account is revoked, or no longer valid at the site
	RobotSecretRevoked RobotState = "secret-revoked"
	RobotTooWide       RobotState = "too-wide"
	RobotMissing       RobotState = "missing"
	RobotDisabled      RobotState = "disabled" // or expired
	RobotTooNarrow     RobotState = "too-narrow"

	RobotSecretNotVerified RobotState = "secret-not-verified"
	RobotNotVisible        RobotState = "not-visible"  // Harbor does not show it to the agent
	RobotNotCompared       RobotState = "not-compared" // the agent is too old, or has not reported on the current accounts
	RobotImpossible        RobotState = "impossible"   // no robot can have the account's name or rights
)

// mismatchStates are the states in which a Harbor is known to answer wrongly, the worst last.
var mismatchStates = []RobotState{RobotTooNarrow, RobotDisabled, RobotMissing, RobotTooWide, RobotSecretRevoked, RobotRevoked}

// Rank returns a number that is higher for a worse state. It is -1 if the state is not a mismatch.
func (s RobotState) Rank() int { return slices.Index(mismatchStates, s) }

// IsMismatch reports whether Harbor is known to allow or refuse the wrong requests in this state. The other
// states lead only to advice.
func (s RobotState) IsFault() bool { return slices.Contains(mismatchStates, s) }

// Cause returns the cause of the problem that is listed for a robot in this state.
func (s RobotState) Cause() string {
	if s.IsFault() {
		return cause.RobotDiffers
	}
	return cause.RobotNotVerified
}

// AllowsTooMuch reports whether Harbor grants access that the pull account does not allow.
func (s RobotState) AllowsTooMuch() bool { return s.Rank() >= RobotTooWide.Rank() }

// Robot is a difference between the Harbor of a site and a pull account.
type Robot struct {
	Site, Account string
	State         RobotState
	Project       string // one that the robot lacks
	ByHand        bool   // "harbor setup" has not created the robot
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

	needsSecret := r.State != RobotRevoked && r.State != RobotTooWide
	if needsSecret {
		setup += " --pull-account '" + r.Account + "' --pull-secret-file FILE"
	}
	return sentence.New("fix-robot-setup", "at that site, run %s", setup)
}

// robotProblems returns the problems of the robots in a site's Harbor. It returns at most two: one for all
// mismatches, and one for all robots that are not verified. Each has the fix of its first robot, which is the
// worst because sites report them in that order.
func robotProblems(s *site) (out []Problem) {
	for _, d := range s.GetRobots() {
		r := Robot{Account: d.GetAccount(), State: RobotState(d.GetState()), Project: d.GetProject(), ByHand: d.GetByHand()}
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
