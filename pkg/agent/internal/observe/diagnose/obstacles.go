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

// This file finds the hop above a site that keeps a record or its content from the site. Each function returns the
// problem of that hop, or nil if there is none.

// silentGroup finds the first group above the site that does not answer. Nothing is known of the groups below it.
func (v *verdict) silentGroup() *treev1.Trouble {
	hops := v.response.GetHops()
	for _, h := range hops[:len(hops)-1] {
		groupIsSilent := h.GetAway() != "" && !h.GetSiteAway() && !h.GetLive()
		isAbove := h.GetGroup() != v.last().GetGroup()
		if !groupIsSilent || !isAbove {
			continue
		}
		t := v.unreachableGroup(h)
		if h.GetLastContact() == nil {
			silent := overview.NoReport(h.GetGroup(), h.GetReportExpected(), causes.Fix(t))
			return causes.New(causes.Exact(t), causes.Summary(silent), causes.Fix(silent))
		}
		return reworded(t, unreachableSince(h))
	}
	return nil
}

// recordStuck finds the first group on the route that the record has not reached.
func (v *verdict) recordStuck() *treev1.Trouble {
	hops := v.response.GetHops()
	for i, h := range hops {
		last := i == len(hops)-1
		behind := h.GetRevision() < h.GetWant()
		otherEpoch := h.GetEpoch() != "" && v.epoch != "" && h.GetEpoch() != v.epoch
		foreign := otherEpoch || v.other[h.GetGroup()]
		hasRecord := !behind && !foreign
		startsRoute := i == 0 && !last
		othersAnswer := h.GetSiteAway() && !last // only this site of its group is away
		if hasRecord || startsRoute || othersAnswer {
			continue
		}
		who := h.GetGroup()
		away := v.unreachableGroup(h)
		isAskedSite := last && h.GetSite() == v.response.GetSite()
		followsOwnLeader := i > 0 && hops[i-1].GetGroup() == h.GetGroup() && h.GetRoot() != h.GetSite()
		if isAskedSite && followsOwnLeader {
			who = h.GetSite() // its group has the record
			away = v.unreachable(who)
		}
		switch {
		case h.GetDetachedSince() != nil:
			return detached(h)
		case foreign && h.GetLive():
			return reworded(causes.OtherHistory(who), sentence.New("other-epoch", "%s has the catalog of another epoch", who))
		case h.GetAway() != "" && h.GetLastContact() == nil:
			return reworded(away, sentence.New("record-unknown", "it is not known whether its record has reached %s", who))
		case h.GetAway() != "":
			return reworded(away, sentence.New("record-stuck", "its record has not reached %s, which is unreachable since %s",
				who, overview.FormatTime(h.GetLastContact())))
		case h.GetTrouble().GetCause() == cause.Withheld:
			return h.GetTrouble()
		}
		if v.recordProblem != nil {
			if t := v.recordProblem(h); t != nil {
				return t
			}
		}
		return causes.New(cause.Record, sentence.New("record-on-its-way",
			"its record is on the way to %s, which is at revision %s of %s", who, h.GetRevision(), h.GetWant()), nil)
	}
	return nil
}

// contentStuck finds the group furthest up that keeps content from the site: the others wait for it.
func (v *verdict) contentStuck() *treev1.Trouble {
	if v.onlySite != "" {
		return v.onlySource(v.onlySite)
	}
	hops := v.response.GetHops()
	for i, h := range hops {
		last := i == len(hops)-1
		switch {
		case h.GetDetachedSince() != nil:
			return detached(h)
		case h.GetSiteAway() && states.Of(h).HasContent():
			return v.onlySource(h.GetSite())
		case h.GetSiteAway() && !last: // others of the group answer
		case h.GetAway() != "":
			return reworded(v.unreachableGroup(h), unreachableSince(h))
		case !last && states.Of(h) == states.Failed && causes.IsSourceProblem(h.GetTrouble()):
			if h.GetTrouble().GetSummary() == "" { // one of many refs, which is reported without its texts
				return nil
			}
			return h.GetTrouble()
		}
	}
	return nil
}

// reworded returns a problem with another summary.
func reworded(t *treev1.Trouble, summary *sentence.Sentence) *treev1.Trouble {
	return causes.New(causes.Exact(t), summary, causes.Fix(t))
}

func unreachableSince(h *adminv1.WhyHop) *sentence.Sentence {
	if h.GetLastContact() == nil {
		return overview.IsUnreachable(h.GetGroup())
	}
	return sentence.New("unreachable-since", "%s is unreachable since %s", h.GetGroup(), overview.FormatTime(h.GetLastContact()))
}

func detached(h *adminv1.WhyHop) *treev1.Trouble {
	group := h.GetGroup()
	return causes.New(cause.NoParent,
		sentence.New("detached", "%s is attached to no parent since %s", group, overview.FormatTime(h.GetDetachedSince())),
		problem.FixDetached(group))
}

// unreachable is the problem of a site that does not answer.
func (v *verdict) unreachable(site string) *treev1.Trouble {
	if v.refused != nil {
		if t := v.refused(site); t != nil {
			return t
		}
	}
	return overview.Unreachable(site)
}

// unreachableGroup is the problem of a group whose root does not answer.
func (v *verdict) unreachableGroup(h *adminv1.WhyHop) *treev1.Trouble {
	if t := v.unreachable(h.GetRoot()); causes.Exact(t) != cause.Unreachable {
		return t
	}
	return causes.New(cause.Unreachable, nil, problem.FixUnreachable(h.GetGroup()))
}

// onlySource is the problem of content that only one site has, which does not answer.
func (v *verdict) onlySource(site string) *treev1.Trouble {
	t := overview.OnlySource(site)
	return causes.New(causes.Exact(t), causes.Summary(t), causes.Fix(v.unreachable(site)))
}
