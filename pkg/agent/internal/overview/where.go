package overview

import (
	"cmp"
	"fmt"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Where returns the state of a ref at every site that this root knows.
func (o *Overview) Where(ref catalog.Ref, rec *catalogv1.Record) *adminv1.WhereResponse {
	w := &adminv1.WhereResponse{Ref: ref.String(), Revision: rec.GetRevision(), AsOf: timestamppb.Now(),
		CutOff: o.CutOff(), NoRoot: o.WhyNoRoot()}
	w.Digest = catalog.TagDigest(o.Desired.Project(rec))
	if !catalog.Expired(rec) && desired.HeldReason(rec, o.Desired.Project(rec)) != "" {
		w.Held = newestRelease(rec)
	}
	view := o.Node.Health(ref)
	w.Sites = o.siteRefs(view, ref, rec)
	if o.Config.Headquarters() && len(rec.GetReleases()) > 0 {
		back := o.NewestBack(rec)
		for _, s := range w.Sites {
			if t := causes.HeldFor(s.GetTrouble(), ref, back); t != s.GetTrouble() {
				s.Reason, s.Trouble = t.GetSummary(), t
			}
		}
	}
	w.Unpublished, w.Unread = o.UnpublishedPushesOf(view, ref), o.UnreadRegistries()
	w.Notes = append(o.UnlistedPushes(view), o.LostPushes(ref)...)
	w.Purged, w.Notes = rec.GetLifecycle().GetPurged(), append(w.Notes, o.purgeNotes(rec)...)
	if until := catalog.PinnedUntil(rec); until != nil {
		w.Notes = append(w.Notes, "it is pinned until "+until.AsTime().Format(time.RFC3339))
	}
	if !catalog.Tombstone(rec) && !catalog.Expired(rec) && onlyAtOrigin(w.Sites, view.Sites, rec.GetOrigin()) {
		explainOnlySource(w.Sites, rec.GetOrigin())
	}
	return w
}

// NewestBack returns, at headquarters, the rollout after which the newest release of a record should not ship again; nil if there
// is none.
func (o *Overview) NewestBack(rec *catalogv1.Record) *catalogv1.Rollout {
	if !o.Config.Headquarters() || len(rec.GetReleases()) == 0 {
		return nil
	}
	return o.Node.Catalog().RolledBack(newestRelease(rec))
}

func newestRelease(rec *catalogv1.Record) string {
	return rec.GetReleases()[len(rec.GetReleases())-1].GetTarget().GetDigest()
}

func (o *Overview) siteRefs(view tree.HealthView, ref catalog.Ref, rec *catalogv1.Record) (refs []*adminv1.SiteRef) {
	again := o.Again(rec)
	for _, h := range view.Sites {
		if h.GetRegistryType() != "none" {
			refs = append(refs, o.siteRef(view, h, ref, rec, again))
		}
	}
	return refs
}

// Again returns how the newest release of a record comes to groups that did not get it. It is found out when it is needed, and
// once for all groups.
func (o *Overview) Again(raw *catalogv1.Record) func() string {
	return sync.OnceValue(func() string { return rollout.Again(o.Node.Catalog(), raw, o.Config.Group) })
}

// onlyAtOrigin reports whether the site where a ref was pushed does not answer, and no site that answers has the
// content.
func onlyAtOrigin(refs []*adminv1.SiteRef, sites []*treev1.SiteHealth, origin string) bool {
	answers := map[string]bool{}
	for _, h := range sites {
		answers[h.GetSite()] = !IsSilent(h)
	}
	known := false // else a person published it, or the site was removed
	for _, s := range refs {
		has := s.GetState() == "delivered" || s.GetState() == "held"
		if known = known || s.GetSite() == origin; has && answers[s.GetSite()] || s.GetSite() == origin &&
			answers[origin] {
			return false
		}
	}
	return known
}

// explainOnlySource explains at each site that waits that only the site of the push has the content.
func explainOnlySource(refs []*adminv1.SiteRef, origin string) {
	for _, s := range refs {
		switch t := s.GetTrouble(); {
		case s.GetSite() == origin:
			s.Reason = "only this site is known to have the content, and it does not answer"
		case s.GetState() != "delivered" && s.GetState() != "unsubscribed" && (t == nil || IsSourceProblem(t)):
			s.Reason = "only at " + origin + ", which does not answer"
		default:
			continue
		}
		s.Trouble = OnlySource(origin)
	}
}

// OnlySite returns the only site that has the content of a ref, if that site does not answer. It is empty if there is
// another, or if that is not known.
func (o *Overview) OnlySite(ref catalog.Ref, rec *catalogv1.Record) string {
	if rec == nil || catalog.Tombstone(rec) || o.WhyNoRoot() != "" {
		return ""
	}
	view := o.Node.Health(ref)
	if !onlyAtOrigin(o.siteRefs(view, ref, rec), view.Sites, rec.GetOrigin()) {
		return ""
	}
	return rec.GetOrigin()
}

// SiteRef returns the state of a ref at a site, compared with what the site's group should show.
func (o *Overview) SiteRef(
	view tree.HealthView, h *treev1.SiteHealth, ref catalog.Ref, raw *catalogv1.Record,
) *adminv1.SiteRef {
	return o.siteRef(view, h, ref, raw, o.Again(raw))
}

func (o *Overview) siteRef(
	view tree.HealthView, h *treev1.SiteHealth, ref catalog.Ref, raw *catalogv1.Record, again func() string,
) *adminv1.SiteRef {
	s := o.siteState(view, h, ref, raw, again)
	addPurge(s, h, raw)
	if s.GetState() != "unsubscribed" {
		s.RegistryRef = naming.RefAt(h, ref)
	}
	if s.GetState() == "delivered" && s.GetTrouble() == nil {
		s.Trouble = o.noPlatformAt(h, s.GetDigest())
	}
	return s
}

// siteState is SiteRef without what takes longer to find out. again is as in rollout.Missed; nil: only the state is needed.
func (o *Overview) siteState(
	view tree.HealthView, h *treev1.SiteHealth, ref catalog.Ref, raw *catalogv1.Record, again func() string,
) *adminv1.SiteRef {
	rec := catalog.Project(raw, h.GetGroup())
	want := catalog.TagDigest(rec)
	s := &adminv1.SiteRef{Site: h.GetSite(), Group: h.GetGroup(), Want: want}
	pending := view.Pending(h.GetSite(), ref)
	processed := tree.Processed(h, rec.GetRevision()) || tree.Processed(h, raw.GetRevision())
	received := processed && rollout.Covered(o.Config.Group, view.Group(h.GetGroup()), h, ref.Repository)
	if state := pending.GetState(); !processed && (state == "accepted" || state == "drifted") {
		pending = nil // it was left as it is for an earlier record, and a new one is delivered all the same
	}
	switch {
	case !o.InScope(h.GetGroup(), ref.Repository), !catalog.Tombstone(raw) && !o.Desired.KeptAt(h.GetGroup(), ref):
		s.State, s.Want = "unsubscribed", ""
		if o.InScope(h.GetGroup(), ref.Repository) && !o.Desired.SelectedAt(h.GetGroup(), ref) {
			s.Reason = "subscribe.tags of " + h.GetGroup() + " does not select the tag " + ref.Tag
		}
	case h.GetCloned():
		s.State, s.Reason, s.Trouble = "unknown", h.GetReason(), Cloned(h.GetReason())
	case pending.GetReferrers():
		s.State, s.Digest, s.Reason = "delivered", want, DescribePush(pending)
	case pending != nil:
		FillReported(s, pending)
		if IsSilent(h) {
			s.State, s.NextAttempt = "waiting", nil
			s.Trouble = o.Away(h)
			s.Reason = strings.TrimSuffix("the site does not answer; last known: "+pending.GetState()+", "+causes.Reason(pending), ", ")
			s.Trouble.Summary = s.GetReason()
		}
	case o.Node.OtherHistory(view.Group(h.GetGroup())):
		s.State, s.Trouble = "unknown", OtherHistory(h.GetGroup())
		s.Reason = s.GetTrouble().GetSummary()
	case !catalog.Tombstone(raw) && o.Desired.MayLack(h.GetSite(), raw):
		s.State, s.Trouble = "expired", causes.Expired(ref, catalog.Expired(raw))
		s.Reason = s.GetTrouble().GetSummary()
	case received && raw.GetRevision() < h.GetUnlistedBelow():
		s.State = "unknown"
		s.Reason = "the site leaves more refs as they are than it reports one by one, so it may show another image; " +
			"fanoutctl why asks the site itself"
	case !o.Config.Headquarters() && h.GetGroup() != o.Config.Group && followed(h) > o.Node.Catalog().Reached().GetRevision():
		s.State, s.Reason = "unknown", "the site has newer records than this group; run fanoutctl where at headquarters"
	case received && !o.Desired.KeptSince(h.GetGroup(), raw, followed(h)):
		s.State = "unknown"
		s.Reason = "the site has not received the last changes of the repository, so subscribe.keep may still leave this tag out"
	case !h.GetStarting() && received && (h.GetPendingFrom() == 0 || rec.GetRevision() < h.GetPendingFrom()):
		s.State, s.Digest = "delivered", want
		if s.Reason = desired.HeldReason(raw, rec); s.Reason != "" {
			s.State = "held"
		}
	case !IsSilent(h) && !h.GetStarting() && received:
		s.State, s.Since = "waiting", rec.GetPublishedAt()
		s.Reason = fmt.Sprintf("%d refs are pending there, more than the site reports one by one, so this one may be delivered; "+
			"fanoutctl why asks the site itself", h.GetPendingTotal())
	case IsSilent(h) && !HasReported(h):
		s.State, s.Reason = "unknown", cmp.Or(h.GetReason(), "the site has not reported yet")
	case IsSilent(h):
		s.State, s.Reason, s.Since = "waiting", "the site is unreachable", later(h.GetLastContact(),
			rec.GetPublishedAt())
	default:
		s.State, s.Reason, s.Since = "waiting", "the site has not received the record yet", rec.GetPublishedAt()
		if h.GetState() == "degraded" && h.GetReason() != "" {
			s.Reason += "; " + h.GetReason()
		}
	}
	if s.GetState() == "held" && desired.HeldReason(raw, rec) != "" {
		s.Held = newestRelease(raw)
		r := o.Node.Catalog().Rollout(raw.GetReleases()[len(raw.GetReleases())-1].GetRollout())
		if again != nil && (r != nil || o.Config.Headquarters()) {
			if here, t := rollout.Missed(o.Node.Catalog(), raw, r, h.GetGroup(), view.Group(h.GetGroup()).GetLabels(), again); t != nil {
				s.Reason, s.Trouble = here, t
			}
		}
	}
	return s
}

// FillReported sets what a site has reported of a ref.
func FillReported(s *adminv1.SiteRef, p *treev1.PendingRef) {
	s.State, s.Digest, s.Reason, s.Since = p.GetState(), p.GetDigest(), p.GetReason(), p.GetSince()
	s.BytesLeft, s.NextAttempt, s.Attempts = p.GetBytesLeft(), p.GetNextAttempt(), p.GetAttempts()
	s.Trouble = CorrectReported(s.GetSite(), p.GetReason(), p.GetTrouble())
	if causes.IsShadow(p.GetTrouble()) && p.GetTrouble().GetSummary() == "" { // one of many, without its texts
		if s.Reason = "would deliver " + s.GetWant(); s.GetWant() == "" {
			s.Reason = "would delete the tag"
		}
	}
	if p.GetDigestUnknown() {
		s.Reason += "; the tag shows another image"
	}
	if p.GetUnread() {
		s.State = "unknown"
	}
}

// later returns the later of two times: a site can't have waited for a record before it was published.
func later(x, y *timestamppb.Timestamp) *timestamppb.Timestamp {
	if x == nil || x.AsTime().Before(y.AsTime()) {
		return y
	}
	return x
}
