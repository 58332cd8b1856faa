package local

import (
	"maps"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Progress has the refs that this site still has to deliver, or that differ from the catalog, as it reports
// them to its group. It is safe for concurrent use. Entries that it returned are never changed.
type Progress struct {
	site string

	mu       sync.Mutex
	pending  map[string]*treev1.PendingRef
	revision uint64
	received *catalogv1.Scope // what revision and pending cover; nil: all that the group subscribes to
	Dirty    chan struct{}    // receives a value when there is something new to report
}

// NewProgress returns the progress of a site that has nothing to do yet.
func NewProgress(site string) *Progress {
	return &Progress{site: site, pending: map[string]*treev1.PendingRef{}, Dirty: make(chan struct{}, 1)}
}

// Touch has the site's health reported again soon.
func (p *Progress) Touch() {
	select {
	case p.Dirty <- struct{}{}:
	default:
	}
}

// Want notes that a ref has to reach a revision. An earlier failure stays listed until the next attempt. If
// the tag was left as it is for an earlier record, that is not decided for this one.
func (p *Progress) Want(ref catalog.Ref, revision uint64) {
	p.Update(ref, func(r *treev1.PendingRef) {
		if left := r.State == "held" || r.State == "accepted" || r.State == "drifted"; left && r.Revision < revision {
			r.State, r.Reason, r.Trouble = "waiting", "", nil // the content of the new record may not be here
		}
		r.Revision = revision
	}, true)
}

// Update replaces a ref's entry by a changed copy. If there is none, create decides whether to add one.
func (p *Progress) Update(ref catalog.Ref, change func(*treev1.PendingRef), create bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	id := ref.String()
	old := p.pending[id]
	if old == nil && !create {
		return
	}
	entry := &treev1.PendingRef{Site: p.site, Repository: ref.Repository, Tag: ref.Tag, State: "waiting",
		Since: timestamppb.New(time.Now())}
	if old != nil {
		entry.Revision, entry.State, entry.Digest, entry.Reason = old.Revision, old.State, old.Digest, old.Reason
		entry.Since, entry.BytesLeft, entry.NextAttempt, entry.Attempts = old.Since, old.BytesLeft, old.NextAttempt, old.Attempts
		entry.Trouble, entry.Refused, entry.Pushed, entry.Ahead = old.Trouble, old.Refused, old.Pushed, old.Ahead
	}
	change(entry)
	p.pending[id] = entry
	p.Touch()
}

// done removes a ref's entry, unless a later revision is wanted.
func (p *Progress) done(ref catalog.Ref, revision uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := p.pending[ref.String()]; e != nil && e.GetRevision() <= revision {
		delete(p.pending, ref.String())
		p.Touch()
	}
}

// Retain removes the entries for which keep returns false, since the catalog has their refs no longer.
func (p *Progress) Retain(keep func(catalog.Ref) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, e := range p.pending {
		if !keep(catalog.Ref{Repository: e.GetRepository(), Tag: e.GetTag()}) {
			delete(p.pending, id)
			p.Touch()
		}
	}
}

// Seen notes that every record up to a revision is either delivered or pending, among those that the group
// has received; nil: it has received all that it subscribes to.
func (p *Progress) Seen(revision uint64, received *catalogv1.Scope) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if revision != p.revision || received != p.received {
		p.revision, p.received = revision, received
		p.Touch()
	}
}

// Reached returns the revision up to which every record is either delivered or pending.
func (p *Progress) Reached() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.revision
}

// Covers returns the part of the group's subscription that the revision and the entries cover; nil: all of
// it.
func (p *Progress) Covers() *catalogv1.Scope {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.received
}

// Get returns the entry of a ref; nil: it is not pending.
func (p *Progress) Get(ref catalog.Ref) *treev1.PendingRef {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.pending[ref.String()]
}

// Snapshot returns all entries and the revision.
func (p *Progress) Snapshot() (map[string]*treev1.PendingRef, uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return maps.Clone(p.pending), p.revision
}
