package overview

import (
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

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
		pending := view.Pending(site, ref)
		siteRef := &adminv1.SiteRef{Site: site, Group: report.GetGroup()}
		rec, hasRecord := o.Node.Catalog().Get(ref)
		switch {
		case hasRecord:
			siteRef = o.SiteRef(view, report, ref, rec)

			// If the tag is held, explain that with what this agent's catalog has about promotions.
			reported := siteRef.GetTrouble()
			if refined := held.Explainer(rec)(reported); refined != reported {
				status.SetProblem(siteRef, refined)
			}
		case tree.Unpublished(pending): // a first push has no record yet
			status.FillReported(siteRef, pending)
		default:
			continue
		}

		// A site in shadow mode may report a tag that the subscription leaves out in favor of newer tags.
		// Display what the site has reported, instead of "unsubscribed".
		if states.Of(siteRef) == states.Unsubscribed && causes.IsShadow(pending.GetTrouble()) {
			status.FillReported(siteRef, pending)
		}

		// Skip a ref that is not missing, unless it has new referrers that are not published.
		state := states.Of(siteRef)
		isMissing := state.IsMissing() && state != states.Expired
		if !isMissing && !pending.GetReferrers() {
			continue
		}

		versions.AddTo(ref, siteRef)

		// Use the problem that was computed here, because the problem in the site's report may be out of date.
		problem := outages.Redirect(report.GetGroup(), siteRef.GetTrouble())
		if pending.GetReferrers() {
			problem = pending.GetTrouble()
		}
		out.Refs = append(out.Refs, &adminv1.PendingAtSite{Ref: ref.String(), At: siteRef, Trouble: problem})
	}
	return out
}
