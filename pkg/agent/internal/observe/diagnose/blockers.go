package diagnose

import (
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
)

// This file finds the blocker for "fanoutctl why": the place on the route that keeps a ref from a site.
//
// The route is a list of hops. Each hop describes the ref at one group, from the top down, and the last hop
// describes the site in question: for example hq, hq/gd, and then the site gd-b. First the ref's record
// travels down this route, and then its content.
//
// Each function whose name begins with "find" returns a Trouble, which is a cause with its summary and its
// fix. It returns nil if it finds no blocker. The exact cause of a Trouble is the most specific name of its cause.
//
// The functions use these fields of a hop:
//
//   - Live is true if the hop has answered just now. Otherwise the hop is filled from its last report.
//   - Away is the reason why the hop does not answer. It is empty if there is no such reason.
//   - SiteAway is true if only the hop's site does not answer, while other members of its group do.
//   - Revision is the catalog revision that the hop has, and Want is the revision of the ref's record.
//   - Root is the name of the group's leader.

// findSilentGroup finds the first group above the site that does not answer. Nothing is known about the groups
// below that group.
func (b *answerBuilder) findSilentGroup() *treev1.Trouble {
	hops := b.response.GetHops()
	for _, h := range hops[:len(hops)-1] {
		groupIsSilent := h.GetAway() != "" && !h.GetSiteAway() && !h.GetLive()
		isAbove := h.GetGroup() != b.lastHop().GetGroup()
		if !groupIsSilent || !isAbove {
			continue
		}

		t := b.unreachableGroup(h)

		// The group has never been in contact, so say that it has sent no report.
		if h.GetLastContact() == nil {
			silent := overview.NoReport(h.GetGroup(), h.GetReportExpected(), causes.Fix(t))
			return causes.New(causes.Exact(t), causes.Summary(silent), causes.Fix(silent))
		}
		return withSummary(t, unreachableSince(h))
	}
	return nil
}

// findRecordBlocker finds the first group on the route that the ref's record has not reached.
func (b *answerBuilder) findRecordBlocker() *treev1.Trouble {
	hops := b.response.GetHops()
	for i, hop := range hops {
		isAboveSite := i < len(hops)-1
		if isAboveSite && i == 0 {
			continue // the record starts here
		}
		if isAboveSite && hop.GetSiteAway() {
			continue // other members of this group answer
		}

		if hop.GetRevision() < hop.GetWant() || b.hasForeignCatalog(hop) {
			return b.whyHopLacksRecord(i)
		}
	}
	return nil
}

// hasForeignCatalog reports whether a hop's catalog has another epoch or another history than this agent's. Its
// revision then does not show that it has the record.
func (b *answerBuilder) hasForeignCatalog(hop *adminv1.WhyHop) bool {
	if b.hasOtherHistory[hop.GetGroup()] {
		return true
	}
	epochsAreKnown := hop.GetEpoch() != "" && b.epoch != ""
	return epochsAreKnown && hop.GetEpoch() != b.epoch
}

// whyHopLacksRecord returns the reason why the hop with the index i lacks the ref's record.
func (b *answerBuilder) whyHopLacksRecord(i int) *treev1.Trouble {
	hop := b.response.GetHops()[i]
	isAway := hop.GetAway() != ""

	// The answer blames the hop's group, or only its site. unreachable is the cause if that one does not answer.
	blockerName := hop.GetGroup()
	unreachable := b.unreachableGroup(hop)
	if b.onlySiteLacksRecord(i) {
		blockerName = hop.GetSite()
		unreachable = b.unreachableSite(hop.GetSite())
	}

	switch {
	case hop.GetDetachedSince() != nil:
		return detachedCause(hop)
	case b.hasForeignCatalog(hop) && hop.GetLive():
		return withSummary(causes.OtherHistory(blockerName),
			sentence.New("other-epoch", "%s has the catalog of another epoch", blockerName))
	case isAway && hop.GetLastContact() == nil:
		return withSummary(unreachable,
			sentence.New("record-unknown", "it is not known whether its record has reached %s", blockerName))
	case isAway:
		return withSummary(unreachable,
			sentence.New("record-stuck", "its record has not reached %s, which is unreachable since %s",
				blockerName, overview.FormatTime(hop.GetLastContact())))
	case hop.GetTrouble().GetCause() == cause.Withheld:
		return hop.GetTrouble()
	}

	if b.recordProblem != nil {
		if t := b.recordProblem(hop); t != nil {
			return t
		}
	}
	return causes.New(cause.RecordNotReceived, sentence.New("record-on-its-way",
		"its record is on the way to %s, which is at revision %s of %s", blockerName, hop.GetRevision(), hop.GetWant()),
		nil /* fix */)
}

// onlySiteLacksRecord reports whether the hop with the index i is the site in question, and follows a leader that
// has the record. The leader has it if the previous hop, which was no blocker, describes the same group.
func (b *answerBuilder) onlySiteLacksRecord(i int) bool {
	hops := b.response.GetHops()
	hop := hops[i]
	isAskedSite := i == len(hops)-1 && hop.GetSite() == b.response.GetSite()
	isFollower := hop.GetRoot() != hop.GetSite()
	groupHasRecord := i > 0 && hops[i-1].GetGroup() == hop.GetGroup()
	return isAskedSite && isFollower && groupHasRecord
}

// findContentBlocker finds the highest group on the route that keeps the content from the site. The groups
// below it only wait for that group. If the content is known to be only at a site that does not answer
// (silentSource), that site is the blocker.
func (b *answerBuilder) findContentBlocker() *treev1.Trouble {
	if b.silentSource != "" {
		return b.onlySource(b.silentSource)
	}

	hops := b.response.GetHops()
	for i, hop := range hops {
		isLast := i == len(hops)-1
		switch {
		case hop.GetDetachedSince() != nil:
			return detachedCause(hop)
		case hop.GetSiteAway() && states.Of(hop).HasContent():
			// The content has got as far as this site, which does not answer.
			return b.onlySource(hop.GetSite())
		case hop.GetSiteAway() && !isLast:
			// Other members of this group answer, so it is not the blocker.
		case hop.GetAway() != "":
			return withSummary(b.unreachableGroup(hop), unreachableSince(hop))
		case !isLast && failsToGetContent(hop):
			// A site with many pending refs reports some of them without texts. Such a report explains nothing.
			if hop.GetTrouble().GetSummary() == "" {
				return nil
			}
			return hop.GetTrouble()
		}
	}
	return nil
}

// failsToGetContent reports whether a hop's delivery has failed because its sources do not provide the content.
func failsToGetContent(hop *adminv1.WhyHop) bool {
	return states.Of(hop) == states.Failed && causes.IsSourceProblem(hop.GetTrouble())
}

// withSummary returns a cause with the exact cause and the fix of t, and with another summary.
func withSummary(t *treev1.Trouble, summary *sentence.Sentence) *treev1.Trouble {
	return causes.New(causes.Exact(t), summary, causes.Fix(t))
}

// unreachableSince returns the sentence that a hop's group is unreachable, with the time of the last contact
// if there was any.
func unreachableSince(h *adminv1.WhyHop) *sentence.Sentence {
	if h.GetLastContact() == nil {
		return overview.DescribeUnreachable(h.GetGroup())
	}
	return sentence.New("unreachable-since", "%s is unreachable since %s",
		h.GetGroup(), overview.FormatTime(h.GetLastContact()))
}

// detachedCause returns the cause for a hop whose group is attached to no parent.
func detachedCause(h *adminv1.WhyHop) *treev1.Trouble {
	group := h.GetGroup()
	return causes.New(cause.NoParent,
		sentence.New("detached", "%s is attached to no parent since %s", group, overview.FormatTime(h.GetDetachedSince())),
		problem.FixDetached(group))
}

// unreachableSite returns the cause for a site that does not answer. If the other agents are known to refuse
// the site, it returns the reason for that.
func (b *answerBuilder) unreachableSite(site string) *treev1.Trouble {
	if b.whyRefused != nil {
		if t := b.whyRefused(site); t != nil {
			return t
		}
	}
	return overview.Unreachable(site)
}

// unreachableGroup returns the cause for a group whose leader does not answer. Unless a more specific cause is
// known, the result has no summary, and the caller must add one.
func (b *answerBuilder) unreachableGroup(h *adminv1.WhyHop) *treev1.Trouble {
	if t := b.unreachableSite(h.GetRoot()); causes.Exact(t) != cause.Unreachable {
		return t
	}
	return causes.New(cause.Unreachable, nil /* summary */, problem.FixUnreachable(h.GetGroup()))
}

// onlySource returns the cause for content that exists only at one site, which does not answer.
func (b *answerBuilder) onlySource(site string) *treev1.Trouble {
	t := overview.OnlySource(site)
	return causes.New(causes.Exact(t), causes.Summary(t), causes.Fix(b.unreachableSite(site)))
}
