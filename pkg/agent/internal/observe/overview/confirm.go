package overview

import (
	"context"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
)

// WhereNow returns the state of a ref at each site, for "fanoutctl where". Unlike Where, it first asks the
// sites what their registries serve now, unless the request asks only for the last reports (Reported). For a
// request that watches the ref, the sites are asked less often.
func (o *Overview) WhereNow(
	ctx context.Context, req *adminv1.WhereRequest, ref catalog.Ref, rec *catalogv1.Record,
) *adminv1.WhereResponse {
	subtree := req.GetGroup() // empty for the whole tree
	isRequestedGroup := func(group string) bool { return subtree == "" || grouppath.Within(group, subtree) }

	resp := o.where(ref, rec, func(view tree.HealthView) answers {
		if req.GetReported() {
			return nil
		}
		return o.askSites(ctx, req.GetWatch(), view, isRequestedGroup, rec)
	})

	// If the request is limited to a part of the tree below this group, remove everything outside that part.
	if !isRequestedGroup(o.Config.Group) {
		resp.Sites = slices.DeleteFunc(resp.Sites, func(s *adminv1.SiteRef) bool { return !isRequestedGroup(s.GetGroup()) })
		resp.Unpublished = nil
		resp.Unread = nil
		resp.Notes = nil // they are about groups that the caller may not view
	}

	// If a site is unreachable because a group above it is down, advise to fix that group.
	outages := o.Outages()
	for _, s := range resp.GetSites() {
		s.Trouble = outages.Redirect(s.GetGroup(), s.GetTrouble())
	}

	// If the request wants to know which images the clusters run, ask for those, too.
	mayAskSites := !req.GetReported() && resp.GetNoRoot() == "" // NoRoot is set while the group has no leader
	if req.GetRunning() && mayAskSites {
		resp.Running = o.runningAt(ctx, resp.GetSites(), ref, rec, req.GetWatch())
	}
	return resp
}

// answers contains what sites have just answered about the refs in their registries. Each answer is a receipt:
// the site's statement of which image it serves for the ref.
type answers map[refAtSite]*trust.Receipt

// refAtSite identifies a ref at one site.
type refAtSite struct {
	ref  catalog.Ref
	site string
	// purged is set for an answer about an image that the ref's record purges, and is then its digest.
	purged string
}

// aboutImages returns a site's answers about the images that the record of a ref purges.
func (a answers) aboutImages(ref catalog.Ref, site string) status.ImageAnswer {
	return func(digest string) *trust.Receipt { return a[refAtSite{ref: ref, site: site, purged: digest}] }
}

// AskForPurged asks a site for the images that a record purges, if its registry may have them from earlier.
func (o *Overview) AskForPurged(
	ctx context.Context, view tree.HealthView, site *treev1.SiteHealth, rec *catalogv1.Record,
) status.ImageAnswer {
	var found answers
	if !isWitness(site) && !IsSilent(site) {
		found = o.getAnswers(ctx, o.imageQuestions(view, site, rec), false /* watch */)
	}
	return found.aboutImages(catalog.RefOf(rec), site.GetSite())
}

// askSites asks sites to confirm that they serve the given records. isAsked selects the groups. If watch is true,
// older cached answers are good enough. The result is nil if this group has no leader.
func (o *Overview) askSites(
	ctx context.Context, watch bool, view tree.HealthView, isAsked func(group string) bool,
	records ...*catalogv1.Record,
) answers {
	if o.Router.WhyNoLeader() != "" {
		return nil
	}

	var questions []question
	for _, h := range view.Sites {
		if !isWitness(h) && !IsSilent(h) && isAsked(h.GetGroup()) {
			questions = append(questions, o.questionsFor(view, h, records)...)
		}
	}
	return o.getAnswers(ctx, questions, watch)
}

// getAnswers returns the answers to questions, from the cache or from the sites.
func (o *Overview) getAnswers(ctx context.Context, questions []question, watch bool) answers {
	result := answers{}
	for q, receipt := range o.served.get(ctx, questions, watch) {
		// If the record has changed in the meantime, the answer may be about the new record, so it is ignored.
		if current, _ := o.Node.Catalog().Get(q.ref); current.GetRevision() == q.revision {
			result[refAtSite{ref: q.ref, site: q.site, purged: q.purged}] = &receipt
		}
	}
	return result
}

// questionsFor returns a question for each record that a site should serve according to h, its last report, and
// for each purged image that it may have from earlier.
func (o *Overview) questionsFor(view tree.HealthView, h *treev1.SiteHealth, records []*catalogv1.Record) (out []question) {
	for _, rec := range records {
		if rec == nil {
			continue // the catalog does not know the ref
		}
		ref := catalog.RefOf(rec)
		verdict := o.Fabric(view).At(status.ReportFor(view, h), ref, rec)
		if verdict.IsConfirmable() {
			q := questionAbout(h, rec)
			q.digest = verdict.Digest
			out = append(out, q)
		}
		out = append(out, o.imageQuestions(view, h, rec)...)
	}
	return out
}

// imageQuestions returns a question for each image that a record purges, and that the registry of a site may have
// without reporting it. h is the site's last report.
func (o *Overview) imageQuestions(view tree.HealthView, h *treev1.SiteHealth, rec *catalogv1.Record) (out []question) {
	if !catalog.IsPurge(rec) {
		return nil
	}
	for _, digest := range o.Fabric(view).At(h, catalog.RefOf(rec), rec).ImagesToAskFor() {
		q := questionAbout(h, rec)
		q.purged = digest
		out = append(out, q)
	}
	return out
}

// questionAbout returns a question to a site about a record. It expects that the site serves nothing.
func questionAbout(h *treev1.SiteHealth, rec *catalogv1.Record) question {
	return question{group: h.GetGroup(), site: h.GetSite(), ref: catalog.RefOf(rec), revision: rec.GetRevision()}
}
