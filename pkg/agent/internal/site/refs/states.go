package refs

import (
	"cmp"

	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// The states of a ref that is not synced, as they appear in its report. A synced ref has no report.
//
//   - Waiting: the ref waits for an attempt, or for an event.
//   - Delivering: an attempt is running.
//   - Failed: the last attempt has failed, and will be repeated.
//   - Held: the tag may not move yet, because of a rollout or a freeze.
//   - Drifted and Accepted: the tag differs from its record, and stays so. Accepted means that this is allowed.
//   - Unpublished: this registry of headquarters has a push or a deletion that the catalog does not have yet.
//
// pkg/agent/DESIGN.md has the details.
const (
	Waiting     = string(states.Waiting)
	Delivering  = string(states.Delivering)
	Failed      = string(states.Failed)
	Held        = string(states.Held)
	Drifted     = string(states.Drifted)
	Accepted    = string(states.Accepted)
	Unpublished = string(states.Unpublished)
)

// transition is a change of a ref's state. Workers, the follower of the catalog and the sweep run
// concurrently, so the state that one of them has seen may be outdated. A transition therefore names the
// states in which it applies, and does nothing in any other state.
type transition struct {
	// from reports whether the transition applies in a state. The state of a synced ref is "".
	from func(state string) bool
	// to is the new state. If it is empty, a pending ref keeps its state, and a synced ref becomes Waiting.
	to string
	// skipped means that newer tags of the repository no longer wait for this ref. Normally, tags are put
	// oldest first.
	skipped bool
}

// These predicates are the values of transition.from.

func isAny(string) bool              { return true }
func isPending(state string) bool    { return state != "" }
func isDelivering(state string) bool { return state == Delivering }

// The transitions that do not start a wait.
var (
	// toPending makes a synced ref Waiting, and keeps the state of a pending ref.
	toPending = transition{from: isAny}
	// keepState only changes the report of a ref that is already pending.
	keepState = transition{from: isPending}
	// toDelivering starts an attempt.
	toDelivering = transition{from: isAny, to: Delivering}
)

// waits maps each event to the transition of a ref that begins to wait for the event. For example, a ref that
// waits for the end of a freeze (queue.Thaw) becomes Held. pkg/agent/DESIGN.md has the same table, with
// explanations.
var waits = map[queue.Event]transition{
	queue.Timeout:    keepState,
	queue.Recovery:   {from: isPending, to: Failed, skipped: true},
	queue.Registry:   {from: isPending, to: Failed},
	queue.Space:      {from: isPending, to: Failed, skipped: true},
	queue.Permit:     {from: isDelivering, to: Waiting},
	queue.Link:       {from: isDelivering, to: Waiting},
	queue.Member:     {from: isPending, to: Waiting, skipped: true},
	queue.OlderTags:  {from: isPending, to: Waiting},
	queue.Set:        {from: isAny, to: Waiting, skipped: true},
	queue.Thaw:       {from: isAny, to: Held},
	queue.RolloutEnd: {from: isAny, to: Held},
}

// apply makes a transition if the state of the ref allows it. It calls describe to change the other fields of
// the ref's report. describe gets a copy of the report that still has the old state, and runs while t.mu is
// held.
func (t *Table) apply(ref catalog.Ref, tr transition, describe func(*treev1.PendingRef)) {
	t.edit(ref, func(e *entry) {
		if tr.from(e.pending.GetState()) {
			e.pending = t.changedReport(ref, e.pending, describe)
			e.pending.State = cmp.Or(tr.to, e.pending.State)
			e.skipped = e.skipped || tr.skipped
		}
	})
}

// isLeftAsIs reports whether a state means that the tag is left as it is on purpose.
func isLeftAsIs(state string) bool { return state == Held || state == Drifted || state == Accepted }

// changedReport returns a copy of the report old to which change was applied. If old is nil, it starts with a
// new report in the state Waiting.
func (t *Table) changedReport(ref catalog.Ref, old *treev1.PendingRef, change func(*treev1.PendingRef)) *treev1.PendingRef {
	report := &treev1.PendingRef{Site: t.deps.Site, Repository: ref.Repository, Tag: ref.Tag, State: Waiting}
	if old == nil {
		report.Since = timestamppb.New(t.deps.Env.Now())
	} else {
		// The fields are copied by hand, because proto.Clone is too slow to run for each message of a transfer.
		report.Revision = old.Revision
		report.State = old.State
		report.Digest = old.Digest
		report.Reason = old.Reason
		report.Since = old.Since
		report.BytesLeft = old.BytesLeft
		report.NextAttempt = old.NextAttempt
		report.Attempts = old.Attempts
		report.Trouble = old.Trouble
		report.Refused = old.Refused
		report.Pushed = old.Pushed
		report.Ahead = old.Ahead
		report.ReasonSentence = old.ReasonSentence
	}

	change(report)

	// Drop the translatable form of the reason if it belongs to an earlier reason, or if the report's cause
	// (Trouble) already contains it.
	if report.ReasonSentence.GetText() != report.Reason || report.Trouble.GetSummary() == report.Reason {
		report.ReasonSentence = nil
	}
	return report
}
