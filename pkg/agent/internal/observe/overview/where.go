package overview

import (
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Where returns the state of a ref at every site that is known here, according to the sites' last reports.
//
// Throughout this file, rec is the ref's record as the catalog stores it. Such a record may have
// releases: entries that give some groups another image, because of a rollout or a staged push. To project a
// record means to reduce it to the image that one group should serve. The field Trouble of a SiteRef explains
// what is wrong with the ref at that site.
func (o *Overview) Where(ref catalog.Ref, rec *catalogv1.Record) *adminv1.WhereResponse {
	askNobody := func(tree.HealthView) answers { return nil }
	return o.where(ref, rec, askNobody)
}

// where implements Where and WhereNow. ask returns what the sites answer now about their registries, which is
// used in addition to their reports. Its result is nil if the sites are not asked.
func (o *Overview) where(
	ref catalog.Ref, rec *catalogv1.Record, ask func(tree.HealthView) answers,
) *adminv1.WhereResponse {
	resp := &adminv1.WhereResponse{
		Ref:      ref.String(),
		Revision: rec.GetRevision(),
		AsOf:     timestamppb.New(o.Env.Now()),
		CutOff:   o.CutOff(),
		NoRoot:   o.Router.WhyNoLeader(),
	}

	resp.Digest = catalog.TagDigest(o.Desired.Project(rec))

	// Held is the image of the newest release, if this group does not serve it yet.
	if !catalog.Expired(rec) && desired.HeldReason(rec, o.Desired.Project(rec)) != nil {
		resp.Held = newestReleaseDigest(rec)
	}

	view := o.Node.Health(ref)
	resp.Sites = o.siteRefs(view, ref, rec, ask(view))
	resp.Unpublished = o.UnpublishedPushesOf(view, ref)
	resp.Unread = o.UnreadRegistries()
	resp.Purged = rec.GetLifecycle().GetPurged()

	resp.Notes = append(o.UnlistedPushes(view), o.LostPushes(ref)...)
	resp.Notes = append(resp.Notes, o.purgeNotes(rec)...)
	if until := catalog.PinnedUntil(rec); until != nil {
		resp.Notes = append(resp.Notes, "it is pinned until "+until.AsTime().Format(time.RFC3339))
	}
	return resp
}

// newestRelease returns the newest release of a record, which must have one.
func newestRelease(rec *catalogv1.Record) *catalogv1.Release {
	releases := rec.GetReleases()
	return releases[len(releases)-1]
}

// newestReleaseDigest returns the digest of a record's newest release. The record must have a release.
func newestReleaseDigest(rec *catalogv1.Record) string {
	return newestRelease(rec).GetTarget().GetDigest()
}

// siteRefs returns the state of a ref at each site that has a registry. siteAnswers has what the sites
// say that they serve now. If it is nil, only their last reports are used.
func (o *Overview) siteRefs(
	view tree.HealthView, ref catalog.Ref, rec *catalogv1.Record, siteAnswers answers,
) (refs []*adminv1.SiteRef) {
	if upgraderef.Is(ref.Repository, ref.Tag) {
		return o.upgradeAtAll(view, rec)
	}

	advise := o.RepromotionAdvice(rec)
	explainHeld := o.HeldTags().Explainer(rec)
	for _, h := range view.Sites {
		if isWitness(h) {
			continue
		}

		// If the site can't report on its registry, another member that uses the same registry may do so. That
		// member is then named as the stand-in.
		report := o.Fabric(view).ReportOf(status.ReportFor(view, h), ref)
		report.Answer = siteAnswers[refAtSite{ref: ref, site: h.GetSite()}]
		report.ImageAnswer = siteAnswers.aboutImages(ref, report.Site.GetSite())
		s := o.siteRef(view, report, ref, rec, advise)
		s.Site = h.GetSite()
		s.KeepsWhole = o.keepsWhole(h, rec)
		if report.Site != h {
			s.StandIn = report.Site.GetSite()
		}

		// If the site holds the tag back, add the details that only this agent's catalog has.
		// explainHeld returns its argument if it has nothing to add.
		if explained := explainHeld(s.GetTrouble()); explained != s.GetTrouble() {
			status.SetProblem(s, explained)
		}
		refs = append(refs, s)
	}

	// A tombstone is a record that is deleted for all groups.
	isActive := !catalog.Tombstone(rec) && !catalog.Expired(rec)
	if isActive && isOnlyAtSilentOrigin(refs, view.Sites, rec.GetOrigin()) {
		explainOnlySource(refs, rec.GetOrigin())
	}
	return refs
}

// keepsWhole reports whether a site keeps a record's image with all its platforms, also after newer images are
// pushed. Headquarters could then get the image back from that site. It returns nil if that is not known
// because the site has not reported.
func (o *Overview) keepsWhole(h *treev1.SiteHealth, rec *catalogv1.Record) *bool {
	// With subscribe.keep, newer images displace older ones. A pinned image is exempt from that limit.
	if group, _ := o.Node.Catalog().Group(h.GetGroup()); group.GetKeep() > 0 && !catalog.IsPin(rec) {
		return new(false)
	}
	// A site that subscribes to only some platforms may lack parts of an index.
	if len(h.GetPlatforms()) > 0 && desired.IsIndex(o.Desired.Project(rec).GetTarget()) {
		return new(false)
	}
	// In shadow mode, a site only watches the repositories that it has not taken over.
	if h.GetShadow() != nil && rollout.OnlyWatches(catalog.Takeovers(o.Node.Catalog().Access()), h, rec.GetRepository()) {
		return new(false)
	}

	if !status.HasReported(h) {
		return nil
	}
	return new(true)
}

// RepromotionAdvice returns a function that returns advice on how to bring the newest release of a record to
// the groups that did not get it. The advice is computed at the first call, and is then reused for all groups.
func (o *Overview) RepromotionAdvice(rec *catalogv1.Record) func() causes.Advice {
	return sync.OnceValue(func() causes.Advice {
		return rollout.AdviseRepromotion(o.Node.Catalog(), rec, o.Config.Group)
	})
}

// isOnlyAtSilentOrigin reports whether origin, the site where a ref was pushed, does not answer, and no site
// that answers has the content. It returns false if origin is not in refs.
func isOnlyAtSilentOrigin(refs []*adminv1.SiteRef, sites []*treev1.SiteHealth, origin string) bool {
	isReachable := map[string]bool{}
	for _, h := range sites {
		isReachable[h.GetSite()] = !IsSilent(h)
	}

	// The origin is not listed if a person has published the ref, or if the site was removed.
	isOriginListed := slices.ContainsFunc(refs, func(s *adminv1.SiteRef) bool { return s.GetSite() == origin })
	if !isOriginListed || isReachable[origin] {
		return false
	}

	for _, s := range refs {
		if states.Of(s).HasContent() && isReachable[s.GetSite()] {
			return false
		}
	}
	return true
}

// explainOnlySource sets the problem that only origin, the site of the push, has the content. It does so for
// origin itself, and for each site that lacks the ref and has no unrelated problem.
func explainOnlySource(refs []*adminv1.SiteRef, origin string) {
	for _, s := range refs {
		t := s.GetTrouble()
		hasOtherProblem := t != nil && !causes.IsSourceProblem(t)
		switch {
		case s.GetSite() == origin:
			status.SetReason(s, sentence.New("only-here", "only this site is known to have the content, and it does not answer"))
		case states.Of(s).IsMissing() && !hasOtherProblem:
			status.SetReason(s, sentence.New("only-at", "only at %s, which does not answer", origin))
		default:
			continue
		}
		s.Trouble = OnlySource(origin)
	}
}

// OnlySite returns the site where a ref was pushed, if that site is silent and no reachable site has the
// content. It returns "" in all other cases, and also if the ref is deleted or this group has no leader.
func (o *Overview) OnlySite(ref catalog.Ref, rec *catalogv1.Record) string {
	if rec == nil || catalog.Tombstone(rec) || o.Router.WhyNoLeader() != "" {
		return ""
	}
	view := o.Node.Health(ref)
	if !isOnlyAtSilentOrigin(o.siteRefs(view, ref, rec, nil /* siteAnswers */), view.Sites, rec.GetOrigin()) {
		return ""
	}
	return rec.GetOrigin()
}

// SiteRef returns the state of a ref at a site, compared with the image that the site's group should serve.
// rec is the record with the releases for all groups.
func (o *Overview) SiteRef(
	view tree.HealthView, h *treev1.SiteHealth, ref catalog.Ref, rec *catalogv1.Record,
) *adminv1.SiteRef {
	return o.siteRef(view, o.Fabric(view).ReportOf(h, ref), ref, rec, o.RepromotionAdvice(rec))
}

// siteRef converts the verdict of package status, which is the state of a ref at a site and the reason for it,
// to a SiteRef. It adds the explanations that need more than the site's report. advise is the result of
// RepromotionAdvice.
func (o *Overview) siteRef(
	view tree.HealthView, report status.Report, ref catalog.Ref, rec *catalogv1.Record, advise func() causes.Advice,
) *adminv1.SiteRef {
	site := report.Site
	verdict := o.Fabric(view).AtWithReport(report, ref, rec)
	result := verdict.SiteRef()
	result.Offline = status.Offline(site, view.Sites, o.Env.Now())
	result.Outage = status.Outage(site, view.Sites).GetText()

	switch {
	case verdict.Cause == status.Listed && verdict.Pending.GetReferrers():
		// The site's report lists the ref because new referrers, such as signatures, are not published yet.
		status.SetReason(result, DescribePush(verdict.Pending))
	case verdict.Cause == status.Silent && verdict.Pending != nil:
		// The ref was pending when the site fell silent. Use the cause and the fix of the unreachable site, but keep
		// the ref's reason as the summary.
		reason := causes.ReasonField(result)
		result.Trouble = o.UnreachableProblem(site)
		result.Trouble.Summary, result.Trouble.SummarySentence = sentence.Fields(reason)
	case verdict.State == states.Held && desired.HeldReason(rec, catalog.Project(rec, site.GetGroup())) != nil:
		// The record has a release that is not meant for the site's group yet.
		o.addHeldRelease(result, view, rec, advise)
	}

	if states.Of(result) != states.Unsubscribed {
		result.RegistryRef = naming.RefAt(site, ref)
		if IsSilent(site) {
			o.addLastSeen(result, view, site, rec)
		}
	}
	if states.Of(result) == states.Delivered && result.GetTrouble() == nil {
		result.Trouble = o.noPlatformAt(site, result.GetDigest())
	}
	return result
}

// addHeldRelease adds to s the digest of the newest release, which the site does not serve yet. If the rollout of
// that release will not reach the site's group, it also explains why. advise is the result of RepromotionAdvice.
func (o *Overview) addHeldRelease(s *adminv1.SiteRef, view tree.HealthView, rec *catalogv1.Record, advise func() causes.Advice) {
	s.Held = newestReleaseDigest(rec)

	snap := o.Node.Catalog()
	r := snap.Rollout(newestRelease(rec).GetRollout())

	// Only headquarters stores rollouts, so another group can't explain more.
	if r == nil && !o.Config.Headquarters() {
		return
	}

	labels := rollout.Labels(snap, view.Group(s.GetGroup()))
	reason, trouble := rollout.ExplainMissed(snap, rec, r, s.GetGroup(), labels, advise)
	if trouble != nil {
		s.Reason = reason
		s.Trouble = trouble
	}
}
