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
		siteRef, pending := &adminv1.SiteRef{Site: site, Group: report.GetGroup()}, view.Pending(site, ref)
		switch rec, ok := o.Node.Catalog().Get(ref); {
		case ok:
			siteRef = o.SiteRef(view, report, ref, rec)
			if t := held.Explainer(rec)(siteRef.GetTrouble()); t != siteRef.GetTrouble() {
				status.SetProblem(siteRef, t)
			}
		case tree.Unpublished(pending): // a first push has no record yet
			status.FillReported(siteRef, pending)
		default:
			continue
		}

		if states.Of(siteRef) == states.Unsubscribed && causes.IsShadow(pending.GetTrouble()) { // newer tags are kept
			status.FillReported(siteRef, pending)
		}
		if s := states.Of(siteRef); s.Missing() && s != states.Expired || pending.GetReferrers() {
			versions.AddTo(ref, siteRef)
			problem := outages.Redirect(report.GetGroup(), siteRef.GetTrouble()) // the site's own words may be out of date
			if pending.GetReferrers() {
				problem = pending.GetTrouble()
			}
			out.Refs = append(out.Refs, &adminv1.PendingAtSite{Ref: ref.String(), At: siteRef, Trouble: problem})
		}
	}
	return out
}
