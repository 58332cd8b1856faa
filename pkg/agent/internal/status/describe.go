package status

import (
	"cmp"
	"fmt"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// SiteRef returns a verdict as commands show it, with its reason.
func (v Verdict) SiteRef() *adminv1.SiteRef {
	h, published := v.site, v.record.GetPublishedAt()
	s := &adminv1.SiteRef{Site: h.GetSite(), Group: h.GetGroup(), Want: v.Want}
	if v.Pending != nil && v.State != states.Delivered {
		FillReported(s, v.Pending)
	}
	s.State, s.Digest = string(v.State), v.Digest
	explain := func(t *treev1.Trouble) { s.Reason, s.Trouble = t.GetSummary(), t }
	switch v.Cause {
	case None:
		s.Reason = v.heldReason()
	case NotSelected:
		s.Reason = "subscribe.tags of " + h.GetGroup() + " does not select the tag " + v.record.GetTag()
	case Cloned:
		explain(causes.Cloned(h.GetReason()))
	case OtherHistory:
		explain(causes.OtherHistory(h.GetGroup()))
	case Deleted:
		explain(causes.Expired(catalog.RefOf(v.record), catalog.Expired(v.record)))
	case NewerRecords:
		s.Reason = "the site has newer records than this group; run fanoutctl where at headquarters"
	case NoReport:
		s.Reason = cmp.Or(h.GetReason(), "the site has not reported yet")
	case Silent:
		if p := v.Pending; p != nil {
			s.Reason = strings.TrimSuffix("the site does not answer; last known: "+p.GetState()+", "+causes.Reason(p), ", ")
			s.NextAttempt = nil
		} else {
			s.Reason, s.Since = "the site is unreachable", later(h.GetLastContact(), published)
		}
	case NotReceived:
		s.Reason, s.Since = "the site has not received the record yet", published
		if states.OfSite(h) == states.Degraded && h.GetReason() != "" {
			s.Reason += "; " + h.GetReason()
		}
	case Backlog:
		s.Since = published
		s.Reason = fmt.Sprintf("%d refs are pending there, more than the site reports one by one, so this one may be delivered; "+
			"fanoutctl why asks the site itself", h.GetPendingTotal())
	case LeftUnlisted:
		s.Reason = "the site leaves more refs as they are than it reports one by one, so it may show another image; " +
			"fanoutctl why asks the site itself"
	case KeepUnsure:
		s.Reason = "the site has not received the last changes of the repository, so subscribe.keep may still leave this tag out"
	case NotSubscribed, NotKept, Listed, Unread:
	}
	return s
}

// FillReported sets what a site has reported of a ref. Alone, it describes a push that has no record yet.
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
		s.State = string(states.Unknown)
	}
}

// CorrectReported returns the problem that a site reported for a ref. A site with an older version calls content
// invalid that it only does not support; that is corrected.
func CorrectReported(site, reason string, t *treev1.Trouble) *treev1.Trouble {
	switch t.GetCause() {
	case "content-invalid", "content-nowhere", "sources-unreachable":
	default:
		return t
	}
	older := transfer.OlderVersionIn(reason)
	if older == nil {
		return t
	}
	older.Site = cmp.Or(older.Site, site)
	return causes.New(causes.CauseOlder, older.Error(), "upgrade the agent of "+older.Site)
}

// later returns the later of two times: a site can't have waited for a record before it was published.
func later(x, y *timestamppb.Timestamp) *timestamppb.Timestamp {
	if x == nil || x.AsTime().Before(y.AsTime()) {
		return y
	}
	return x
}
