package refs

import (
	"slices"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// A record counts as "processed" once it is either delivered or pending. A site reports the revision up to which
// it has processed all records. Table.SetReached sets that revision.
//
// While the queue is full, a site "defers" the records that it reads from the catalog: it only remembers their
// repositories, and processes all records of these repositories later. Records of rollouts and urgent images are
// never deferred. They are processed "out of turn", and the site reports their revisions one by one.

// maxOutOfTurn is the maximum number of revisions that a site reports as processed out of turn.
const maxOutOfTurn = 500

// deferredRecords tracks the records that are not processed yet because the queue is full.
type deferredRecords struct {
	// isDeferred is the set of repositories with deferred records.
	isDeferred map[string]bool
	// repos lists the same repositories, in the order in which they were deferred.
	repos []string
	// beforeFirst is the revision just before the first deferred record.
	beforeFirst uint64
	// last is the revision of the last deferred record.
	last uint64
	// outOfTurn are the newest revisions that were processed out of turn, in ascending order.
	outOfTurn []uint64
}

// Defer notes that the record of a ref is not processed yet. Table.Reached, the revision up to which all
// records are processed, stays below the record's revision until TakeDeferred has returned all deferred
// repositories.
func (t *Table) Defer(ref catalog.Ref, revision uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	d := &t.deferred
	if len(d.repos) == 0 {
		// Nothing is deferred, so a new range of revisions begins.
		d.isDeferred = map[string]bool{}
		d.beforeFirst = revision - 1
		d.last = revision
	}

	d.beforeFirst = min(d.beforeFirst, revision-1)
	d.last = max(d.last, revision)
	if !d.isDeferred[ref.Repository] {
		d.isDeferred[ref.Repository] = true
		d.repos = append(d.repos, ref.Repository)
	}
}

// NoteOutOfTurn notes that the record with the given revision is processed, even if records before and after
// it are deferred.
func (t *Table) NoteOutOfTurn(revision uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	d := &t.deferred
	i, found := slices.BinarySearch(d.outOfTurn, revision)
	if found {
		return
	}
	d.outOfTurn = slices.Insert(d.outOfTurn, i, revision)
	if excess := len(d.outOfTurn) - maxOutOfTurn; excess > 0 {
		d.outOfTurn = d.outOfTurn[excess:]
	}
}

// ForgetOutOfTurn drops the revisions that NoteOutOfTurn has noted. Call it when the epoch of the catalog
// changes, since the same revisions then belong to other records.
func (t *Table) ForgetOutOfTurn() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.deferred.outOfTurn = nil
}

// report describes the deferred records for the site's report. readUpTo is the revision up to which the site
// has read the catalog. If nothing is deferred, report forgets the revisions that were processed out of turn,
// and returns nil.
func (d *deferredRecords) report(readUpTo uint64) *treev1.Deferred {
	if len(d.repos) == 0 {
		d.outOfTurn = nil
		return nil
	}

	// Only the revisions before the last deferred record have to be listed as exceptions.
	end, _ := slices.BinarySearch(d.outOfTurn, d.last)
	return &treev1.Deferred{Last: d.last, Followed: readUpTo, Except: slices.Clone(d.outOfTurn[:end])}
}

// TakeDeferred removes and returns the repository that was deferred first. It panics unless HasDeferred is
// true. The caller must process all records of the repository before the next call of SetReached.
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

// Coverage returns the fields of this site's report that describe which records it has processed.
func (t *Table) Coverage() *treev1.SiteHealth {
	t.mu.Lock()
	defer t.mu.Unlock()

	return &treev1.SiteHealth{
		Revision:      t.reached,
		Deferred:      t.deferredReport,
		Received:      t.received,
		EpochChecksum: t.epochChecksum,
	}
}

// NoteEpoch notes the epoch of the catalog to which the revision of the last SetReached belongs.
func (t *Table) NoteEpoch(epoch string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if sum := recovery.EpochChecksum(epoch); sum != t.epochChecksum {
		t.epochChecksum = sum
		t.deps.Report.Set()
	}
}

// IsProcessed reports whether the record with the given revision is either delivered or pending.
func (t *Table) IsProcessed(revision uint64) bool { return tree.Processed(t.Coverage(), revision) }
