package refs

import (
	"cmp"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file has the changes of a ref's state during a delivery. The usual sequence is:
//
//	Want    a new record has arrived     synced     -> Waiting
//	Begin   a worker starts an attempt   Waiting    -> Delivering
//	Done    the tag matches the record   Delivering -> synced
//
// An attempt can also end with Fail, after which it is retried, or with Leave, if the tag stays different from
// its record on purpose.
//
// t.apply makes such a change: it takes the ref to its next state, and lets a function edit the ref's report.
//
// In a ref's report, Trouble is the cause of the delay, and Trouble.Mend is the suggested fix. Refused means
// that the registry has made the last attempt fail. Ahead means that only the content is being fetched, and
// the tag does not move yet.

// Want makes a ref pending for a new record with the given revision. An earlier failure stays in its report
// until the next attempt.
func (t *Table) Want(ref catalog.Ref, revision uint64) {
	t.apply(ref, toPending, func(p *treev1.PendingRef) {
		// Two outcomes apply only to the earlier record: that the tag was left as it is, and that a rule of
		// the registry refused its pull. Clear them for the new record.
		mustDecideAgain := isLeftAsIs(p.State) || causes.IsPullRule(p.Trouble)
		if mustDecideAgain && p.Revision < revision {
			p.State = Waiting
			p.Reason = ""
			p.Trouble = nil // this site may not have the content of the new record
			p.Attempts = 0
			p.NextAttempt = nil
			p.Refused = false
		}
		p.Revision = revision
	})
}

// WantAgain makes a ref pending for a record that is not new, because the registry does not match that record.
func (t *Table) WantAgain(ref catalog.Ref, revision uint64) {
	t.apply(ref, toPending, func(p *treev1.PendingRef) { p.Revision = max(p.Revision, revision) })
}

// Begin moves a ref to Delivering when an attempt starts. observed is the digest that its tag points to. The
// reason of the last failure stays in the report until the attempt ends. Any other reason, such as why the tag
// was left as it is, is cleared.
func (t *Table) Begin(ref catalog.Ref, revision uint64, observed string) {
	// If the ref only waits for a rule of the registry to allow pulls, the attempt just asks the registry again. Its report
	// does not change for that.
	pending := t.Pending(ref)
	waitsForPullRule := pending.GetState() != Failed && causes.IsPullRule(pending.GetTrouble())
	if waitsForPullRule && pending.GetRevision() == revision {
		return
	}

	t.apply(ref, toDelivering, func(p *treev1.PendingRef) {
		hasFailed := p.Attempts > 0
		isRunningAlready := p.State == Delivering
		if !hasFailed && !isRunningAlready {
			p.Reason = ""
			p.Trouble = nil
		}
		p.Revision = revision
		p.Digest = observed
		p.NextAttempt = nil
		p.Ahead = false
	})
}

// BeginAhead is like Begin, for a delivery that only fetches the content ahead of the tag. reason explains why
// the tag may not move yet.
func (t *Table) BeginAhead(ref catalog.Ref, revision uint64, observed string, reason *sentence.Sentence) {
	t.apply(ref, toDelivering, func(p *treev1.PendingRef) {
		p.Revision = revision
		p.Digest = observed
		p.Reason, p.ReasonSentence = sentence.Fields(reason)
		p.Trouble = nil
		p.NextAttempt = nil
		p.Ahead = true
	})
}

// SetBytesLeft sets how many bytes a delivery still has to fetch.
func (t *Table) SetBytesLeft(ref catalog.Ref, n int64) {
	if delivery := t.get(ref).delivery; delivery != nil {
		delivery.setBytesLeft(n)
	}
	t.apply(ref, keepState, func(p *treev1.PendingRef) { p.BytesLeft = n })
}

// NoteStored notes that the registry has just stored a complete new image.
func (t *Table) NoteStored() {
	now := t.deps.Env.Now()
	t.imageStoredAt.Store(&now)
	t.deps.Queue.NoteProgress()
}

// HasStoredSince reports whether the registry has stored a complete new image after the given time.
func (t *Table) HasStoredSince(since time.Time) bool {
	at := t.imageStoredAt.Load()
	return at != nil && at.After(since)
}

// ClearRefused notes that the registry accepts content of a ref again.
func (t *Table) ClearRefused(ref catalog.Ref) {
	if t.Pending(ref).GetRefused() {
		t.apply(ref, keepState, func(p *treev1.PendingRef) { p.Refused = false })
	}
}

// Failure describes an attempt that failed.
type Failure struct {
	// Err is the error of the attempt.
	Err error
	// Cause explains the error to an operator.
	Cause *treev1.Trouble
	// Attempts is the number of consecutive failed attempts.
	Attempts int
	// NextAttempt is when the ref is tried again.
	NextAttempt time.Time
	// For is queue.Registry or queue.Space if the ref waits for that event. It is 0 if the failure concerns
	// only this ref.
	For queue.Event
}

// Fail moves a pending ref to Failed. If the ref has an unpublished change, the failure is added to that
// report, too. After a *causes.LeftOutError, the ref is done instead.
func (t *Table) Fail(ref catalog.Ref, failure Failure) {
	describe := func(p *treev1.PendingRef) {
		p.Reason = wording.Error(failure.Err)
		p.Trouble = failure.Cause
		p.Attempts = uint32(failure.Attempts)
		p.NextAttempt = timestamppb.New(failure.NextAttempt)
	}
	t.edit(ref, func(e *entry) { e.unpublished = e.unpublished.with(describe) })

	// If only referrers, such as signatures, were left out, the image itself is as it should be. So the ref is
	// done, and newer tags do not wait for it.
	var leftOut *causes.LeftOutError
	if errors.As(failure.Err, &leftOut) {
		t.Done(ref, leftOut.Revision)
		t.edit(ref, func(e *entry) { e.skipped = true })
		return
	}

	noRoom := errors.As(failure.Err, new(*causes.NoRoomError))
	// A failure that concerns only this ref waits for queue.Recovery. The map waits has the change of state for
	// each event that a ref can wait for.
	event := cmp.Or(failure.For, queue.Recovery)
	t.apply(ref, waits[event], func(p *treev1.PendingRef) {
		describe(p)
		p.Refused = noRoom || errors.As(failure.Err, new(*registry.Error))
	})
	t.edit(ref, func(e *entry) { e.lacksDiskRoom = noRoom })
}

// SetFix replaces the suggested fix in the report of a ref, if the ref is pending with the given cause.
func (t *Table) SetFix(ref catalog.Ref, cause string, fix *sentence.Sentence) {
	t.apply(ref, keepState, func(p *treev1.PendingRef) {
		if causes.Exact(p.GetTrouble()) == cause {
			p.Trouble = proto.CloneOf(p.GetTrouble())
			p.Trouble.Mend, p.Trouble.MendSentence = sentence.Fields(fix)
		}
	})
}

// Difference describes a tag that is left as it is on purpose, although it differs from its record.
type Difference struct {
	// State is Held, Drifted or Accepted.
	State string
	// Digest is the digest that the tag points to. It is empty if the tag does not exist.
	Digest string
	// Reason and Cause explain the difference to an operator.
	Reason string
	Cause  *treev1.Trouble
}

// Leave notes that the tag of a ref is left as it is, although it differs from the record with the given
// revision. It moves the ref to diff.State.
func (t *Table) Leave(ref catalog.Ref, revision uint64, diff Difference) {
	t.apply(ref, transition{from: isAny, to: diff.State}, func(p *treev1.PendingRef) {
		p.Revision = revision
		p.Digest = diff.Digest
		p.Reason = diff.Reason
		p.Trouble = diff.Cause
		p.BytesLeft = 0
		p.Attempts = 0
		p.NextAttempt = nil
		p.Refused = false
		p.Pushed = false
	})
}

// Done notes that the tag of a ref matches the record with the given revision. The ref is then synced, unless
// something besides the tag is still missing.
func (t *Table) Done(ref catalog.Ref, revision uint64) {
	record, wanted := t.deps.Desired.Record(ref)
	isStaged := t.hasReleasesToHold(ref, record)
	digest := catalog.TagDigest(wanted)
	isCurrent := record.GetRevision() == revision

	// Content for a later wave of a rollout is missing: the ref stays pending.
	if isStaged && !t.HasAhead(record) {
		return
	}

	// The registry does not serve the image: the ref stays pending.
	if digest != "" && t.Unserved(ref) == digest {
		t.apply(ref, toPending, func(p *treev1.PendingRef) {
			p.Revision = max(p.Revision, revision)
			p.Digest = digest
		})
		return
	}

	// The group waits for the newest release: the ref becomes Held.
	reason := desired.HeldReason(record, wanted)
	if isStaged && isCurrent && reason != nil {
		held := Difference{State: Held, Digest: digest, Reason: reason.GetText(), Cause: causes.Held(record)}
		t.Leave(ref, revision, held)
		return
	}

	t.Dismiss(ref, revision)

	// Foreign layers, which have URLs outside the registry, are missing: the ref becomes Accepted until a retry.
	missing := t.get(ref).missingLayers
	if missing != nil && missing.digest == digest && isCurrent {
		t.Leave(ref, revision, missing.difference())
		t.deps.Queue.Later(queue.KeyOf(ref), LayersRetry)
	}
}

// hasReleasesToHold reports whether a record has releases (staged or promoted images) that this site needs. It
// needs none if the record has expired, or if the group does not keep the tag.
func (t *Table) hasReleasesToHold(ref catalog.Ref, record *catalogv1.Record) bool {
	if len(record.GetReleases()) == 0 {
		return false
	}
	hasExpired := catalog.Optional(record)
	return !hasExpired && t.deps.Desired.Keeps(ref)
}

// Dismiss makes a ref synced, because this site has nothing to do for the given revision. The ref stays
// pending if it is pending for a later revision.
func (t *Table) Dismiss(ref catalog.Ref, revision uint64) {
	t.edit(ref, func(e *entry) {
		if e.pending.GetRevision() <= revision {
			e.pending = nil
			return
		}

		// After a restore of headquarters, a record from the backup can have a lower revision than the pending one.
		// So the ref is also synced if revision is that of the current record.
		if record, _ := t.deps.Desired.Record(ref); record != nil && record.GetRevision() == revision {
			e.pending = nil
		}
	})
}

// DropWithoutRecord makes a ref synced if it has no record. Retain does that, too, but a running attempt may
// have made the ref pending again just afterwards.
func (t *Table) DropWithoutRecord(ref catalog.Ref) {
	t.edit(ref, func(e *entry) {
		if record, _ := t.deps.Desired.Record(ref); record == nil {
			e.pending = nil
		}
	})
}

// Retain ends the deliveries and forgets the progress of all refs that have no record in snap. Call it after
// the catalog was replaced.
func (t *Table) Retain(snap *catalog.Snapshot) {
	t.editAll(func(ref catalog.Ref, e *entry) {
		if _, ok := snap.Get(ref); !ok {
			e.interrupt()
			e.pending = nil
			e.aheadRevision = 0
			e.missingLayers = nil
			e.delegation = nil
			e.dispute = nil
		}
	})
}

// SetReached notes that each record up to the given revision is delivered, pending or deferred (put off
// because the queue is full). All older tags are then known, so SetReached also ends the wait that ExpectOlder
// has begun.
//
// received has the patterns of the subscribed repositories whose records the group has received so far. It is
// nil if the group has received all of them.
func (t *Table) SetReached(revision uint64, received *catalogv1.Scope) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.demoteEarlierBuilds()
	t.stopExpectingOlder()

	// The reported revision must stay below the first deferred record.
	deferredReport := t.deferred.report(revision)
	if deferredReport != nil {
		revision = min(revision, t.deferred.beforeFirst)
	}

	hasChanged := revision != t.reached || received != t.received || !proto.Equal(deferredReport, t.deferredReport)
	if hasChanged {
		t.reached = revision
		t.received = received
		t.deferredReport = deferredReport
		t.deps.Report.Set()
	}
}

// Reached returns the revision up to which every record is either delivered or pending.
func (t *Table) Reached() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.reached
}

// Pending returns the report of a pending ref, or nil if the ref is synced. The table never modifies a report
// that it has returned, and the caller must not modify it either.
func (t *Table) Pending(ref catalog.Ref) *treev1.PendingRef { return t.get(ref).pending }

// LinkProbe returns the ref whose attempt only tests whether a budget still stops the link. It returns the
// zero ref if there is none.
func (t *Table) LinkProbe() catalog.Ref { return t.deps.Queue.LinkProbe().Ref() }
