package refs

import (
	"cmp"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// The states of a ref that is not synced, as the text in its report. A synced ref has no report.
const (
	Waiting     = string(states.Waiting)
	Delivering  = string(states.Delivering)
	Failed      = string(states.Failed)
	Held        = string(states.Held)
	Drifted     = string(states.Drifted)
	Accepted    = string(states.Accepted)
	Unpublished = string(states.Unpublished)
)

// isLeft reports whether a state means that the tag is left as it is on purpose.
func isLeft(state string) bool { return state == Held || state == Drifted || state == Accepted }

// report replaces the report of a ref by a changed copy. A synced ref starts as Waiting.
func (t *Table) report(ref catalog.Ref, change func(*treev1.PendingRef)) {
	t.edit(ref, func(e *entry) { e.pending = t.changed(ref, e.pending, change) })
}

// amend is report for a ref that is pending. It leaves a synced ref alone.
func (t *Table) amend(ref catalog.Ref, change func(*treev1.PendingRef)) {
	t.edit(ref, func(e *entry) {
		if e.pending != nil {
			e.pending = t.changed(ref, e.pending, change)
		}
	})
}

func (t *Table) changed(ref catalog.Ref, old *treev1.PendingRef, change func(*treev1.PendingRef)) *treev1.PendingRef {
	p := &treev1.PendingRef{Site: t.deps.Site, Repository: ref.Repository, Tag: ref.Tag, State: Waiting}
	if old == nil {
		p.Since = timestamppb.Now()
	} else { // proto.Clone is too slow for each message of a transfer
		p.Revision, p.State, p.Digest, p.Reason = old.Revision, old.State, old.Digest, old.Reason
		p.Since, p.BytesLeft, p.NextAttempt, p.Attempts = old.Since, old.BytesLeft, old.NextAttempt, old.Attempts
		p.Trouble, p.Refused, p.Pushed, p.Ahead = old.Trouble, old.Refused, old.Pushed, old.Ahead
	}
	change(p)
	return p
}

// Want makes a ref pending for a new record. An earlier failure stays listed until the next attempt. If the tag
// was left as it is for an earlier record, that is decided again for this one.
func (t *Table) Want(ref catalog.Ref, revision uint64) {
	t.report(ref, func(p *treev1.PendingRef) {
		if (isLeft(p.State) || causes.IsPullRule(p.Trouble)) && p.Revision < revision {
			p.State, p.Reason, p.Trouble = Waiting, "", nil // the content of the new record may not be here
			p.Attempts, p.NextAttempt, p.Refused = 0, nil, false
		}
		p.Revision = revision
	})
}

// Lack makes a ref pending because the registry does not show its record, although that is not new.
func (t *Table) Lack(ref catalog.Ref, revision uint64) {
	t.report(ref, func(p *treev1.PendingRef) { p.Revision = max(p.Revision, revision) })
}

// Wait moves a ref to Waiting, until other refs of its rollout can move too.
func (t *Table) Wait(ref catalog.Ref, revision uint64, reason string) {
	defer t.stepAside(ref)
	t.report(ref, func(p *treev1.PendingRef) {
		p.Revision, p.State, p.Reason, p.BytesLeft, p.NextAttempt = revision, Waiting, reason, 0, nil
		p.Trouble = causes.MovesTogether()
	})
}

// Begin moves a ref whose tag shows a digest to Delivering. The reason of the last failure stays until the
// attempt ends. The reason why the tag was left as it is goes.
func (t *Table) Begin(ref catalog.Ref, revision uint64, shows string) {
	t.report(ref, func(p *treev1.PendingRef) {
		if p.State != Failed && causes.IsPullRule(p.Trouble) && p.Revision == revision {
			return // it only asks again
		}
		if p.Attempts == 0 && p.State != Delivering {
			p.Reason, p.Trouble = "", nil
		}
		p.Revision, p.State, p.Digest, p.NextAttempt, p.Ahead = revision, Delivering, shows, nil, false
	})
}

// BeginAhead is Begin for content that is delivered before its tag may move, for a reason.
func (t *Table) BeginAhead(ref catalog.Ref, revision uint64, shows, reason string) {
	t.report(ref, func(p *treev1.PendingRef) {
		p.Revision, p.State, p.Digest = revision, Delivering, shows
		p.Reason, p.Trouble, p.NextAttempt, p.Ahead = reason, nil, nil, true
	})
}

// AwaitPlace moves a ref back to Waiting, because other deliveries use the link. Its bytes that are left stay known.
func (t *Table) AwaitPlace(ref catalog.Ref) {
	t.amend(ref, func(p *treev1.PendingRef) {
		if p.State == Delivering {
			p.State, p.Reason = Waiting, cmp.Or(p.Reason, causes.ErrNoPlace.Error())
		}
	})
}

// AwaitLink moves a ref back to Waiting, because a link is stopped. It keeps its bytes that are left, and stays in line.
func (t *Table) AwaitLink(ref catalog.Ref, why *treev1.Trouble) {
	t.amend(ref, func(p *treev1.PendingRef) {
		if p.State == Delivering {
			p.State, p.Reason, p.Trouble, p.Attempts = Waiting, why.GetSummary(), why, 0
		}
	})
}

// SetBytesLeft sets how many bytes a delivery still has to fetch.
func (t *Table) SetBytesLeft(ref catalog.Ref, n int64) {
	t.amend(ref, func(p *treev1.PendingRef) { p.BytesLeft = n })
}

// ClearRefused notes that the registry accepts content of a ref again.
func (t *Table) ClearRefused(ref catalog.Ref) {
	if t.Pending(ref).GetRefused() {
		t.amend(ref, func(p *treev1.PendingRef) { p.Refused = false })
	}
}

// Failure describes an attempt that failed.
type Failure struct {
	Err      error
	Cause    *treev1.Trouble
	Attempts int // in a row
	Next     time.Time
}

// Fail moves a pending ref to Failed, and notes the failure for its unpublished push. If only a referrer is
// missing, the image is as it should be.
func (t *Table) Fail(ref catalog.Ref, f Failure) {
	defer t.stepAside(ref)
	describe := func(p *treev1.PendingRef) {
		p.Reason, p.Trouble = wording.Error(f.Err), f.Cause
		p.Attempts, p.NextAttempt = uint32(f.Attempts), timestamppb.New(f.Next)
	}
	t.edit(ref, func(e *entry) { e.push = e.push.with(describe) })
	if out := new(causes.LeftOutError); errors.As(f.Err, &out) {
		t.Done(ref, out.Revision)
		return
	}
	t.amend(ref, func(p *treev1.PendingRef) {
		describe(p)
		p.State, p.Refused = Failed, errors.As(f.Err, new(*registry.Error))
	})
}

// Advise replaces the advice of a ref that is pending for a cause.
func (t *Table) Advise(ref catalog.Ref, cause, fix string) {
	t.amend(ref, func(p *treev1.PendingRef) {
		if causes.Exact(p.GetTrouble()) == cause {
			p.Trouble = proto.CloneOf(p.GetTrouble())
			p.Trouble.Mend = fix
		}
	})
}

// Difference describes a tag that is left as it is, although its record differs.
type Difference struct {
	State  string // Held, Drifted or Accepted
	Shows  string // the digest of the tag; empty: it does not exist
	Reason string
	Cause  *treev1.Trouble
	Pushed bool // the tag was changed here during a rollout
}

// Leave moves a ref to the state of a difference from a revision.
func (t *Table) Leave(ref catalog.Ref, revision uint64, d Difference) {
	t.report(ref, func(p *treev1.PendingRef) {
		p.Revision, p.State, p.Digest, p.Reason, p.Trouble = revision, d.State, d.Shows, d.Reason, d.Cause
		p.BytesLeft, p.Attempts, p.NextAttempt, p.Refused, p.Pushed = 0, 0, nil, false, d.Pushed
	})
}

// Done notes that the tag shows what a revision asks for. Mostly the ref is then synced. But it stays pending
// while content for a later wave is missing, and while the registry does not serve the image. It is Held while the
// group waits for the newest release, and Accepted while foreign layers are missing.
func (t *Table) Done(ref catalog.Ref, revision uint64) {
	raw, rec := t.deps.Desired.Record(ref)
	staged := len(raw.GetReleases()) > 0 && !catalog.Optional(raw) && t.deps.Desired.Keeps(ref)
	if staged && !t.HasAhead(raw) {
		return
	}
	shows, current := catalog.TagDigest(rec), raw.GetRevision() == revision
	if shows != "" && t.Unserved(ref) == shows {
		t.report(ref, func(p *treev1.PendingRef) { p.Revision, p.Digest = max(p.Revision, revision), shows })
		return
	}
	if reason := desired.HeldReason(raw, rec); staged && current && reason != "" {
		t.Leave(ref, revision, Difference{State: Held, Shows: shows, Reason: reason, Cause: causes.Held(raw)})
		return
	}
	t.Dismiss(ref, revision)
	if l := t.get(ref).lacking; l != nil && l.digest == shows && current {
		t.Leave(ref, revision, l.difference())
		t.deps.Queue.Later(queue.KeyOf(ref), LayersRetry)
	}
}

// Dismiss makes a ref synced because this site has nothing to do for a revision. The ref stays pending if a
// later revision is wanted.
func (t *Table) Dismiss(ref catalog.Ref, revision uint64) {
	t.edit(ref, func(e *entry) {
		if e.pending.GetRevision() <= revision {
			e.pending = nil
		}
	})
}

// Drop makes a ref synced if it has no record. An attempt may have made it pending again just after Retain.
func (t *Table) Drop(ref catalog.Ref) {
	t.edit(ref, func(e *entry) {
		if raw, _ := t.deps.Desired.Record(ref); raw == nil {
			e.pending = nil
		}
	})
}

// Retain ends the deliveries and forgets the progress of the refs that are not in a catalog, after that was replaced.
func (t *Table) Retain(snap *catalog.Snapshot) {
	t.editAll(func(ref catalog.Ref, e *entry) {
		if _, ok := snap.Get(ref); !ok {
			e.interrupt()
			e.pending, e.ahead, e.lacking, e.standby, e.dispute = nil, 0, nil, nil, nil
		}
	})
}

// Parked is a set of events for which a ref waits outside of the queue.
type Parked uint8

// The events.
const (
	// UntilThaw is any change of the freezes.
	UntilThaw Parked = 1 << iota
	// UntilRolloutEnds is the end of the ref's rollout.
	UntilRolloutEnds
	// untilFirst is when the ref is the first of its repository in the line.
	untilFirst
)

// Park lets a ref wait for an event.
func (t *Table) Park(ref catalog.Ref, until Parked) {
	t.edit(ref, func(e *entry) { e.parked |= until })
}

// Unpark queues the refs that wait for an event, and for which it has happened.
func (t *Table) Unpark(event Parked, happened func(catalog.Ref) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for ref := range t.parked[event] {
		if happened(ref) {
			t.editLocked(ref, func(e *entry) { e.parked &^= event })
			t.deps.Queue.Add(queue.KeyOf(ref))
		}
	}
}

// Reach notes that every record up to a revision is either delivered or pending, among those that the group
// has received. received is nil if the group has received all that it subscribes to.
func (t *Table) Reach(revision uint64, received *catalogv1.Scope) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.endReceiving()
	beyond := t.deferred.report(revision)
	if beyond != nil {
		revision = min(revision, t.deferred.below)
	}
	if revision != t.revision || received != t.received || !proto.Equal(beyond, t.beyond) {
		t.revision, t.received, t.beyond = revision, received, beyond
		t.deps.Report.Set()
	}
}

// Reached returns the revision up to which every record is either delivered or pending.
func (t *Table) Reached() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.revision
}

// Covers returns the part of the group's subscription that Reached covers; nil: all of it.
func (t *Table) Covers() *catalogv1.Scope {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.received
}

// Pending returns the report of a ref, or nil if it is synced. The result never changes.
func (t *Table) Pending(ref catalog.Ref) *treev1.PendingRef { return t.get(ref).pending }
