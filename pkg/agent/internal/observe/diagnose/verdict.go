package diagnose

import (
	"cmp"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
)

// verdict finds the hop that keeps a ref from a site, and answers in one sentence.
type verdict struct {
	response *adminv1.WhyResponse
	epoch    string
	deleted  bool
	origin   string          // the site where the ref was pushed
	onlySite string          // the only site with the content, if it does not answer
	other    map[string]bool // groups whose catalog has another history
	// refused returns why the others refuse a site; nil: they don't, as far as is known.
	refused func(site string) *treev1.Trouble
	// recordProblem is Why.recordProblem. It may be nil.
	recordProblem func(*adminv1.WhyHop) *treev1.Trouble
}

// Answer sets the answer of a response, and takes its cause and its fix from a problem, which may be nil.
func Answer(r *adminv1.WhyResponse, answer *sentence.Sentence, t *treev1.Trouble) {
	r.Answer, r.AnswerSentence = sentence.Fields(fullStop(answer))
	r.Cause = t.GetCause()
	r.ExactCause = t.GetExactCause()
	setFix(r, causes.Fix(t))
}

func fullStop(s *sentence.Sentence) *sentence.Sentence { return sentence.New("full-stop", "%s.", s) }

func setFix(r *adminv1.WhyResponse, fix *sentence.Sentence) {
	r.Mend, r.MendSentence = sentence.Fields(fix)
}

// judge sets the state, the answer and the fix of the response.
func (v *verdict) judge() {
	last := v.last()
	v.response.State = last.GetState()
	answer, t := v.answer(last)
	Answer(v.response, answer, t)
}

// last returns the hop of the site itself.
func (v *verdict) last() *adminv1.WhyHop {
	hops := v.response.GetHops()
	return hops[len(hops)-1]
}

// answer returns the answer, and the problem behind it.
func (v *verdict) answer(last *adminv1.WhyHop) (*sentence.Sentence, *treev1.Trouble) {
	ref := v.response.GetRef()
	site := v.response.GetSite()
	t := last.GetTrouble()
	switch states.Of(last) {
	case states.NoRegistry:
		return sentence.New("answer-witness", "%s is a witness: it has no registry, so nothing is delivered to it", site), t
	case states.Unsubscribed, states.Expired:
		return sentence.New("answer-not-delivered", "%s is not delivered to %s: %s", ref, site, causes.Summary(t)), t
	case states.Unknown:
		return because(v.unknown(), cmp.Or(v.silentGroup(), t))
	}
	if stuck := v.recordStuck(); stuck != nil {
		return because(v.missing(), stuck)
	}
	switch states.Of(last) {
	case states.Unpublished:
		push := &treev1.PendingRef{
			Site:           site,
			Digest:         last.GetDigest(),
			Since:          last.GetSince(),
			Trouble:        t,
			Reason:         last.GetReason(),
			ReasonSentence: last.GetReasonSentence(),
		}
		return sentence.Join(overview.DescribePush(push), v.attempts(last)), t
	case states.Delivered:
		return v.delivered(last)
	case states.Held, states.Drifted, states.Accepted:
		return because(v.missing(), t)
	case states.Failed:
		if above := v.contentStuck(); above != nil && causes.IsSourceProblem(t) {
			return because(v.missing(), above)
		}
		return sentence.Join(sentence.Colon(v.missing(), causes.Summary(t)), v.attempts(last)), t
	case states.Delivering:
		return v.delivering(last)
	}
	if above := v.silentGroup(); above != nil && !last.GetLive() { // what the site last reported may be over
		return because(v.missing(), above)
	}
	return because(v.missing(), cmp.Or(t, causes.New("", cmp.Or(causes.ReasonField(last), causes.Queued()), nil)))
}

// because continues an answer with the summary of a problem.
func because(answer *sentence.Sentence, t *treev1.Trouble) (*sentence.Sentence, *treev1.Trouble) {
	return sentence.Colon(answer, causes.Summary(t)), t
}

// missing begins the answer if the site does not show what it should.
func (v *verdict) missing() *sentence.Sentence {
	ref := v.response.GetRef()
	site := v.response.GetSite()
	if v.deleted {
		return sentence.New("answer-still-there", "%s is deleted, but still at %s", ref, site)
	}
	return sentence.New("answer-missing", "%s is not at %s", ref, site)
}

// unknown begins the answer if the state of the site is not known.
func (v *verdict) unknown() *sentence.Sentence {
	ref := v.response.GetRef()
	site := v.response.GetSite()
	if v.deleted {
		return sentence.New("answer-unknown-deleted", "%s is deleted, but it is not known whether it is still at %s", ref, site)
	}
	return sentence.New("answer-unknown", "it is not known whether %s is at %s", ref, site)
}

func (v *verdict) delivered(last *adminv1.WhyHop) (*sentence.Sentence, *treev1.Trouble) {
	ref := v.response.GetRef()
	site := v.response.GetSite()
	t := last.GetTrouble()
	s := sentence.New("answer-delivered", "%s is at %s", ref, site)
	switch r := last.GetReceipt(); {
	case v.deleted:
		s = sentence.New("answer-deleted", "%s is deleted, and no longer at %s", ref, site)
	case r != nil && r.GetBytes() == 0:
		s = sentence.New("receipt-empty", "%s since %s: all its content was there already", s, overview.FormatTime(r.GetAt()))
	case r != nil:
		s = sentence.New("receipt", "%s since %s: %s came from %s",
			s, overview.FormatTime(r.GetAt()), phrase.Bytes(r.GetBytes()), strings.Join(r.GetSources(), ", "))
	case site == v.origin:
		s = sentence.New("at-origin", "%s, where it was pushed", s)
	}
	switch {
	case t.GetCause() == cause.NoPlatform:
		return sentence.New("answer-no-platform", "%s has nothing of %s that can be pulled: %s. Nothing is left to do",
			site, ref, causes.Summary(t)), t
	case t != nil:
		return sentence.New("unchecked", "%s, but that can't be checked now: %s", s, causes.Summary(t)), t
	case !last.GetLive() && last.GetAway() != "":
		return byLastReport(s, last), v.unreachable(site)
	case last.GetReason() != "" && last.GetDigest() != v.response.GetDigest():
		return but(s, causes.ReasonField(last)), nil
	case last.GetReason() != "":
		return sentence.New("and", "%s, and %s", s, causes.ReasonField(last)), nil
	}
	return s, nil
}

func but(s, objection *sentence.Sentence) *sentence.Sentence {
	return sentence.New("but", "%s, but %s", s, objection)
}

func (v *verdict) delivering(last *adminv1.WhyHop) (*sentence.Sentence, *treev1.Trouble) {
	site := v.response.GetSite()
	t := last.GetTrouble()
	s := sentence.New("answer-delivering", "%s is on its way to %s", v.response.GetRef(), site)
	if n := last.GetBytesLeft(); n > 0 {
		s = sentence.Colon(s, sentence.New("bytes-left", "%s are left", phrase.Bytes(n)))
	}
	switch b := last.GetBlob(); {
	case b.GetRate() > 0:
		s = sentence.Join(s, sentence.New("blob-arrives", "blob %s comes from %s at %s/s",
			digests.Short(b.GetDigest()), b.GetSource(), phrase.Bytes(b.GetRate())))
	case b != nil:
		if above := v.contentStuck(); above != nil {
			return sentence.New("nothing-arrives", "%s, but nothing arrives: %s", s, causes.Summary(above)), above
		}
		if step := states.DeltaSteps[b.GetDeltaStep()].Sentence; step != nil {
			s = sentence.Join(s, sentence.New("blob-waits", "blob %s: %s", digests.Short(b.GetDigest()), step))
		} else if b.GetSource() != "" {
			s = sentence.New("blob-requested", "%s, requested from %s", s, b.GetSource())
		}
	}
	if last.GetAhead() {
		s = sentence.Join(s, causes.ReasonField(last))
	}
	if last.GetAttempts() > 0 && t != nil {
		s = sentence.Join(s,
			sentence.New("failed-before", "it failed %s before: %s", times(last.GetAttempts()), causes.Summary(t)))
	}
	switch {
	case !last.GetLive() && last.GetAway() != "":
		return byLastReport(s, last), v.unreachable(site)
	case last.GetLive() && last.GetAttempts() == 0 && t != nil: // a problem of its registry
		return but(s, causes.Summary(t)), t
	}
	return s, nil
}

// purged replaces the answer about a deleted tag by the state of its purge, as where has it. While the tag is still there,
// or the site is away, the answer already says what the purge waits for.
func (v *verdict) purged(final status.Verdict, keptBy []string) {
	isExplained := final.Cause != status.Purging || v.last().GetAway() != ""
	if final.Purge == states.PurgeWaits && isExplained {
		return
	}
	r := v.response
	s := final.SiteRef()
	ref := r.GetRef()
	site := r.GetSite()
	t := s.GetTrouble()
	switch s.GetPurge() {
	case states.Purged:
		Answer(r, sentence.New("answer-purged", "%s is purged, and nothing of it is left at %s", ref, site), t)
	case states.PurgeAwaitsGC:
		Answer(r, sentence.New("answer-awaits-gc", "%s is purged and can't be pulled, but its layers are still at %s", ref, site), t)
		setFix(r, sentence.New("fix-awaits-gc",
			"run the garbage collection of that registry; the embedded registry does so by itself"))
	default:
		why := cmp.Or(causes.ReasonField(s), sentence.New("purge-not-reported", "the site has not reported the purge yet"))
		Answer(r, sentence.New("answer-purge-open", "%s is purged, but still at %s: %s", ref, site, why), t)
		if s.GetPurge() == states.PurgeKept && r.GetMend() == "" {
			setFix(r, sentence.New("fix-purge-kept", "purge what has the image, too: %s", strings.Join(keptBy, ", ")))
		}
	}
}

// addUnpublished begins the answer with the newest push that is not published, since that is mostly the one that the
// question is about.
func (v *verdict) addUnpublished() {
	w := v.response
	if len(w.GetUnpublished()) == 0 {
		return
	}
	p := w.GetUnpublished()[0]
	t := p.GetTrouble()
	push := fullStop(sentence.Join(overview.DescribePush(p), v.attempts(p)))
	answer := sentence.Of(w.GetAnswer(), w.GetAnswerSentence())
	fix := sentence.Of(w.GetMend(), w.GetMendSentence())
	switch {
	case p.GetReferrers():
		answer = sentence.New("answer-and-referrers", "%s But %s", answer, push)
		fix = sentence.Join(fix, causes.Fix(t))
	case p.GetSite() == w.GetSite():
		return // the answer is about it already
	default:
		answer = sentence.New("push-and-answer", "%s Of what is published: %s", push, answer)
		fix = sentence.Join(causes.Fix(t), fix)
	}
	w.Answer, w.AnswerSentence = sentence.Fields(answer)
	setFix(w, fix)
	if w.GetCause() == "" {
		w.Cause = t.GetCause()
		w.ExactCause = t.GetExactCause()
	}
}

// retried is a hop or a pending ref.
type retried interface {
	GetAttempts() uint32
	GetSince() *timestamppb.Timestamp
	GetNextAttempt() *timestamppb.Timestamp
}

// attempts describes the attempts at a site so far, and when the next one begins. It returns nil if none has failed.
func (v *verdict) attempts(h retried) *sentence.Sentence {
	if h.GetAttempts() == 0 {
		return nil
	}
	tried := sentence.New("tried", "tried %s since %s", times(h.GetAttempts()), overview.FormatTime(h.GetSince()))
	if h.GetNextAttempt() == nil {
		return tried
	}
	if wait := h.GetNextAttempt().AsTime().Sub(v.response.GetAsOf().AsTime()); wait > 0 {
		return sentence.New("again-in", "%s, again in %s", tried, wait.Round(time.Second))
	}
	return sentence.New("again-now", "%s, and again now", tried)
}

func times(n uint32) *sentence.Sentence {
	if n == 1 {
		return sentence.New("once", "once")
	}
	return sentence.New("times", "%s times", n)
}

// byLastReport marks an answer about a site that does not answer now.
func byLastReport(s *sentence.Sentence, h *adminv1.WhyHop) *sentence.Sentence {
	if h.GetLastContact() == nil {
		return sentence.New("by-last-report", "%s, by its last report", s)
	}
	return sentence.New("by-last-report-at", "%s, by its last report at %s", s, overview.FormatTime(h.GetLastContact()))
}
