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

// SiteRef returns the verdict, which is the state of a ref at a site, in the form that commands display. It
// adds a reason that explains the state to a person. If there is a problem, the field Trouble describes it, and
// suggests a fix.
func (v Verdict) SiteRef() *adminv1.SiteRef {
	out := &adminv1.SiteRef{Site: v.site.GetSite(), Group: v.site.GetGroup(), Want: v.Want}

	if v.Pending != nil && v.State != states.Delivered {
		FillReported(out, v.Pending)
	}
	out.State = string(v.State)
	out.Digest = v.Digest
	out.Purge = v.Purge

	// The site was asked what it serves. Asked means that it has checked its registry for the answer.
	if answer := v.answer; answer != nil {
		out.Confirmed = answer.Asked
		// The byte counts describe the image that the site has delivered, so they apply only if it still serves
		// that image, and the image is the wanted one.
		if ServedDigest(*answer) == answer.Digest && answer.Digest == v.Want {
			out.BytesReceived = answer.BytesReceived
			out.BytesSaved = answer.BytesSaved
		}
	}

	v.explainCause(out)
	if v.Cause == Purging || v.Cause == Answered {
		return out // these explanations are final
	}

	// For a tag that the group does not want, it matters most whether clients can still pull it. So replace
	// the reason if the tag is fetched on demand, or is a leftover that the site still serves.
	if onDemand := v.OnDemandReason(); onDemand != nil {
		SetReason(out, causes.Summary(onDemand))
	}
	if leftover := v.LeftoverProblem(); leftover != nil {
		SetProblem(out, leftover)
	}
	return out
}

// explainCause sets the reason or the problem that follows from the verdict's cause. For a ref that waits, it
// also sets since when.
func (v Verdict) explainCause(out *adminv1.SiteRef) {
	site := v.site
	published := v.record.GetPublishedAt()

	switch v.Cause {
	case None:
		SetReason(out, v.heldReason())
	case NotSelected:
		SetReason(out, causes.NotSelected(site.GetGroup(), v.record.GetTag()))
	case Cloned:
		SetProblem(out, causes.Cloned(site.GetReason()))
	case OtherHistory:
		SetProblem(out, causes.OtherHistory(site.GetGroup()))
	case Deleted:
		SetProblem(out, v.expiredProblem())
	case NewerRecords:
		SetReason(out, sentence.New("newer-records",
			"the site has newer records than this group; run fanoutctl where at headquarters"))
	case NoReport:
		SetReason(out, cmp.Or(causes.ReasonField(site), sentence.New("site-not-reported", "the site has not reported yet")))
	case Silent:
		if v.Pending != nil {
			SetReason(out, lastKnownReason(v.Pending))
			out.NextAttempt = nil
		} else {
			SetReason(out, sentence.New("site-unreachable", "the site is unreachable"))
			// The site can't have waited for the record before the record was published.
			out.Since = laterTime(site.GetLastContact(), published)
		}
	case NotReceived:
		reason := sentence.New("site-lacks-record", "the site has not received the record yet")
		if states.OfSite(site) == states.Degraded {
			reason = sentence.Join(reason, causes.ReasonField(site))
		}
		SetReason(out, reason)
		out.Since = published
	case Backlog:
		SetReason(out, sentence.New("backlog-unlisted", "%s refs are pending there, more than the site reports one by one, "+
			"so this one may be delivered; fanoutctl why asks the site itself", site.GetPendingTotal()))
		out.Since = published
	case LeftUnlisted:
		SetReason(out, sentence.New("left-unlisted", "the site leaves more refs as they are than it reports one by one, "+
			"so it may show another image; fanoutctl why asks the site itself"))
	case KeepUnsure:
		SetReason(out, sentence.New("keep-unsure", "the site has not received the last changes of the repository, "+
			"so subscribe.keep may still leave this tag out"))
	case Purging, Answered:
		SetProblem(out, v.problem)
		if v.reason != nil {
			SetReason(out, v.reason)
		}
	case NotSubscribed, NotKept, Listed, Unread, Relayed:
		// These causes add no reason of their own.
	}
}

// expiredProblem describes a ref whose tag headquarters has deleted.
func (v Verdict) expiredProblem() *treev1.Trouble {
	return causes.Expired(catalog.RefOf(v.record), catalog.Expired(v.record))
}

// SetReason sets the reason that explains why a ref has its state at a site.
func SetReason(s *adminv1.SiteRef, reason *sentence.Sentence) {
	s.Reason, s.ReasonSentence = sentence.Fields(reason)
}

// SetProblem sets the problem of a ref at a site, and makes the problem's summary the reason. problem may be
// nil.
func SetProblem(s *adminv1.SiteRef, problem *treev1.Trouble) {
	s.Reason = problem.GetSummary()
	s.ReasonSentence = nil
	s.Trouble = problem
}

// lastKnownReason returns the reason for a ref that was pending when its site stopped answering.
func lastKnownReason(p *treev1.PendingRef) *sentence.Sentence {
	state := sentence.State(p.GetState())
	if reason := causes.Reason(p); reason != nil {
		return sentence.New("last-known-because", "the site does not answer; last known: %s, %s", state, reason)
	}
	return sentence.New("last-known", "the site does not answer; last known: %s", state)
}

// FillReported copies a site's report of a pending ref into out. Callers also use it without a verdict, to
// describe a push that has no record yet.
func FillReported(out *adminv1.SiteRef, pending *treev1.PendingRef) {
	out.State = pending.GetState()
	out.Digest = pending.GetDigest()
	out.Since = pending.GetSince()
	out.BytesLeft = pending.GetBytesLeft()
	out.NextAttempt = pending.GetNextAttempt()
	out.Attempts = pending.GetAttempts()
	out.Trouble = CorrectReported(out.GetSite(), pending.GetReason(), pending.GetTrouble())

	reason := causes.ReasonField(pending)
	// A site in shadow mode with many differences reports them without their texts.
	if causes.IsShadow(pending.GetTrouble()) && pending.GetTrouble().GetSummary() == "" {
		reason = causes.ShadowAction(out.GetWant())
	}
	if pending.GetDigestUnknown() {
		reason = sentence.Join(reason, sentence.New("shows-another-image", "the tag shows another image"))
	}
	SetReason(out, reason)

	// Unread means that the agent could not read the tag from its registry at headquarters.
	if pending.GetUnread() {
		out.State = string(states.Unknown)
	}
}

// CorrectReported returns the problem that a site has reported for a ref, with one correction. An agent with
// an older version reports content as invalid when it merely does not support that content. If the reason
// shows this, the result advises an upgrade instead.
func CorrectReported(site, reason string, problem *treev1.Trouble) *treev1.Trouble {
	switch problem.GetCause() {
	case "content-invalid", "content-nowhere", "sources-unreachable":
		// Only these causes can hide an older version.
	default:
		return problem
	}

	older := transfer.OlderVersionIn(reason)
	if older == nil {
		return problem
	}
	older.Site = cmp.Or(older.Site, site)
	return causes.New(cause.OlderVersion, sentence.Quote(older.Error()), causes.Upgrade(older.Site))
}

// laterTime returns the later of two times, or y if x is nil.
func laterTime(x, y *timestamppb.Timestamp) *timestamppb.Timestamp {
	if x == nil || x.AsTime().Before(y.AsTime()) {
		return y
	}
	return x
}

// OnDemandReason describes a tag that the site fetches when a client pulls it, now or after a freeze. It
// returns nil for any other tag.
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
