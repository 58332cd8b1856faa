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

// lagTolerance is how long a site can be behind and still count as healthy: each push makes all sites late for a
// moment.
const lagTolerance = time.Minute

// syncStatus is a site or a group.
type syncStatus interface {
	GetState() string
	GetLagSeconds() float64
}

func hasHealthyState(x syncStatus) bool {
	switch states.OfSite(x) {
	case states.Synced, states.Witness, states.Syncing:
		return true
	}
	return states.OfSite(x) == states.Behind && x.GetLagSeconds() < lagTolerance.Seconds()
}

// Report is a message with the conditions of a site.
type Report interface {
	GetTrouble() *treev1.Trouble
	GetOtherTroubles() []*treev1.Trouble
}

// Condition returns the first condition of a site that has one of some exact causes, or nil.
func Condition(r Report, causes ...string) *treev1.Trouble {
	for _, t := range append([]*treev1.Trouble{r.GetTrouble()}, r.GetOtherTroubles()...) {
		if slices.Contains(causes, exactCause(t)) {
			return t
		}
	}
	return nil
}

func exactCause(t *treev1.Trouble) string { return cmp.Or(t.GetExactCause(), t.GetCause()) }

// SiteIsHealthy reports whether nothing fails at a site, or is about to.
func SiteIsHealthy(s *site, now *time.Time) bool {
	return !slices.ContainsFunc(OfSite(s, "", now), func(p Problem) bool { return p.Severity == Error || p.Severity == Warning })
}

// GroupIsHealthy reports whether a group and all its sites are healthy.
func GroupIsHealthy(g *group, now *time.Time) bool {
	return hasHealthyState(g) && !slices.ContainsFunc(g.GetMembers(), func(s *site) bool { return !SiteIsHealthy(s, now) })
}

// HasOwnProblem reports whether a group has a problem that none of its sites explains, such as a foreign epoch. That affects
// all of them: they match the group's catalog, but not that of headquarters.
func HasOwnProblem(g *group) bool {
	if len(g.GetTroubles()) > 0 {
		return true
	}
	return !hasHealthyState(g) && !slices.ContainsFunc(g.GetMembers(), func(s *site) bool { return !hasHealthyState(s) })
}

// OfSite returns the problems of one site, whether or not they are effects of others. A silent site has only that problem,
// since the rest of its report may be out of date.
func OfSite(s *site, group string, now *time.Time) (out []Problem) {
	if !hasHealthyState(s) {
		out = append(out, siteStateProblem(s, group))
	}
	if states.OfSite(s).Silent() {
		return out
	}
	for _, t := range s.GetOtherTroubles() {
		out = append(out, conditionProblem(t))
	}
	out = slices.Concat(out, ownExpiryProblems(s, group, now), diskProblems(s), settingProblems(s, group), robotProblems(s))
	for i, p := range out {
		p.Subject = Subject{Group: group, Site: s.GetSite()}
		out[i] = p.withKindDefaults()
	}
	return out
}

// conditionProblem returns a reported condition as a problem without a subject.
func conditionProblem(t *treev1.Trouble) Problem {
	p := Problem{
		Cause:   exactCause(t),
		Since:   timeOrNil(t.GetSince()),
		Summary: sentence.Of(t.GetSummary(), t.GetSummarySentence()),
		Fix:     sentence.Of(t.GetMend(), t.GetMendSentence()),
	}
	if KindOf(p.Cause).Severity == Error {
		p.State = string(states.Degraded)
	}
	return p
}

// siteStateProblem returns the problem behind the state of a site. That is its first condition, if it has any.
func siteStateProblem(s *site, group string) Problem {
	p := conditionProblem(s.GetTrouble())
	p.Cause = cmp.Or(p.Cause, causeOfState(s))
	p.Severity = Error
	p.State = s.GetState()
	p.Subject, p.Since = Subject{Group: group, Site: s.GetSite()}, cmp.Or(p.Since, timeOrNil(s.GetSince()))
	p.Summary = sentence.Of(s.GetReason(), s.GetReasonSentence(), p.Summary)
	return p
}

// causeOfState returns the cause for a state that was reported without one.
func causeOfState(x syncStatus) string {
	if states.OfSite(x) == states.SiteUnknown {
		return cause.Unheard
	}
	return x.GetState()
}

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
