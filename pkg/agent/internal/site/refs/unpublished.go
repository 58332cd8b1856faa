package refs

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// publishGrace is how long the first attempt to publish a change may take before the site reports the change
// as unpublished. Most pushes are published within a second.
const publishGrace = 2 * time.Second

// Change is a push or a deletion in a registry of headquarters that the catalog does not have yet. While a
// site has such a change, it counts as neither synced nor delivered. A ref can have a change and be pending at
// the same time.
type Change struct {
	// Revision is the revision of the ref's current record, or 0 if there is none.
	Revision uint64
	// Digest is the pushed digest. It is empty if the tag was deleted.
	Digest string
	// At is the time of the change. It is zero if that is not known.
	At time.Time
	// Referrers means that the tag matches its record, but that the image has referrers, such as signatures,
	// which the record lacks.
	Referrers bool
	// Unread means that the agent could not read the tag from the registry.
	Unread bool
	// Missing means that the registry has reported the push, but does not serve it yet.
	Missing bool
}

// reason explains why a change is not published yet. It applies until an attempt fails.
func (c Change) reason() *sentence.Sentence {
	switch {
	case c.Unread:
		return sentence.New("being-read", "it is being read")
	case c.Missing:
		return sentence.New("push-not-shown", "the registry has reported it, and does not show it yet")
	case c.Digest == "":
		return sentence.New("deletion-delayed", "a deletion waits some seconds, in case the registry is losing more than this tag")
	}
	return sentence.New("being-published", "it is being published")
}

// unpublished is the report of a Change.
type unpublished struct {
	*treev1.PendingRef
	// begunAt is when the first attempt to publish the change began.
	begunAt time.Time
}

// with returns a copy of the report to which change was applied. It returns nil for a nil receiver.
func (u *unpublished) with(change func(*treev1.PendingRef)) *unpublished {
	if u == nil {
		return nil
	}
	p := proto.CloneOf(u.PendingRef)
	change(p)
	return &unpublished{p, u.begunAt}
}

// BeginPublish notes that an attempt to publish a change begins, and makes the ref Unpublished. If the same
// change is already noted, its earlier attempts still count. To bound the memory, BeginPublish ignores a further
// ref if maxNotes refs are already unpublished.
func (t *Table) BeginPublish(ref catalog.Ref, change Change) {
	now := time.Now()
	if change.At.IsZero() {
		change.At = t.deps.Env.Now()
	}

	t.edit(ref, func(e *entry) {
		if e.unpublished.describes(change) {
			e.unpublished = e.unpublished.with(func(p *treev1.PendingRef) {
				p.Revision = change.Revision
				p.NextAttempt = nil
			})
			return
		}

		isFurtherRef := e.unpublished == nil
		if isFurtherRef && len(t.unpublished) >= maxNotes {
			return
		}
		e.unpublished = &unpublished{PendingRef: change.report(ref), begunAt: now}
	})
}

// describes reports whether u is the report of the given change. It returns false for a nil receiver.
func (u *unpublished) describes(c Change) bool {
	if u == nil {
		return false
	}
	return u.GetDigest() == c.Digest && u.GetReferrers() == c.Referrers && u.GetUnread() == c.Unread
}

// report returns the first report of a change of ref.
func (c Change) report(ref catalog.Ref) *treev1.PendingRef {
	p := &treev1.PendingRef{
		Repository: ref.Repository,
		Tag:        ref.Tag,
		State:      Unpublished,
		Revision:   c.Revision,
		Digest:     c.Digest,
		Referrers:  c.Referrers,
		Unread:     c.Unread,
		Since:      timestamppb.New(c.At),
	}
	p.Reason, p.ReasonSentence = sentence.Fields(c.reason())
	return p
}

// ExplainPublish replaces the reason why the change of a ref is not published yet, unless an attempt has failed.
func (t *Table) ExplainPublish(ref catalog.Ref, reason *sentence.Sentence) {
	t.edit(ref, func(e *entry) {
		e.unpublished = e.unpublished.with(func(p *treev1.PendingRef) {
			if p.Attempts == 0 {
				p.Reason, p.ReasonSentence = sentence.Fields(reason)
			}
		})
	})
}

// EndPublish notes that the tag of a ref has no unpublished change. digest is the digest that the tag should
// point to. If the noted change is about new referrers of that digest, it stays until EndPublishReferrers.
func (t *Table) EndPublish(ref catalog.Ref, digest string) {
	t.edit(ref, func(e *entry) {
		if e.unpublished == nil {
			return
		}
		hasNewReferrers := e.unpublished.GetReferrers() && e.unpublished.GetDigest() == digest
		if !hasNewReferrers {
			e.unpublished = nil
		}
	})
}

// EndPublishReferrers notes that a ref has no unpublished referrers.
func (t *Table) EndPublishReferrers(ref catalog.Ref) {
	t.edit(ref, func(e *entry) {
		if e.unpublished != nil && e.unpublished.GetReferrers() {
			e.unpublished = nil
		}
	})
}

// Unpublished returns the report of a ref's unpublished change, or nil if there is none. The table never
// modifies a report that it has returned.
func (t *Table) Unpublished(ref catalog.Ref) *treev1.PendingRef {
	if u := t.get(ref).unpublished; u != nil {
		return u.PendingRef
	}
	return nil
}

// NextWork returns the report of the work that this site has to do first for a ref. That is an unpublished
// push or deletion if there is one, and otherwise the pending delivery. It returns nil if no work is known.
func (t *Table) NextWork(ref catalog.Ref) *treev1.PendingRef {
	// New referrers don't change the tag, and a tag that could not be read may not have changed.
	if p := t.Unpublished(ref); p != nil && !p.GetReferrers() && !p.GetUnread() {
		return p
	}
	return t.Pending(ref)
}

// AllUnpublished returns the unpublished changes, with keys of the form "repository:tag". It leaves out
// changes whose first attempt has run for less than publishGrace.
func (t *Table) AllUnpublished() map[string]*treev1.PendingRef {
	t.mu.Lock()
	defer t.mu.Unlock()

	all := map[string]*treev1.PendingRef{}
	for ref, e := range t.unpublished {
		if e.unpublished.isReported() {
			all[ref.String()] = e.unpublished.PendingRef
		}
	}
	return all
}

// isReported reports whether the site includes the change in its report. It does once an attempt has failed,
// or publishGrace has passed. It returns false for a nil receiver.
func (u *unpublished) isReported() bool {
	if u == nil {
		return false
	}
	hasFailed := u.GetAttempts() > 0 // only failed attempts are counted
	return hasFailed || time.Since(u.begunAt) >= publishGrace
}
