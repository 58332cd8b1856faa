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

// answerBuilder finds the hop that keeps a ref from a site, and writes the answer of "fanoutctl why" into a
// response. The answer is one sentence, such as "shop/web:1.4 is not at gd-b: hq/gd is unreachable".
//
// A hop is the state of the ref at one group on the route to the site. The last hop is the site itself. A hop
// is Live if it has answered just now, and otherwise repeats its last report. Away is the reason why it does
// not answer.
//
// An answer comes with a Trouble, which is its cause together with a summary and a fix (Mend). The first
// argument of sentence.New is the key under which the sentence is translated.
type answerBuilder struct {
	response *adminv1.WhyResponse

	// epoch is the epoch of this agent's catalog.
	epoch string
	// deleted is true if the ref's record is a deletion.
	deleted bool
	// origin is the site at which the ref was pushed.
	origin string
	// silentSource is the only site that has the content, if that site does not answer. Otherwise it is empty.
	silentSource string
	// hasOtherHistory is true for the groups whose catalog has another history than this agent's catalog.
	hasOtherHistory map[string]bool

	// whyRefused returns why the other agents refuse a site, or nil if no refusal is known. The field may be nil.
	whyRefused func(site string) *treev1.Trouble
	// recordProblem returns the problem that keeps records from a hop, or nil if none is known. The field may
	// be nil.
	recordProblem func(*adminv1.WhyHop) *treev1.Trouble
}

// SetAnswer sets the answer of a response. trouble provides the response's cause and fix, and may be nil.
func SetAnswer(resp *adminv1.WhyResponse, answer *sentence.Sentence, trouble *treev1.Trouble) {
	resp.Answer, resp.AnswerSentence = sentence.Fields(fullStop(answer))
	resp.Cause = trouble.GetCause()
	resp.ExactCause = trouble.GetExactCause()
	setFix(resp, causes.Fix(trouble))
}

func fullStop(s *sentence.Sentence) *sentence.Sentence { return sentence.New("full-stop", "%s.", s) }

func setFix(r *adminv1.WhyResponse, fix *sentence.Sentence) {
	r.Mend, r.MendSentence = sentence.Fields(fix)
}

// build sets the state, the answer, the cause and the fix of the response.
func (b *answerBuilder) build() {
	last := b.lastHop()
	b.response.State = last.GetState()
	answer, t := b.answer(last)
	SetAnswer(b.response, answer, t)
}

// lastHop returns the hop of the site that the question is about.
func (b *answerBuilder) lastHop() *adminv1.WhyHop {
	hops := b.response.GetHops()
	return hops[len(hops)-1]
}

// answer returns the answer for the site's hop, and the cause behind that answer. The cause is nil if nothing
// is wrong.
func (b *answerBuilder) answer(last *adminv1.WhyHop) (*sentence.Sentence, *treev1.Trouble) {
	ref := b.response.GetRef()
	site := b.response.GetSite()
	trouble := last.GetTrouble()

	// In these states it does not matter how far the record has come.
	switch states.Of(last) {
	case states.NoRegistry:
		return sentence.New("answer-witness", "%s is a witness: it has no registry, so nothing is delivered to it",
			site), trouble
	case states.Unsubscribed, states.Expired:
		return sentence.New("answer-not-delivered", "%s is not delivered to %s: %s",
			ref, site, causes.Summary(trouble)), trouble
	case states.Unknown:
		return withReason(b.unknownPrefix(), cmp.Or(b.findSilentGroup(), trouble))
	}

	// If the record has not reached the site, the site's state is about an earlier record.
	if stuck := b.findRecordBlocker(); stuck != nil {
		return withReason(b.missingPrefix(), stuck)
	}

	switch states.Of(last) {
	case states.Unpublished:
		push := &treev1.PendingRef{
			Site:           site,
			Digest:         last.GetDigest(),
			Since:          last.GetSince(),
			Trouble:        trouble,
			Reason:         last.GetReason(),
			ReasonSentence: last.GetReasonSentence(),
		}
		return sentence.Join(overview.DescribePush(push), b.describeAttempts(last)), trouble
	case states.Delivered:
		return b.answerDelivered(last)
	case states.Held, states.Drifted, states.Accepted:
		return withReason(b.missingPrefix(), trouble)
	case states.Failed:
		return b.answerFailed(last)
	case states.Delivering:
		return b.answerDelivering(last)
	}
	return b.answerWaiting(last)
}

// answerFailed returns the answer and its cause for a site whose delivery has failed.
func (b *answerBuilder) answerFailed(last *adminv1.WhyHop) (*sentence.Sentence, *treev1.Trouble) {
	trouble := last.GetTrouble()

	// If the site failed to get the content from its source, a blocker at a hop above is the better explanation.
	if above := b.findContentBlocker(); above != nil && causes.IsSourceProblem(trouble) {
		return withReason(b.missingPrefix(), above)
	}
	answer := sentence.Colon(b.missingPrefix(), causes.Summary(trouble))
	return sentence.Join(answer, b.describeAttempts(last)), trouble
}

// answerWaiting returns the answer and its cause for a site that has the record, and waits to deliver it.
func (b *answerBuilder) answerWaiting(last *adminv1.WhyHop) (*sentence.Sentence, *treev1.Trouble) {
	// If the site could not be asked now, the reason that it last reported may be outdated. So prefer to name a
	// silent group above it.
	if above := b.findSilentGroup(); above != nil && !last.GetLive() {
		return withReason(b.missingPrefix(), above)
	}
	reason := cmp.Or(causes.ReasonField(last), causes.Queued())
	return withReason(b.missingPrefix(), cmp.Or(last.GetTrouble(), withoutCause(reason)))
}

// withReason appends the summary of a cause to an answer. It returns the new answer and the cause.
func withReason(answer *sentence.Sentence, t *treev1.Trouble) (*sentence.Sentence, *treev1.Trouble) {
	return sentence.Colon(answer, causes.Summary(t)), t
}

// missingPrefix returns the beginning of the answer for a site that does not serve what it should.
func (b *answerBuilder) missingPrefix() *sentence.Sentence {
	ref := b.response.GetRef()
	site := b.response.GetSite()
	if b.deleted {
		return sentence.New("answer-still-there", "%s is deleted, but still at %s", ref, site)
	}
	return sentence.New("answer-missing", "%s is not at %s", ref, site)
}

// unknownPrefix returns the beginning of the answer for a site whose state is not known.
func (b *answerBuilder) unknownPrefix() *sentence.Sentence {
	ref := b.response.GetRef()
	site := b.response.GetSite()
	if b.deleted {
		return sentence.New("answer-unknown-deleted", "%s is deleted, but it is not known whether it is still at %s",
			ref, site)
	}
	return sentence.New("answer-unknown", "it is not known whether %s is at %s", ref, site)
}

// answerDelivered returns the answer and its cause for a site that has applied the record.
func (b *answerBuilder) answerDelivered(last *adminv1.WhyHop) (*sentence.Sentence, *treev1.Trouble) {
	ref := b.response.GetRef()
	site := b.response.GetSite()
	trouble := last.GetTrouble()

	answer := b.describeArrival(last.GetReceipt())
	hasOtherImage := last.GetDigest() != b.response.GetDigest() // than the record asks for

	// Qualify that statement if the image can't be pulled, could not be checked now, or comes with a reason.
	switch {
	case trouble.GetCause() == cause.NoPlatform:
		return sentence.New("answer-no-platform", "%s has nothing of %s that can be pulled: %s. Nothing is left to do",
			site, ref, causes.Summary(trouble)), trouble
	case trouble != nil:
		return sentence.New("unchecked", "%s, but that can't be checked now: %s",
			answer, causes.Summary(trouble)), trouble
	case isOnlyReported(last):
		return byLastReport(answer, last), b.unreachableSite(site)
	case last.GetReason() != "" && hasOtherImage:
		return withObjection(answer, causes.ReasonField(last)), nil
	case last.GetReason() != "":
		return sentence.New("and", "%s, and %s", answer, causes.ReasonField(last)), nil
	}
	return answer, nil
}

// describeArrival describes since when the ref is at the site, and where it came from. The receipt is the site's note
// of the delivery. It is nil if the site does not know how the ref arrived.
func (b *answerBuilder) describeArrival(receipt *adminv1.Receipt) *sentence.Sentence {
	ref := b.response.GetRef()
	site := b.response.GetSite()
	if b.deleted {
		return sentence.New("answer-deleted", "%s is deleted, and no longer at %s", ref, site)
	}

	isThere := sentence.New("answer-delivered", "%s is at %s", ref, site)
	if receipt == nil {
		if site == b.origin {
			return sentence.New("at-origin", "%s, where it was pushed", isThere)
		}
		return isThere
	}
	if receipt.GetBytes() == 0 {
		return sentence.New("receipt-empty", "%s since %s: all its content was there already",
			isThere, overview.FormatTime(receipt.GetAt()))
	}
	return sentence.New("receipt", "%s since %s: %s came from %s",
		isThere, overview.FormatTime(receipt.GetAt()), phrase.Bytes(receipt.GetBytes()),
		strings.Join(receipt.GetSources(), ", "))
}

// isOnlyReported reports whether a hop repeats its last report because it does not answer.
func isOnlyReported(h *adminv1.WhyHop) bool { return !h.GetLive() && h.GetAway() != "" }

func withObjection(s, objection *sentence.Sentence) *sentence.Sentence {
	return sentence.New("but", "%s, but %s", s, objection)
}

// answerDelivering returns the answer and its cause for a site that is still receiving the content.
func (b *answerBuilder) answerDelivering(last *adminv1.WhyHop) (*sentence.Sentence, *treev1.Trouble) {
	site := b.response.GetSite()
	trouble := last.GetTrouble()

	answer := sentence.New("answer-delivering", "%s is on its way to %s", b.response.GetRef(), site)
	if n := last.GetBytesLeft(); n > 0 {
		answer = sentence.Colon(answer, sentence.New("bytes-left", "%s are left", phrase.Bytes(n)))
	}

	// Describe the blob that the site is waiting for.
	blob := last.GetBlob()
	switch {
	case blob.GetRate() > 0:
		answer = sentence.Join(answer, sentence.New("blob-arrives", "blob %s comes from %s at %s/s",
			digests.Short(blob.GetDigest()), blob.GetSource(), phrase.Bytes(blob.GetRate())))
	case blob != nil:
		if above := b.findContentBlocker(); above != nil {
			return sentence.New("nothing-arrives", "%s, but nothing arrives: %s", answer, causes.Summary(above)), above
		}
		answer = withIdleBlob(answer, blob)
	}

	// Ahead means that the site gets only the content for now. The reason explains why the tag does not move
	// yet.
	if last.GetAhead() {
		answer = sentence.Join(answer, causes.ReasonField(last))
	}
	hasFailedBefore := last.GetAttempts() > 0
	if hasFailedBefore && trouble != nil {
		answer = sentence.Join(answer, sentence.New("failed-before", "it failed %s before: %s",
			describeTimes(last.GetAttempts()), causes.Summary(trouble)))
	}

	switch {
	case isOnlyReported(last):
		return byLastReport(answer, last), b.unreachableSite(site)
	case last.GetLive() && !hasFailedBefore && trouble != nil:
		// No attempt has failed yet, so this is a known problem of the site's registry.
		return withObjection(answer, causes.Summary(trouble)), trouble
	}
	return answer, nil
}

// withIdleBlob adds to an answer what a blob is waiting for while none of its bytes arrive: a step of its delta
// transfer, or its source.
func withIdleBlob(answer *sentence.Sentence, blob *treev1.BlobProgress) *sentence.Sentence {
	if step := states.DeltaSteps[blob.GetDeltaStep()].Sentence; step != nil {
		return sentence.Join(answer, sentence.New("blob-waits", "blob %s: %s", digests.Short(blob.GetDigest()), step))
	}
	if blob.GetSource() != "" {
		return sentence.New("blob-requested", "%s, requested from %s", answer, blob.GetSource())
	}
	return answer
}

// setPurgeAnswer replaces the answer about a deleted tag with the state of its purge, which removes the image
// itself from the registries. verdict is about the site in question. keptBy lists the refs that still have the
// image.
func (b *answerBuilder) setPurgeAnswer(verdict status.Verdict, keptBy []string) {
	tagIsStillThere := verdict.Cause != status.Purging
	siteIsAway := b.lastHop().GetAway() != ""
	if verdict.Purge == states.PurgeWaits && (tagIsStillThere || siteIsAway) {
		return // the existing answer already explains why the purge waits
	}

	resp := b.response
	siteRef := verdict.SiteRef()
	ref := resp.GetRef()
	site := resp.GetSite()
	trouble := siteRef.GetTrouble()

	switch siteRef.GetPurge() {
	case states.Purged:
		SetAnswer(resp, sentence.New("answer-purged", "%s is purged, and nothing of it is left at %s", ref, site), trouble)
	case states.PurgeAwaitsGC:
		answer := sentence.New("answer-awaits-gc", "%s is purged and can't be pulled, but its layers are still at %s",
			ref, site)
		SetAnswer(resp, answer, trouble)
		setFix(resp, sentence.New("fix-awaits-gc",
			"run the garbage collection of that registry; the embedded registry does so by itself"))
	default:
		why := cmp.Or(causes.ReasonField(siteRef),
			sentence.New("purge-not-reported", "the site has not reported the purge yet"))
		answer := sentence.New("answer-purge-open", "%s is purged, but still at %s: %s", ref, site, why)
		SetAnswer(resp, answer, trouble)
		if siteRef.GetPurge() == states.PurgeKept && resp.GetMend() == "" {
			setFix(resp, sentence.New("fix-purge-kept", "purge what has the image, too: %s", strings.Join(keptBy, ", ")))
		}
	}
}

// addUnpublished adds the newest push of the ref that is not published yet to the answer and to the fix.
func (b *answerBuilder) addUnpublished() {
	resp := b.response
	if len(resp.GetUnpublished()) == 0 {
		return
	}

	pending := resp.GetUnpublished()[0]
	trouble := pending.GetTrouble()
	push := fullStop(sentence.Join(overview.DescribePush(pending), b.describeAttempts(pending)))
	answer := sentence.Of(resp.GetAnswer(), resp.GetAnswerSentence())
	fix := sentence.Of(resp.GetMend(), resp.GetMendSentence())

	switch {
	case pending.GetReferrers():
		// The push only adds referrers, such as signatures, so it is mentioned last.
		answer = sentence.New("answer-and-referrers", "%s But %s", answer, push)
		fix = sentence.Join(fix, causes.Fix(trouble))
	case pending.GetSite() == resp.GetSite():
		return // the answer is already about this push
	default:
		// The question is usually about the push, so it is mentioned first.
		answer = sentence.New("push-and-answer", "%s Of what is published: %s", push, answer)
		fix = sentence.Join(causes.Fix(trouble), fix)
	}

	resp.Answer, resp.AnswerSentence = sentence.Fields(answer)
	setFix(resp, fix)
	if resp.GetCause() == "" {
		resp.Cause = trouble.GetCause()
		resp.ExactCause = trouble.GetExactCause()
	}
}

// attemptInfo describes the failed attempts at a site. Hops and pending refs implement it.
type attemptInfo interface {
	GetAttempts() uint32
	GetSince() *timestamppb.Timestamp
	GetNextAttempt() *timestamppb.Timestamp
}

// describeAttempts describes the failed attempts at a site, and when the next attempt begins. It returns nil
// if no attempt has failed.
func (b *answerBuilder) describeAttempts(h attemptInfo) *sentence.Sentence {
	if h.GetAttempts() == 0 {
		return nil
	}

	tried := sentence.New("tried", "tried %s since %s",
		describeTimes(h.GetAttempts()), overview.FormatTime(h.GetSince()))
	if h.GetNextAttempt() == nil {
		return tried
	}
	wait := h.GetNextAttempt().AsTime().Sub(b.response.GetAsOf().AsTime())
	if wait > 0 {
		return sentence.New("again-in", "%s, again in %s", tried, wait.Round(time.Second))
	}
	return sentence.New("again-now", "%s, and again now", tried)
}

func describeTimes(n uint32) *sentence.Sentence {
	if n == 1 {
		return sentence.New("once", "once")
	}
	return sentence.New("times", "%s times", n)
}

// byLastReport adds to an answer that it is based on the last report of a site that does not answer now.
func byLastReport(s *sentence.Sentence, h *adminv1.WhyHop) *sentence.Sentence {
	if h.GetLastContact() == nil {
		return sentence.New("by-last-report", "%s, by its last report", s)
	}
	return sentence.New("by-last-report-at", "%s, by its last report at %s", s, overview.FormatTime(h.GetLastContact()))
}
