package refs

import (
	"slices"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// maxOutOfTurn bounds the revisions that a site reports as processed out of turn.
const maxOutOfTurn = 500

// deferredRecords are the repositories with records that are not looked at yet, because the queue is full.
type deferredRecords struct {
	isDeferred  map[string]bool
	repos       []string
	beforeFirst uint64 // the revision before the first of these records
	last        uint64 // the revision of the last
	// outOfTurn are the newest revisions with a priority that were looked at, in order.
	outOfTurn []uint64
}

// Defer notes that a record is neither delivered nor pending, as far as is known. Reached stays below it until
// TakeDeferred has returned all repositories.
func (t *Table) Defer(ref catalog.Ref, revision uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := &t.deferred
	if len(d.repos) == 0 {
		*d = deferredRecords{isDeferred: map[string]bool{}, beforeFirst: revision - 1, outOfTurn: d.outOfTurn}
	}
	d.beforeFirst = min(d.beforeFirst, revision-1)
	d.last = max(d.last, revision)
	if !d.isDeferred[ref.Repository] {
		d.isDeferred[ref.Repository] = true
		d.repos = append(d.repos, ref.Repository)
	}
}

// NoteOutOfTurn notes that a record is delivered or pending, whatever is deferred around it.
func (t *Table) NoteOutOfTurn(revision uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := &t.deferred
	if i, found := slices.BinarySearch(d.outOfTurn, revision); !found {
		d.outOfTurn = slices.Insert(d.outOfTurn, i, revision)
		d.outOfTurn = d.outOfTurn[max(0, len(d.outOfTurn)-maxOutOfTurn):]
	}
}

// ForgetOutOfTurn drops what Prefer has noted. In another epoch, those revisions belong to other records.
func (t *Table) ForgetOutOfTurn() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.deferred.outOfTurn = nil
}

// report returns what the site reports once it has read the catalog up to a revision; nil: nothing is deferred.
func (d *deferredRecords) report(followed uint64) *treev1.Deferred {
	if len(d.repos) == 0 {
		d.outOfTurn = nil
		return nil
	}
	end, _ := slices.BinarySearch(d.outOfTurn, d.last)
	return &treev1.Deferred{Last: d.last, Followed: followed, Except: slices.Clone(d.outOfTurn[:end])}
}

// TakeDeferred returns the repository that was deferred first. There must be one. The caller looks at all of its records
// before the next Reach.
func (t *Table) TakeDeferred() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	d := &t.deferred
	repo := d.repos[0]
	d.repos = d.repos[1:]
	delete(d.isDeferred, repo)
	return repo
}

// IsDeferred reports whether a repository has deferred records.
func (t *Table) IsDeferred(repo string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deferred.isDeferred[repo]
}

// HasDeferred reports whether any repository has deferred records.
func (t *Table) HasDeferred() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.deferred.repos) > 0
}

// Coverage returns the part of this site's report that says which records are either delivered or pending.
func (t *Table) Coverage() *treev1.SiteHealth {
	t.mu.Lock()
	defer t.mu.Unlock()
	return &treev1.SiteHealth{Revision: t.reached, Deferred: t.deferredReport, Received: t.received, EpochChecksum: t.epochChecksum}
}

// NoteEpoch notes to which epoch the revision of the last Reach belongs.
func (t *Table) NoteEpoch(epoch string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if sum := recovery.EpochChecksum(epoch); sum != t.epochChecksum {
		t.epochChecksum = sum
		t.deps.Report.Set()
	}
}

// IsProcessed reports whether the record with a revision is either delivered or pending.
func (t *Table) IsProcessed(revision uint64) bool { return tree.Processed(t.Coverage(), revision) }
