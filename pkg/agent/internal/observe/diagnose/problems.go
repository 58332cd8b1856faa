package diagnose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// This file connects the checks of Doctor and the answers of Why to the list of problems, which package
// problem computes and "fanoutctl status" displays.
//
// For Doctor, applyProblems rates a single check, such as that of a certificate's expiry. When all checks have
// run, withConditions and withProblems add what no check has covered. For Why, problemDelayingRecords and
// NameProblem find the problem behind a hop's cause. A hop is the state of a ref at one group on the route to a
// site.

// applyProblems turns a check into a warning or a failure if found is not empty. found contains the problems
// that the caller has derived from its own measurement, for example with problem.OfDisk. That measurement may
// be newer than the site's last report.
//
// If the check has a fix, it takes precedence over the problem's fix, since it can name files. A check that
// still passes loses its fix.
func applyProblems(c Check, found []problem.Problem) Check {
	for _, p := range found {
		c.State = CheckWarn
		c.Fix = cmp.Or(c.Fix, problemFix(p))
		c.manualLink = p.Manual()
		if p.Severity == problem.Error {
			c.State = CheckFail
		}
	}

	if c.State == CheckOK {
		c.Fix = ""
	}
	return c
}

// checkNameByCondition maps the cause of a condition to the name of the check that fails while the site has
// that condition. The names are released, and must not change.
var checkNameByCondition = map[string]string{
	cause.NotMember:            "membership",
	cause.Clock:                "clock",
	cause.SubscriptionWaits:    "group's settings",
	cause.ConfigurationDiffers: "group's settings",
	cause.DataLost:             "epoch",
	cause.RestoreUnfinished:    "epoch",
	cause.Replaced:             "epoch",
}

// withConditions adds a failed check for each of the site's conditions that is in checkNameByCondition.
func withConditions(checks []Check, conditions problem.Report) []Check {
	for _, cause := range slices.Sorted(maps.Keys(checkNameByCondition)) {
		if t := problem.Condition(conditions, cause); t != nil {
			failed := Fail(checkNameByCondition[cause], t.GetSummary(), t.GetMend()).withCause(cause)
			checks = replacePassed(checks, failed)
		}
	}
	return checks
}

// checkNameByProblem maps the causes of some problems that need no probe to the names of their checks. The
// names are released, and must not change.
var checkNameByProblem = map[string]string{
	cause.AccessOpen:   "access",
	cause.RegistryOpen: "configuration",
	cause.NotifyFails:  "notifications",
	cause.BackupFails:  backupCheckName,
}

// withProblems merges the list of problems into the checks of a site. group is the site's group.
//
// A problem is added as a warning, unless a check already covers it. No check covers a problem of the groups
// below. The warnings do not change the exit code: only a failed check does.
func withProblems(checks []Check, problems []problem.Problem, group string) []Check {
	for _, list := range groupByCause(problems, group) {
		p := list[0]
		isCovered := slices.ContainsFunc(checks, func(c Check) bool { return c.cause == p.Cause })
		switch {
		case isBelow(p, group):
			checks = append(checks, problemCheck("below: "+p.Cause, list, group))
		case isCovered:
			addManualLink(checks, p)
		default:
			name := cmp.Or(checkNameByProblem[p.Cause], "problem: "+p.Cause)
			checks = replacePassed(checks, problemCheck(name, list, group))
		}
	}
	return checks
}

// addManualLink gives a problem's link to the manual to the checks with the same cause. The link is printed after
// the fix, so a check without a fix gets none.
func addManualLink(checks []Check, p problem.Problem) {
	for i, c := range checks {
		if c.cause == p.Cause && c.Fix != "" {
			checks[i].manualLink = p.Manual()
		}
	}
}

// replacePassed adds a check, and removes the passed checks of the same name.
func replacePassed(checks []Check, found Check) []Check {
	isSuperseded := func(c Check) bool { return c.Name == found.Name && c.State == CheckOK }
	return append(slices.DeleteFunc(checks, isSuperseded), found)
}

// isBelow reports whether a problem belongs to a group below the given group.
func isBelow(p problem.Problem, group string) bool {
	return p.Subject.Group != group && grouppath.Within(p.Subject.Group, group)
}

// groupByCause splits problems into lists with the same cause. The problems of the groups below the given
// group get separate lists. Unreachable sites that are allowed to be offline are left out.
func groupByCause(problems []problem.Problem, group string) (lists [][]problem.Problem) {
	for _, p := range problems {
		// The outage of a site that may be offline has only the severity Advice.
		mayBeOffline := p.Cause == cause.Unreachable && p.Severity == problem.Advice
		if mayBeOffline {
			continue
		}

		i := slices.IndexFunc(lists, func(list []problem.Problem) bool {
			return list[0].Cause == p.Cause && isBelow(list[0], group) == isBelow(p, group)
		})
		if i < 0 {
			lists = append(lists, []problem.Problem{p})
		} else {
			lists[i] = append(lists[i], p)
		}
	}
	return lists
}

// maxNamedGroups limits the number of groups that a check lists.
const maxNamedGroups = 5

// problemCheck returns one warning for a list of problems with the same cause. It describes the first problem,
// and counts the others. group is this site's group.
func problemCheck(name string, list []problem.Problem, group string) Check {
	first := list[0]
	subject := first.Subject
	check := Warn(name, cmp.Or(first.Summary.GetText(), first.State), problemFix(first))

	// Say what the problem is about, unless that is this group. A problem without a subject names the groups that
	// it affects.
	subjectName := cmp.Or(subject.Ref, subject.Rollout, subject.Site, subject.Group)
	if subjectName != "" && subject.Group != group {
		check.Detail = subjectName + ": " + check.Detail
	}
	hasNoSubject := subject == problem.Subject{}
	if hasNoSubject && len(first.Affected) > 0 {
		check.Detail = phrase.List(first.Affected, maxNamedGroups) + ": " + check.Detail
	}
	if len(list) > 1 {
		check.Detail += fmt.Sprintf("; fanoutctl status lists %d more", len(list)-1)
	}
	check.manualLink = first.Manual()
	return check
}

// problemFix returns the fix of a problem. If the problem has none, it advises a command that displays more
// details.
func problemFix(p problem.Problem) string {
	command := cmp.Or(p.Command, "fanoutctl describe "+cmp.Or(p.Subject.Site, p.Subject.Group))
	return cmp.Or(p.Fix.GetText(), "run "+command)
}

var (
	noRecord  = []string{cause.RecordNotReceived}
	noContact = []string{cause.Unreachable, cause.Unheard, cause.NoParent}
)

// effectsByProblem lists the problems that delay an image without making its delivery fail. A hop does not name
// such a problem, but only its effect. For example, a hop with a full disk reports only that it lacks the
// record. The keys are the causes of the problems, and the values are the causes that the hops report.
var effectsByProblem = map[string][]string{
	cause.DiskFull:           noRecord,
	cause.DiskError:          noRecord,
	cause.RaftLog:            noRecord,
	cause.SigningKeyExpires:  {cause.RecordUnsigned, cause.Withheld},
	cause.AuthorityExpires:   noContact,
	cause.CertificateExpires: noContact,
}

// findProblemBehind returns the first problem that can explain effect, a cause that a hop reports. The problem
// must have the severity Error, and concern one of the hops. The result is nil if there is no such problem.
func findProblemBehind(problems []problem.Problem, hops []*adminv1.WhyHop, effect string) *problem.Problem {
	for _, p := range problems {
		hasEffect := p.Severity == problem.Error && slices.Contains(effectsByProblem[p.Cause], effect)
		if !hasEffect {
			continue
		}
		for _, h := range hops {
			if concernsHop(p, h) {
				return &p
			}
		}
	}
	return nil
}

// concernsHop reports whether a problem is about the group, the site or the leader of a hop.
func concernsHop(p problem.Problem, h *adminv1.WhyHop) bool {
	if p.Subject.Site == "" {
		return p.Subject.Group == h.GetGroup() || slices.Contains(p.Affected, h.GetGroup())
	}
	if h.GetAway() != "" {
		return false // the site does not answer, and may have fixed the problem after its last report
	}
	leader := h.GetRoot()
	return p.Subject.Site == h.GetSite() || p.Subject.Site == leader
}

// problemDelayingRecords returns the problem that keeps records from a hop, or nil if none is known.
func (w *Why) problemDelayingRecords(h *adminv1.WhyHop) *treev1.Trouble {
	p := findProblemBehind(w.Overview.Problems(), []*adminv1.WhyHop{h}, cause.RecordNotReceived)
	if p == nil {
		return nil
	}

	summary := sentence.Colon(cmp.Or(p.Subject.Site, p.Subject.Group), p.Summary)
	return causes.New(p.Cause, summary, p.Fix)
}

// NameProblem completes a response of Explain. If the response's cause is only the effect of a problem on the
// route, it adds that problem to the answer.
func (w *Why) NameProblem(resp *adminv1.WhyResponse) {
	if resp.GetCause() != "" && states.Of(resp) != states.Delivered {
		addProblemToAnswer(resp, w.Overview.Problems())
	}
}

// addProblemToAnswer implements NameProblem. The problem becomes the exact cause and provides the fix. The field
// Cause stays as it is, since scripts rely on it.
func addProblemToAnswer(resp *adminv1.WhyResponse, problems []problem.Problem) {
	p := findProblemBehind(problems, resp.GetHops(), cmp.Or(resp.GetExactCause(), resp.GetCause()))
	if p == nil {
		return
	}

	answer := sentence.New("answer-and-problem", "%s At %s, %s.",
		sentence.Of(resp.GetAnswer(), resp.GetAnswerSentence()), cmp.Or(p.Subject.Site, p.Subject.Group), p.Summary)
	resp.Answer, resp.AnswerSentence = sentence.Fields(answer)
	resp.ExactCause = p.Cause
	setFix(resp, p.Fix)
}
