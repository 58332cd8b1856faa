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

// Pending returns those of some refs that are still pending at a site, or nil if the site is not known.
func (o *Overview) Pending(site string, refs []catalog.Ref) *adminv1.PendingResponse {
	view := o.Node.Health(refs...)
	h := FindSite(view, site)
	if h == nil {
		return nil
	}
	out := &adminv1.PendingResponse{
		Site:      site,
		Group:     h.GetGroup(),
		AsOf:      timestamppb.New(o.Env.Now()),
		RefsTotal: max(h.GetPendingTotal(), uint64(len(refs))),
	}
	versions := o.Versions()
	held := o.HeldTags()
	outages := o.Outages()
	for _, ref := range refs {
		at, pending := &adminv1.SiteRef{Site: site, Group: h.GetGroup()}, view.Pending(site, ref)
		switch rec, ok := o.Node.Catalog().Get(ref); {
		case ok:
			at = o.SiteRef(view, h, ref, rec)
			if t := held.Explainer(rec)(at.GetTrouble()); t != at.GetTrouble() {
				status.SetProblem(at, t)
			}
		case tree.Unpublished(pending): // a first push has no record yet
			status.FillReported(at, pending)
		default:
			continue
		}
		if states.Of(at) == states.Unsubscribed && causes.IsShadow(pending.GetTrouble()) { // newer tags are kept
			status.FillReported(at, pending)
		}
		if s := states.Of(at); s.Missing() && s != states.Expired || pending.GetReferrers() {
			versions.AddTo(ref, at)
			problem := outages.Redirect(h.GetGroup(), at.GetTrouble()) // the site's own words may be out of date
			if pending.GetReferrers() {
				problem = pending.GetTrouble()
			}
			out.Refs = append(out.Refs, &adminv1.PendingAtSite{Ref: ref.String(), At: at, Trouble: problem})
		}
	}
	return out
}
