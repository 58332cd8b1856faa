package overview

import (
	"cmp"
	"context"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/agent/internal/status"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// WhereNow is Where after asking the sites themselves, if the request does not forbid that. A watch asks less often.
func (o *Overview) WhereNow(
	ctx context.Context, req *adminv1.WhereRequest, ref catalog.Ref, rec *catalogv1.Record,
) *adminv1.WhereResponse {
	w := o.Where(ref, rec)
	if top := req.GetGroup(); top != "" && !grouppath.Within(o.Config.Group, top) {
		w.Sites = slices.DeleteFunc(w.Sites, func(s *adminv1.SiteRef) bool { return !grouppath.Within(s.GetGroup(), top) })
		w.Unpublished, w.Unread, w.Notes = nil, nil, nil // they are about groups that the caller may not view
	}
	outages := o.Outages()
	for _, s := range w.GetSites() {
		s.Trouble = outages.Redirect(s.GetGroup(), s.GetTrouble())
	}
	if !req.GetReported() {
		o.Confirm(ctx, req.GetWatch(), Reported{Record: rec, Sites: w.GetSites()})
	}
	if req.GetRunning() && !req.GetReported() && w.GetNoRoot() == "" {
		w.Running = o.runningAt(ctx, w.GetSites(), ref, rec, req.GetWatch())
	}
	return w
}

// Reported is the state of a ref at sites, as it follows from their reports.
type Reported struct {
	Record *catalogv1.Record
	Sites  []*adminv1.SiteRef
}

// Confirm asks the sites that should show a ref by their reports whether they do, and corrects the state of those that
// don't. If a site can't be asked, its state stays as it is.
func (o *Overview) Confirm(ctx context.Context, watch bool, reported ...Reported) {
	if o.Router.WhyNoRoot() != "" {
		return
	}
	silent := map[string]bool{}
	for _, h := range o.Node.Health().Sites {
		silent[h.GetSite()] = IsSilent(h)
	}
	var questions []question
	reported = slices.DeleteFunc(reported, func(r Reported) bool { return r.Record == nil })
	for _, r := range reported {
		for _, s := range r.Sites {
			if status.Confirmable(s) && !silent[s.GetSite()] {
				questions = append(questions, questionOf(r.Record, s))
			}
		}
	}
	slices.SortStableFunc(questions, func(x, y question) int { return cmp.Compare(x.site, y.site) })
	receipts := o.shown.get(ctx, questions, watch)
	for _, r := range reported {
		if now, _ := o.Node.Catalog().Get(catalog.RefOf(r.Record)); now.GetRevision() != r.Record.GetRevision() {
			continue // the sites may have the new revision already
		}
		for _, s := range r.Sites {
			if receipt, ok := receipts[questionOf(r.Record, s)]; ok && status.Confirmable(s) {
				status.Confirm(s, r.Record, receipt, o.Config.Group)
			}
		}
	}
}

func questionOf(rec *catalogv1.Record, s *adminv1.SiteRef) question {
	return question{s.GetGroup(), s.GetSite(), catalog.RefOf(rec).String(), rec.GetRevision(), s.GetDigest()}
}
