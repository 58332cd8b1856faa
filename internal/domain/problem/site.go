package problem

import (
	"cmp"
	"slices"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
)

// This file derives the problems of a single site from its report. The report has a state, such as synced or behind,
// and conditions, which are facts about what is wrong there. In the API, a condition is called a Trouble, and its fix
// a Mend. A site is silent if there is no contact with it.

// lagTolerance is how long a site can be behind and still count as healthy. Some lag is normal, because each
// push puts all sites behind for a short time.
const lagTolerance = time.Minute

// syncStatus is the part of the status that sites and groups have in common. A group has the same states as a
// site, so states.OfSite reads the state of both.
type syncStatus interface {
	GetState() string
	GetLagSeconds() float64
}

// hasHealthyState reports whether the state of a site or a group needs no attention. That includes being
// behind for less than lagTolerance.
func hasHealthyState(x syncStatus) bool {
	switch states.OfSite(x) {
	case states.Synced, states.Witness, states.Syncing:
		return true
	case states.Behind:
		return x.GetLagSeconds() < lagTolerance.Seconds()
	default:
		return false
	}
}

// Report is a message that contains the conditions of a site. GetTrouble returns the condition that determines
// the state of the site, and GetOtherTroubles returns the rest.
type Report interface {
	GetTrouble() *treev1.Trouble
	GetOtherTroubles() []*treev1.Trouble
}

// Condition returns the first condition in a report whose exact cause is one of causes. It returns nil if
// there is none.
func Condition(r Report, causes ...string) *treev1.Trouble {
	for _, t := range append([]*treev1.Trouble{r.GetTrouble()}, r.GetOtherTroubles()...) {
		if slices.Contains(causes, exactCause(t)) {
			return t
		}
	}
	return nil
}

// exactCause returns the most precise cause of a condition. If the field ExactCause is set, the field Cause
// contains only a more general cause for older versions.
func exactCause(t *treev1.Trouble) string { return cmp.Or(t.GetExactCause(), t.GetCause()) }

// SiteIsHealthy reports whether a site has no problem with the severity Error or Warning. If now is nil,
// expiry times are not checked.
func SiteIsHealthy(s *site, now *time.Time) bool {
	isErrorOrWarning := func(p Problem) bool { return p.Severity == Error || p.Severity == Warning }
	// The group only appears in the subjects and commands of the problems, so it is left empty.
	return !slices.ContainsFunc(OfSite(s, "" /* group */, now), isErrorOrWarning)
}

// GroupIsHealthy reports whether a group and all its sites are healthy.
func GroupIsHealthy(g *group, now *time.Time) bool {
	if !hasHealthyState(g) {
		return false
	}

	for _, s := range g.GetMembers() {
		if !SiteIsHealthy(s, now) {
			return false
		}
	}
	return true
}

// HasOwnProblem reports whether a group has a problem that none of its sites explains: the group reports a
// condition, or its state is unhealthy while the states of all its sites are healthy.
//
// For example, a group's catalog may no longer follow the catalog of headquarters. Each site then matches the
// group's catalog and looks healthy, so only the group shows the problem.
func HasOwnProblem(g *group) bool {
	if len(g.GetTroubles()) > 0 {
		return true
	}
	if hasHealthyState(g) {
		return false
	}

	for _, s := range g.GetMembers() {
		if !hasHealthyState(s) {
			return false // this site explains the state of the group
		}
	}
	return true
}

// OfSite returns the problems of one site. Unlike List, it includes problems that are only effects of others.
// For a silent site it returns only the problem of its silence, because the rest of its report may be out of
// date. If now is nil, expiry times are not checked.
func OfSite(s *site, group string, now *time.Time) (out []Problem) {
	if !hasHealthyState(s) {
		out = append(out, siteStateProblem(s, group))
	}
	if states.OfSite(s).IsSilent() {
		return out
	}

	for _, t := range s.GetOtherTroubles() {
		p := conditionProblem(t)
		if mayAwaitSignature(p, now) {
			p.Severity = Advice
		}
		out = append(out, p)
	}
	out = slices.Concat(out,
		ownExpiryProblems(s, group, now),
		diskProblems(s),
		settingProblems(s, group),
		robotProblems(s),
	)

	// Complete the problems: set their subject, and fill in the defaults for their cause, such as the severity.
	for i, p := range out {
		p.Subject = Subject{Group: group, Site: s.GetSite()}
		out[i] = p.withKindDefaults()
	}
	return out
}

// signatureTolerance is how long a verifier may refuse pushes before that needs a person. A pipeline signs an image
// after its push, so most images are refused for a moment.
const signatureTolerance = 5 * time.Minute

// mayAwaitSignature reports whether a problem is a verifier's refusal that has begun only recently. now may be nil.
func mayAwaitSignature(p Problem, now *time.Time) bool {
	if p.Cause != cause.VerifierRefuses || p.Since == nil || now == nil {
		return false
	}
	return now.Sub(*p.Since) < signatureTolerance
}

// conditionProblem converts a reported condition to a problem. The caller must set the subject.
func conditionProblem(t *treev1.Trouble) Problem {
	p := Problem{
		Cause:   exactCause(t),
		Since:   timeOrNil(t.GetSince()),
		Summary: sentence.Of(t.GetSummary(), t.GetSummarySentence()),
		Fix:     sentence.Of(t.GetMend(), t.GetMendSentence()),
	}
	// A condition with the severity Error is a reason for the state "degraded".
	if KindOf(p.Cause).Severity == Error {
		p.State = string(states.Degraded)
	}
	return p
}

// siteStateProblem returns the problem that explains why a site is not in a healthy state. It is based on the
// condition that determines that state, or on the state alone if the site reports no condition.
func siteStateProblem(s *site, group string) Problem {
	p := conditionProblem(s.GetTrouble()) // without a condition, p has no cause, time or summary yet
	p.Cause = cmp.Or(p.Cause, causeOfState(s))
	p.Severity = Error
	p.State = s.GetState()
	p.Subject = Subject{Group: group, Site: s.GetSite()}
	p.Since = cmp.Or(p.Since, timeOrNil(s.GetSince()))
	// Prefer the reason of the site's state to the summary of its condition.
	p.Summary = sentence.Of(s.GetReason(), s.GetReasonSentence(), p.Summary)
	return p
}

// causeOfState derives a cause from the state of a site or a group. It is used if no cause was reported.
func causeOfState(x syncStatus) string {
	if states.OfSite(x) == states.SiteUnknown {
		return cause.Unheard
	}
	return x.GetState()
}

// settingProblems returns the problems in the setup of a site: faults in its settings, a registry to which
// everybody can push, and images from before fanout was installed that are not published.
func settingProblems(s *site, group string) (out []Problem) {
	if len(s.GetFaults()) > 0 {
		out = append(out, Problem{
			Cause:   cause.SettingsFaulty,
			Summary: sentence.Quote("the settings have faults"),
			Command: "fanoutctl tree " + group,
		})
	}

	if s.GetRegistryOpen() {
		out = append(out, Problem{
			Cause:   cause.RegistryOpen,
			Since:   timeOrNil(s.GetRegistryOpenSince()),
			Summary: sentence.Quote("everybody can push to the registry"),
			Command: "fanoutctl tree " + group,
			Fix: sentence.New("fix-registry-open",
				"set registry: {auth: {htpasswd: FILE}} in its configuration, and check it with fanoutctl doctor"),
		})
	}

	if s.GetExistingImages() > 0 {
		out = append(out, Problem{
			Cause:   cause.ExistingImages,
			Since:   timeOrNil(s.GetExistingSince()),
			Summary: sentence.Quote("images from before fanout are not published"),
		})
	}
	return out
}
