package refs

import (
	"slices"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// maxPreferred bounds the revisions that a site reports as processed out of turn.
const maxPreferred = 500

// deferred are the repositories with records that are not looked at yet, because the queue is full.
type deferred struct {
	has   map[string]bool
	order []string
	below uint64 // the revision before the first of these records
	last  uint64 // the revision of the last
	// preferred are the newest revisions with a priority that were looked at, in order.
	preferred []uint64
}

// Defer notes that a record is neither delivered nor pending, as far as is known. Reached stays below it until
// TakeDeferred has returned all repositories.
func (t *Table) Defer(ref catalog.Ref, revision uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := &t.deferred
	if len(d.order) == 0 {
		*d = deferred{has: map[string]bool{}, below: revision - 1, preferred: d.preferred}
	}
	d.below = min(d.below, revision-1)
	d.last = max(d.last, revision)
	if !d.has[ref.Repository] {
		d.has[ref.Repository] = true
		d.order = append(d.order, ref.Repository)
	}
}

// Prefer notes that a record is delivered or pending, whatever is deferred around it.
func (t *Table) Prefer(revision uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := &t.deferred
	if i, has := slices.BinarySearch(d.preferred, revision); !has {
		d.preferred = slices.Insert(d.preferred, i, revision)
		d.preferred = d.preferred[max(0, len(d.preferred)-maxPreferred):]
	}
}

// ForgetPreferred drops what Prefer has noted. In another epoch, those revisions belong to other records.
func (t *Table) ForgetPreferred() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.deferred.preferred = nil
}

// report returns what the site reports once it has read the catalog up to a revision; nil: nothing is deferred.
func (d *deferred) report(followed uint64) *treev1.Deferred {
	if len(d.order) == 0 {
		d.preferred = nil
		return nil
	}
	end, _ := slices.BinarySearch(d.preferred, d.last)
	return &treev1.Deferred{Last: d.last, Followed: followed, Except: slices.Clone(d.preferred[:end])}
}

// TakeDeferred returns the repository that was deferred first. There must be one. The caller looks at all of its records
// before the next Reach.
func (t *Table) TakeDeferred() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := &t.deferred
	repo := d.order[0]
	d.order = d.order[1:]
	delete(d.has, repo)
	return repo
}

// IsDeferred reports whether a repository has deferred records.
func (t *Table) IsDeferred(repo string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deferred.has[repo]
}

// HasDeferred reports whether any repository has deferred records.
func (t *Table) HasDeferred() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.deferred.order) > 0
}

// Covered returns the part of this site's report that says which records are either delivered or pending.
func (t *Table) Covered() *treev1.SiteHealth {
	t.mu.Lock()
	defer t.mu.Unlock()
	return &treev1.SiteHealth{Revision: t.revision, Deferred: t.beyond, Received: t.received, EpochChecksum: t.epoch}
}

// NoteEpoch notes to which epoch the revision of the last Reach belongs.
func (t *Table) NoteEpoch(epoch string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if sum := recovery.EpochChecksum(epoch); sum != t.epoch {
		t.epoch = sum
		t.deps.Report.Set()
	}
}

// Processed reports whether the record with a revision is either delivered or pending.
func (t *Table) Processed(revision uint64) bool { return tree.Processed(t.Covered(), revision) }
