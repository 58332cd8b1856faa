package overview

import (
	"cmp"
	"context"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/grouppath"
	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
	"github.com/fanout-io/fanout/pkg/view"
)

// WhereNow is Where after asking the sites themselves, if the request does not forbid that. A watch asks less often.
func (o *Overview) WhereNow(
	ctx context.Context, req *adminv1.WhereRequest, ref catalog.Ref, rec *catalogv1.Record,
) *adminv1.WhereResponse {
	w := o.Where(ref, rec)
	if !req.GetReported() {
		o.Confirm(ctx, req.GetWatch(), Reported{Record: rec, Sites: w.GetSites()})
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
	if o.WhyNoRoot() != "" {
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
			if asks(s) && !silent[s.GetSite()] {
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
			if receipt, ok := receipts[questionOf(r.Record, s)]; ok && asks(s) {
				o.correct(s, r.Record, receipt)
			}
		}
	}
}

// asks reports whether a site should show a ref by its reports, or may still show it.
func asks(s *adminv1.SiteRef) bool {
	return s.GetState() == "delivered" || s.GetState() == "held" || s.GetState() == "expired"
}

func questionOf(rec *catalogv1.Record, s *adminv1.SiteRef) question {
	return question{s.GetGroup(), s.GetSite(), catalog.RefOf(rec).String(), rec.GetRevision(), s.GetDigest()}
}

// correct compares the state of a site with what the site itself says.
func (o *Overview) correct(s *adminv1.SiteRef, raw *catalogv1.Record, r trust.Receipt) {
	want := s.GetDigest()
	if shows(r) == r.Digest && r.Digest == s.GetWant() {
		s.BytesReceived, s.BytesSaved = r.BytesReceived, r.BytesSaved
	}
	switch {
	case s.GetState() == "expired":
		if s.Digest, s.Confirmed = shows(r), r.Asked; s.GetDigest() != "" && s.GetDigest() == s.GetWant() {
			s.State, s.Trouble = "delivered", nil
		}
		return
	case shows(r) == want:
		s.Confirmed = r.Asked
		return
	case r.Revision > raw.GetRevision() && !o.Config.Headquarters(), !r.Asked && r.Revision == 0:
		return // the site has news that are not known here, or knows nothing itself
	}
	s.Digest, s.Confirmed, s.Trouble = shows(r), r.Asked, nil
	rec := catalog.Project(raw, s.GetGroup())
	fanouts := s.GetDigest() == rec.GetTarget().GetDigest() || slices.Contains(rec.GetHistory(), s.GetDigest())
	switch {
	case catalog.Purges(raw, s.GetDigest()):
		s.State, s.Purge, s.Reason = "waiting", view.PurgeWaits, DescribeChange(s.GetDigest())
	case want == "" && (!fanouts || s.GetGroup() == grouppath.Headquarters(s.GetGroup())):
		s.Reason = "the tag was set there after its deletion" // which is carried out
	case r.Accepted:
		s.State, s.Trouble = "accepted", causes.DifferenceAccepted()
		s.Reason = s.GetTrouble().GetSummary()
	case r.Digest == want:
		s.State, s.Reason = "waiting", DescribeChange(s.GetDigest())
	default:
		s.State, s.Trouble = "drifted", o.OtherImage(s.GetSite(), s.GetGroup(), s.GetDigest())
		if r.Revision < raw.GetRevision() {
			s.State = "waiting"
		}
		s.Reason = s.GetTrouble().GetSummary()
	}
}

// OtherImage is the problem of a site that took another image for the one that headquarters published, or none.
func (o *Overview) OtherImage(site, group, digest string) *treev1.Trouble {
	what := "shows another image than headquarters published"
	if digest == "" {
		what = "does not show the image that headquarters published"
	}
	fix := "run fanoutctl doctor at " + site
	if group != o.Config.Group {
		fix = "check the agents of " + grouppath.Parent(group) + ": they, or a group above them, pass on other records than " +
			"headquarters published; signed records prevent that"
	}
	return causes.New(causes.CauseOtherImage, "the site itself says that it "+what, fix)
}

// DescribeChange describes what a registry shows that its agent has not processed yet.
func DescribeChange(digest string) string {
	if digest == "" {
		return "its registry does not have it now, which the agent is about to check"
	}
	return "its registry shows " + digest + " now, which the agent is about to check"
}
