package overview

import (
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Pending returns the state of each of the given refs that is still pending at a site. It returns nil if the
// site is not known.
func (o *Overview) Pending(site string, refs []catalog.Ref) *adminv1.PendingResponse {
	view := o.Node.Health(refs...)
	report := FindSite(view, site)
	if report == nil {
		return nil
	}

	out := &adminv1.PendingResponse{
		Site:      site,
		Group:     report.GetGroup(),
		AsOf:      timestamppb.New(o.Env.Now()),
		RefsTotal: max(report.GetPendingTotal(), uint64(len(refs))),
	}

	versions := o.Versions()
	held := o.HeldTags()
	outages := o.Outages()
	for _, ref := range refs {
		reported := view.Pending(site, ref)
		siteRef := o.stateOfPending(view, report, ref, reported, held)
		if siteRef == nil {
			continue
		}

		// A ref that the site has is still listed if it has unpublished referrers, such as a new signature.
		hasUnpublishedReferrers := reported.GetReferrers()
		state := states.Of(siteRef)
		isMissing := state.IsMissing() && state != states.Expired
		if !isMissing && !hasUnpublishedReferrers {
			continue
		}
		versions.AddTo(ref, siteRef)

		// Prefer the problem that was computed here, because the reported one may be out of date. But only the
		// report says why referrers are not published.
		problem := outages.Redirect(report.GetGroup(), siteRef.GetTrouble())
		if hasUnpublishedReferrers {
			problem = reported.GetTrouble()
		}
		out.Refs = append(out.Refs, &adminv1.PendingAtSite{Ref: ref.String(), At: siteRef, Trouble: problem})
	}
	return out
}

// stateOfPending returns the state of a ref at the site that has sent report. reported is the ref's entry in that
// report. The result is nil if the ref is neither in the catalog nor an unpublished push.
func (o *Overview) stateOfPending(
	view tree.HealthView, report *treev1.SiteHealth, ref catalog.Ref, reported *treev1.PendingRef, held *HeldTags,
) *adminv1.SiteRef {
	var siteRef *adminv1.SiteRef
	rec, hasRecord := o.Node.Catalog().Get(ref)
	switch {
	case hasRecord:
		siteRef = o.SiteRef(view, report, ref, rec)

		// If the tag waits for a promotion, this agent's catalog may have a better explanation.
		explainHeld := held.Explainer(rec)
		if refined := explainHeld(siteRef.GetTrouble()); refined != siteRef.GetTrouble() {
			status.SetProblem(siteRef, refined)
		}
	case tree.Unpublished(reported): // a first push has no record yet
		siteRef = &adminv1.SiteRef{Site: report.GetSite(), Group: report.GetGroup()}
		status.FillReported(siteRef, reported)
	default:
		return nil
	}

	// A site in shadow mode, which only observes its registry, may report a tag that the subscription leaves out in
	// favor of newer tags. Display what the site has reported, instead of "unsubscribed".
	if states.Of(siteRef) == states.Unsubscribed && causes.IsShadow(reported.GetTrouble()) {
		status.FillReported(siteRef, reported)
	}
	return siteRef
}
