package report

import (
	"time"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// This file determines the state of a site that has no errors. It also contains the texts about the site's
// pending refs, which are refs that differ from the catalog or whose push is not published yet.

// setState sets the state of a site in its report. reason may be nil.
func setState(h *treev1.SiteHealth, state states.Site, reason *sentence.Sentence) {
	h.State = string(state)
	h.Reason, h.ReasonSentence = sentence.Fields(reason)
}

// setProgress sets the state of a site that has no errors, according to the work that it still has to do.
func (r *Health) setProgress(h *treev1.SiteHealth, pending *Tally) {
	// Head is the newest revision of headquarters that the leader knows.
	lag := recovery.Lag(h.GetRevision(), r.Node.Roster().Head)
	switch {
	case r.Config.Witness():
		setState(h, states.Witness, nil /* reason */)
	case h.GetStarting():
		setState(h, states.SiteUnknown, sentence.New("starting", "the agent has just started, and reads the log of its group"))
	case pending.toDeliver > 0:
		reason := sentence.New("refs-to-deliver", "refs to deliver: %s", pending.toDeliver)
		// If a rule of a registry forbids pulling one of the images, report that, too.
		if _, p, ok := pending.forbidden.Min(); ok {
			reason = sentence.Join(reason, causes.Reason(p))
			h.Trouble = proto.CloneOf(p.GetTrouble())
		}
		setState(h, states.Syncing, reason)
	case pending.publishing.Len() > 0:
		ref, p, _ := pending.publishing.Min()
		setState(h, states.Syncing, describeUnpublished(ref, p, pending.publishing.Len()))
	case lag == 1: // like the next case, with a text in the singular
		setState(h, states.Behind, sentence.New("revision-behind", "%s revision behind", 1))
	case lag > 1:
		setState(h, states.Behind, sentence.New("revisions-behind", "%s revisions behind", lag))
	default:
		setState(h, states.Synced, nil /* reason */)
	}
}

// describeFailure describes n refs whose deliveries fail. first is the name of the first ref, and p is its
// report.
func describeFailure(first string, p *treev1.PendingRef, n int) *sentence.Sentence {
	retry := nextAttempt(p)
	if retry == nil && states.Of(p) == states.Delivering {
		retry = sentence.New("tried-now", "tried again now")
	}

	var others *sentence.Sentence
	if n > 1 {
		others = sentence.New("more-fail", "%s more fail", n-1)
	}
	return sentence.Join(sentence.Colon(first, causes.Reason(p)), retry, others)
}

// describeUnpublished describes n pushes that are not published. first is the name of the first ref, and p is
// its report.
func describeUnpublished(first string, p *treev1.PendingRef, n int) *sentence.Sentence {
	var what, others *sentence.Sentence
	switch {
	case p.GetUnread():
		// The registry does not let the agent read the ref.
		what = sentence.New("pushes-unknown", "newer pushes to %s are not known", first)
	case p.GetReferrers():
		what = sentence.New("unpublished-referrers", "new referrers of %s are not published", first)
	case p.GetDigest() == "":
		what = sentence.New("unpublished-deletion", "the deletion of %s is not published", first)
	default:
		what = sentence.New("unpublished-push", "a push to %s is not published", first)
	}

	if n > 1 {
		others = sentence.New("more", "%s more", n-1)
	}
	return sentence.Join(sentence.Colon(what, causes.Reason(p)), nextAttempt(p), others)
}

// nextAttempt returns a sentence with the time at which a ref is tried again. It returns nil if no attempt is
// scheduled, for example because one is running.
func nextAttempt(p *treev1.PendingRef) *sentence.Sentence {
	if p.GetNextAttempt() == nil {
		return nil
	}
	return sentence.New("next-attempt", "next attempt at %s", formatClock(p.GetNextAttempt().AsTime()))
}

// describeDrift describes n tags that somebody has changed or deleted at this site. first is the name of the
// first ref, and p is its report.
func describeDrift(first string, p *treev1.PendingRef, n int) *sentence.Sentence {
	if n == 1 {
		return sentence.New("ref-differs", "%s differs: %s", first, causes.Reason(p))
	}
	return sentence.New("refs-differ", "%s refs differ, such as %s: %s", n, first, causes.Reason(p))
}

// countLostPushes returns the number of this site's pushes that lost a conflict which is not resolved.
func (r *Health) countLostPushes() (n int) {
	for c := range r.Node.Catalog().AllConflicts() {
		if c.GetSite() == r.Config.Site {
			n++
		}
	}
	return n
}

// describeLost describes n pushes to this site that have lost a conflict.
func describeLost(n int) *sentence.Sentence {
	if n == 1 {
		return sentence.New("push-lost", "a push here lost a conflict that is not resolved: see 'fanoutctl conflicts'")
	}
	return sentence.New("pushes-lost", "%s pushes here lost conflicts that are not resolved: see 'fanoutctl conflicts'", n)
}

// formatClock formats the time of day in UTC.
func formatClock(t time.Time) string { return t.UTC().Format(time.TimeOnly) + " UTC" }
