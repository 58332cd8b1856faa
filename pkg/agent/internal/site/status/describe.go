package status

import (
	"cmp"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// SiteRef returns a verdict as commands show it, with its reason.
func (v Verdict) SiteRef() *adminv1.SiteRef {
	h := v.site
	published := v.record.GetPublishedAt()
	s := &adminv1.SiteRef{Site: h.GetSite(), Group: h.GetGroup(), Want: v.Want}
	if v.Pending != nil && v.State != states.Delivered {
		FillReported(s, v.Pending)
	}
	s.State = string(v.State)
	s.Digest = v.Digest
	s.Purge = v.Purge
	if r := v.answer; r != nil {
		s.Confirmed = r.Asked
		if ServedDigest(*r) == r.Digest && r.Digest == v.Want {
			s.BytesReceived = r.BytesReceived
			s.BytesSaved = r.BytesSaved
		}
	}
	switch v.Cause {
	case None:
		SetReason(s, v.heldReason())
	case NotSelected:
		SetReason(s, causes.NotSelected(h.GetGroup(), v.record.GetTag()))
	case Cloned:
		SetProblem(s, causes.Cloned(h.GetReason()))
	case OtherHistory:
		SetProblem(s, causes.OtherHistory(h.GetGroup()))
	case Deleted:
		SetProblem(s, v.expired())
	case NewerRecords:
		SetReason(s, sentence.New("newer-records",
			"the site has newer records than this group; run fanoutctl where at headquarters"))
	case NoReport:
		SetReason(s, cmp.Or(causes.ReasonField(h), sentence.New("site-not-reported", "the site has not reported yet")))
	case Silent:
		if v.Pending != nil {
			SetReason(s, lastKnown(v.Pending))
			s.NextAttempt = nil
		} else {
			SetReason(s, sentence.New("site-unreachable", "the site is unreachable"))
			s.Since = later(h.GetLastContact(), published)
		}
	case NotReceived:
		reason := sentence.New("site-lacks-record", "the site has not received the record yet")
		if states.OfSite(h) == states.Degraded {
			reason = sentence.Join(reason, causes.ReasonField(h))
		}
		SetReason(s, reason)
		s.Since = published
	case Backlog:
		SetReason(s, sentence.New("backlog-unlisted", "%s refs are pending there, more than the site reports one by one, "+
			"so this one may be delivered; fanoutctl why asks the site itself", h.GetPendingTotal()))
		s.Since = published
	case LeftUnlisted:
		SetReason(s, sentence.New("left-unlisted", "the site leaves more refs as they are than it reports one by one, "+
			"so it may show another image; fanoutctl why asks the site itself"))
	case KeepUnsure:
		SetReason(s, sentence.New("keep-unsure", "the site has not received the last changes of the repository, "+
			"so subscribe.keep may still leave this tag out"))
	case Purging, Answered:
		SetProblem(s, v.problem)
		if v.reason != nil {
			SetReason(s, v.reason)
		}
		return s
	case NotSubscribed, NotKept, Listed, Unread, Relayed:
	}
	if t := v.OnDemandReason(); t != nil {
		SetReason(s, causes.Summary(t))
	}
	if t := v.LeftoverProblem(); t != nil {
		SetProblem(s, t)
	}
	return s
}

func (v Verdict) expired() *treev1.Trouble {
	return causes.Expired(catalog.RefOf(v.record), catalog.Expired(v.record))
}

// SetReason sets why a ref has its state at a site.
func SetReason(s *adminv1.SiteRef, reason *sentence.Sentence) {
	s.Reason, s.ReasonSentence = sentence.Fields(reason)
}

// SetProblem sets the problem of a ref at a site, and makes its summary the reason. t may be nil.
func SetProblem(s *adminv1.SiteRef, t *treev1.Trouble) {
	s.Reason = t.GetSummary()
	s.ReasonSentence = nil
	s.Trouble = t
}

// lastKnown returns the reason of a ref that was pending when its site fell silent.
func lastKnown(p *treev1.PendingRef) *sentence.Sentence {
	state := sentence.State(p.GetState())
	if reason := causes.Reason(p); reason != nil {
		return sentence.New("last-known-because", "the site does not answer; last known: %s, %s", state, reason)
	}
	return sentence.New("last-known", "the site does not answer; last known: %s", state)
}

// FillReported sets what a site has reported of a ref. Alone, it describes a push that has no record yet.
func FillReported(s *adminv1.SiteRef, p *treev1.PendingRef) {
	s.State = p.GetState()
	s.Digest = p.GetDigest()
	s.Since = p.GetSince()
	s.BytesLeft = p.GetBytesLeft()
	s.NextAttempt = p.GetNextAttempt()
	s.Attempts = p.GetAttempts()
	s.Trouble = CorrectReported(s.GetSite(), p.GetReason(), p.GetTrouble())
	reason := causes.ReasonField(p)
	if causes.IsShadow(p.GetTrouble()) && p.GetTrouble().GetSummary() == "" { // one of many, without its texts
		reason = causes.Would(s.GetWant())
	}
	if p.GetDigestUnknown() {
		reason = sentence.Join(reason, sentence.New("shows-another-image", "the tag shows another image"))
	}
	SetReason(s, reason)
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
	return causes.New(cause.Older, sentence.Quote(older.Error()), causes.Upgrade(older.Site))
}

// later returns the later of two times: a site can't have waited for a record before it was published.
func later(x, y *timestamppb.Timestamp) *timestamppb.Timestamp {
	if x == nil || x.AsTime().Before(y.AsTime()) {
		return y
	}
	return x
}

// OnDemandReason describes a tag that the site fetches for its clients, now or after a freeze. Otherwise it returns nil.
func (v Verdict) OnDemandReason() *treev1.Trouble {
	switch v.OnDemand {
	case desired.Available:
		return causes.New(cause.NotKept, sentence.New("on-demand", "on demand: the site fetches it when a client pulls it"),
			sentence.New("fix-on-demand", "to have it there while the link is down, pin it"))
	case desired.AfterFreeze:
		return causes.New(cause.NotKept,
			sentence.New("on-demand-frozen", "on demand after the freeze: the tag has changed since the group was frozen"),
			sentence.New("fix-on-demand-frozen", "wait for the end of the freeze, or end it with fanoutctl thaw"))
	default:
		return nil
	}
}
