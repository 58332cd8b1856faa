package report

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/setup"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/view"
)

// This file finds the state of a site, and the reason for it.

func setState(h *treev1.SiteHealth, state states.Site, reason *sentence.Sentence) {
	h.State = string(state)
	h.Reason, h.ReasonSentence = sentence.Fields(reason)
}

// setSiteProblem sets the state if something is wrong with the site as a whole.
func (r *Health) setSiteProblem(h *treev1.SiteHealth, regErr error) bool {
	diskErr, suspended := r.Node.DiskTrouble(), r.Boot.Problem()
	var reason *sentence.Sentence
	switch {
	case r.Node.Removed():
		reason = sentence.Quote(r.Node.RemovedReason())
	case r.Node.Estranged() != "":
		reason = sentence.Quote(r.Node.Estranged())
	case suspended != nil && diskErr == nil:
		h.Trouble, reason = suspended, causes.Summary(suspended)
		if regErr != nil && !r.Config.Witness() {
			h.OtherTroubles = append(h.OtherTroubles, proto.CloneOf(r.Explainer.ExplainWithError(regErr)))
		}
	case r.Config.Raft.Standby && r.Issuer.StandbyProblem() != nil:
		reason = r.Issuer.StandbyProblem()
	case r.Config.Witness() && diskErr == nil:
		setState(h, states.Witness, nil)
		return true
	case regErr != nil:
		h.Trouble = r.Explainer.ExplainWithError(regErr)
		retry := sentence.New("asked-each-second", "asked again every second")
		if e := new(registry.Error); errors.As(regErr, &e) && !e.NextLogin.IsZero() {
			retry = sentence.New("next-login", "next try at %s", clock(e.NextLogin))
		}
		reason = sentence.Join(causes.Summary(h.GetTrouble()), retry)
	case diskErr != nil:
		h.Trouble = r.Explainer.ExplainWithError(diskErr)
		reason = sentence.New("raft-log-fails", "raft log: %s; written again every second", causes.Summary(h.GetTrouble()))
	case h.GetStarting(): // the settings may be out of date
		return false
	case setup.IgnoresTags(r.Config, r.Desired) != "":
		reason = sentence.New("tags-ignored", "subscribe.tags is set, but the agent of %s is too old for it, so the group "+
			"may get all tags; upgrade that agent", setup.IgnoresTags(r.Config, r.Desired))
	case r.Desired.SubscriptionLoss() != nil:
		h.Trouble = causes.SubscriptionWaits(r.Desired.SubscriptionLoss())
		reason = causes.Summary(h.GetTrouble())
	case setup.DifferentSetting(r.Config, r.Desired) != "":
		reason = sentence.New("configuration-differs", "the configuration differs from the group's settings in %s; set it "+
			"to the same at all members, and restart them", setup.DifferentSetting(r.Config, r.Desired))
	default:
		return false
	}
	setState(h, states.Degraded, reason)
	return true
}

// setPendingProblem sets the state if refs fail, or if something waits for a decision.
func (r *Health) setPendingProblem(h *treev1.SiteHealth, pending *Tally, sweepErr error, nextSweep time.Time) bool {
	purge := slices.IndexFunc(h.GetPurges().GetOpen(), func(p *treev1.OpenPurge) bool {
		return p.GetTrouble() != nil && p.GetState() != view.PurgeKept // a site must keep what a published tag needs
	})
	state := states.Degraded
	var reason *sentence.Sentence
	switch doubt := r.Env.ClockDoubt(); {
	case purge >= 0:
		h.Trouble = h.GetPurges().GetOpen()[purge].GetTrouble()
		reason = sentence.New("purged-image-stays", "a purged image is still here: %s", causes.Summary(h.GetTrouble()))
	case pending.failed.Len() > 0:
		id, p, _ := pending.failed.Min()
		reason, h.Trouble = describeFailure(id, p, pending.failed.Len()), causes.PendingProblem(p)
		h.OtherTroubles = otherRefusals(pending, causes.Exact(h.GetTrouble()))
	case pending.refused.Len() > 0:
		id, p, _ := pending.refused.Min()
		reason, h.Trouble = describeUnpublished(id, p, pending.refused.Len()), causes.PendingProblem(p)
	case sweepErr != nil:
		h.Trouble = r.Explainer.ExplainWithError(sweepErr)
		reason = sentence.New("sweep-fails", "sweep: %s; next attempt at %s", r.Explainer.Describe(sweepErr), clock(nextSweep))
	case h.GetStarting(): // the catalog may be out of date
		return false
	case r.Publisher.HeldDeletions() > 0:
		reason = sentence.New("deletions-wait", "deletions here that wait for approval: %s; see 'fanoutctl deletions list' "+
			"and publish.deleteLimit", r.Publisher.HeldDeletions())
		h.Trouble = causes.New(cause.Deletion, reason, nil)
	case r.lostPushes() > 0:
		state, reason = states.Conflict, describeLost(r.lostPushes())
	case doubt != nil:
		h.Trouble = causes.Clock(r.Config.Site, doubt)
		reason = causes.Summary(h.GetTrouble())
	default:
		return false
	}
	setState(h, state, reason)
	return true
}

// setProgress sets the state if nothing is wrong.
func (r *Health) setProgress(h *treev1.SiteHealth, pending *Tally) {
	head := r.Node.Roster().Head
	newerSettings := causes.NewerSettings(r.Node.Catalog(), r.Config.Group)
	switch {
	case h.GetStarting():
		setState(h, states.SiteUnknown, sentence.New("starting", "the agent has just started, and reads the log of its group"))
	case pending.todo > 0:
		reason := sentence.New("refs-to-deliver", "refs to deliver: %s", pending.todo)
		if _, p, ok := pending.forbidden.Min(); ok {
			reason, h.Trouble = sentence.Join(reason, causes.Reason(p)), p.GetTrouble()
		}
		setState(h, states.Syncing, reason)
	case pending.publishing.Len() > 0:
		id, p, _ := pending.publishing.Min()
		setState(h, states.Syncing, describeUnpublished(id, p, pending.publishing.Len()))
	case pending.drifted.Len() > 0:
		id, p, _ := pending.drifted.Min()
		h.Trouble = causes.PendingProblem(p)
		setState(h, states.Degraded, describeDrift(id, p, pending.drifted.Len()))
	case newerSettings != nil:
		h.Trouble = newerSettings
		setState(h, states.Degraded, causes.Summary(newerSettings))
	case h.GetRevision()+1 == head:
		setState(h, states.Behind, sentence.New("revision-behind", "%s revision behind", 1))
	case h.GetRevision() < head:
		setState(h, states.Behind, sentence.New("revisions-behind", "%s revisions behind", head-h.GetRevision()))
	default:
		setState(h, states.Synced, nil)
	}
}

// maxOtherRefusals bounds the causes that a site reports beside that of its state.
const maxOtherRefusals = 4

// otherRefusals returns a problem for each further cause for which the registry refuses refs. Each needs a fix of its own.
func otherRefusals(pending *Tally, reported string) (others []*treev1.Trouble) {
	for _, cause := range slices.Sorted(maps.Keys(pending.byRefusal)) {
		ref, p, found := pending.byRefusal[cause].Min()
		if found && cause != reported && len(others) < maxOtherRefusals {
			others = append(others, causes.New(cause, sentence.Colon(ref, causes.Reason(p)), causes.Fix(p.GetTrouble())))
		}
	}
	return others
}

// starts has the time at which each cause in the last report began. A site can stay degraded while its causes change.
type starts map[string]*timestamppb.Timestamp

// date sets the start of each problem of a report, and returns the starts for the next one.
func (earlier starts) date(h *treev1.SiteHealth, now time.Time) starts {
	current := starts{}
	h.Trouble = proto.CloneOf(h.GetTrouble()) // other parts may share it
	for _, t := range append([]*treev1.Trouble{h.GetTrouble()}, h.GetOtherTroubles()...) {
		if t != nil {
			t.Since = cmp.Or(earlier[causes.Exact(t)], timestamppb.New(now))
			current[causes.Exact(t)] = t.GetSince()
		}
	}
	return current
}

// describeFailure describes the first of n refs that fail.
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

// describeUnpublished describes the first of n pushes that are not published.
func describeUnpublished(first string, p *treev1.PendingRef, n int) *sentence.Sentence {
	var what, others *sentence.Sentence
	switch {
	case p.GetUnread():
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

// nextAttempt says when a ref is tried again. It returns nil while an attempt is running.
func nextAttempt(p *treev1.PendingRef) *sentence.Sentence {
	if p.GetNextAttempt() == nil {
		return nil
	}
	return sentence.New("next-attempt", "next attempt at %s", clock(p.GetNextAttempt().AsTime()))
}

func describeDrift(first string, p *treev1.PendingRef, n int) *sentence.Sentence {
	if n == 1 {
		return sentence.New("ref-differs", "%s differs: %s", first, causes.Reason(p))
	}
	return sentence.New("refs-differ", "%s refs differ, such as %s: %s", n, first, causes.Reason(p))
}

// lostPushes returns the number of this site's pushes that lost a conflict which is not resolved.
func (r *Health) lostPushes() (n int) {
	for c := range r.Node.Catalog().AllConflicts() {
		if c.GetSite() == r.Config.Site {
			n++
		}
	}
	return n
}

func describeLost(n int) *sentence.Sentence {
	if n == 1 {
		return sentence.New("push-lost", "a push here lost a conflict that is not resolved: see 'fanoutctl conflicts'")
	}
	return sentence.New("pushes-lost", "%s pushes here lost conflicts that are not resolved: see 'fanoutctl conflicts'", n)
}

func clock(t time.Time) string { return t.UTC().Format(time.TimeOnly) + " UTC" }
