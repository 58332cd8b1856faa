package refs

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// publishGrace is how long the first attempt may take before the push is reported. Most pushes are published
// within a second.
const publishGrace = 2 * time.Second

// Change is a change in a registry of headquarters that the catalog lacks. While there is one, the site is
// neither synced nor delivered. A ref can have one and be pending at the same time.
type Change struct {
	Revision  uint64    // of the current record; 0: there is none
	Digest    string    // empty: the tag was deleted
	At        time.Time // zero: not known
	Referrers bool      // the tag shows what the record says, and has referrers that the record lacks
	Unread    bool      // the registry does not say what the tag shows
	Missing   bool      // the registry has reported the push, and does not show it
}

// reason returns why a change is not published, before an attempt has failed.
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
	begunAt time.Time // of the first attempt
}

// with returns a changed copy, or nil for nil.
func (u *unpublished) with(change func(*treev1.PendingRef)) *unpublished {
	if u == nil {
		return nil
	}
	p := proto.CloneOf(u.PendingRef)
	change(p)
	return &unpublished{p, u.begunAt}
}

// BeginPublish moves a ref to Unpublished. If the change is the same as before, its earlier attempts count.
func (t *Table) BeginPublish(ref catalog.Ref, change Change) {
	now := time.Now()
	if change.At.IsZero() {
		change.At = t.deps.Env.Now()
	}
	t.edit(ref, func(e *entry) {
		switch u := e.unpublished; {
		case u != nil && u.GetDigest() == change.Digest && u.GetReferrers() == change.Referrers && u.GetUnread() == change.Unread:
			e.unpublished = u.with(func(p *treev1.PendingRef) {
				p.Revision = change.Revision
				p.NextAttempt = nil
			})
		case u != nil || len(t.unpublished) < maxNotes:
			e.unpublished = &unpublished{
				begunAt: now,
				PendingRef: &treev1.PendingRef{
					Repository: ref.Repository,
					Tag:        ref.Tag,
					State:      Unpublished,
					Revision:   change.Revision,
					Digest:     change.Digest,
					Referrers:  change.Referrers,
					Unread:     change.Unread,
					Since:      timestamppb.New(change.At),
				},
			}
			e.unpublished.Reason, e.unpublished.ReasonSentence = sentence.Fields(change.reason())
		}
	})
}

// EndPublish notes that a tag, which should show a digest, has no unpublished change. New referrers of that
// digest stay unpublished.
func (t *Table) EndPublish(ref catalog.Ref, digest string) {
	t.edit(ref, func(e *entry) {
		if e.unpublished != nil && (!e.unpublished.GetReferrers() || e.unpublished.GetDigest() != digest) {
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

// Unpublished returns the unpublished change of a ref, or nil. The result never changes.
func (t *Table) Unpublished(ref catalog.Ref) *treev1.PendingRef {
	if u := t.get(ref).unpublished; u != nil {
		return u.PendingRef
	}
	return nil
}

// NextWork returns what this site has to do first for a ref: to publish a push, or else to deliver it. It returns
// nil if nothing is known.
func (t *Table) NextWork(ref catalog.Ref) *treev1.PendingRef {
	if p := t.Unpublished(ref); p != nil && !p.GetReferrers() && !p.GetUnread() {
		return p
	}
	return t.Pending(ref)
}

// AllUnpublished returns the unpublished changes by ref, except those whose first attempt may succeed soon.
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

func (u *unpublished) isReported() bool {
	return u != nil && (u.GetAttempts() > 0 || time.Since(u.begunAt) >= publishGrace)
}
