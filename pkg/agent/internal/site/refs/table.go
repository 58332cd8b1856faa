// Package refs owns the state of each ref (a repository and a tag) at this site. Other packages read the
// state, and change it only through the methods of a Table. pkg/agent/DESIGN.md describes the states.
//
// A ref is "synced" if the site has nothing to do for it. Otherwise it is "pending", and has a report (a
// treev1.PendingRef) that the site sends to its leader. In this package, "record" usually names a record as
// the catalog has it, and "wanted" names the record as it applies to this site's group.
//
// The state of a ref has two parts. The stored part records what this site did last with the tag (stored.go,
// old_tags.go). The part in memory records what is still to do (states.go, unpublished.go), and has notes that save
// work or time. After a restart, it is rebuilt from the catalog, the registry and the stored part. Only
// repairs (content.go) and refused pulls (refusal.go) are in both parts.
//
// The package makes no request to the registry or to another site.
package refs

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/sorted"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// Store keeps the persistent part of the state of refs. *store.Store implements it.
type Store interface {
	RefState(ref string) (store.RefState, bool, error)
	PutRefState(ref string, st store.RefState) error
	DeleteRefState(ref string) error
	UpdateRefStates(refs []string, change func(string, store.RefState, bool) (store.RefState, bool)) error
	RefStates(yield func(ref string, st store.RefState) bool) error
	RefStatesOf(repo string, yield func(tag string, st store.RefState) bool) error
	LastReceipt() (time.Time, error)
	PeekManifest(digest string) (store.Manifest, error)
	Values(prefix string) (map[string][]byte, error)
	PutValue(key string, value []byte) error
}

// Deps are the dependencies of a Table.
type Deps struct {
	// Site and Group are the names of this site and of its group.
	Site  string
	Group string

	Store   Store
	Desired *desired.View
	// Names maps the repository names of the catalog to those of the registry. It is nil if they are the same.
	Names *rename.Map
	Queue *queue.Queue
	// Report is set when the site has something new to report.
	Report wait.Notifier
	// Env provides the time of day. It may be nil.
	Env *env.Env

	// Embedded means that the site uses the embedded registry.
	Embedded bool
	// Headquarters means that the site belongs to headquarters.
	Headquarters bool
}

// Table holds the state of all refs at this site. It is safe for concurrent use.
type Table struct {
	// Written is set when this site has changed a tag, or has found a tag to be correct.
	Written wait.Notifier
	// OldChanged is set when the set of old images may have changed. These are the images that were in the
	// registry before the agent was installed.
	OldChanged wait.Notifier

	deps Deps

	// repairMu makes it one step to open or close a repair of lost content, in the store and in memory.
	repairMu sync.Mutex

	// imageStoredAt is when the registry last stored a complete new image. It is nil until NoteStored is
	// called.
	imageStoredAt atomic.Pointer[time.Time]

	// firstRecordMu guards the two fields below it.
	firstRecordMu sync.Mutex
	// firstRecordAt is when this site got its first record. See NoteFirstRecord.
	firstRecordAt time.Time
	// isNewSite means that the store was empty at the start, and that firstRecordAt is not stored yet.
	isNewSite bool

	// mu guards all fields below it.
	mu sync.Mutex
	// entries has the refs whose entry is not empty.
	entries map[catalog.Ref]*entry

	// These fields are indexes of the entries. editLocked keeps them up to date.
	pending     pendingRefs
	unpublished map[catalog.Ref]*entry // the entries with an unpublished change
	awaited     map[catalog.Ref]*entry // the entries whose lastPullAt is set
	deliveries  map[catalog.Ref]*activeDelivery

	// Each of these caches lists the refs that have one kind of note. When a cache evicts a ref, the note is dropped from
	// the ref's entry.
	seenNotes, pushNotes, effortNotes, deletionNotes lru.Cache[catalog.Ref, struct{}]

	// order has the pending tags, sorted by repository and age. A site puts the tags of a repository oldest
	// first. See order.go.
	order sorted.Set[*orderItem]
	// movedTags are the pending tags, such as "main", that have moved to a new image since the last
	// SetReached. SetReached lowers the rank of the builds that these tags pointed to before.
	movedTags []*orderItem
	// expectsOlder means that older records may not be pending yet. See ExpectOlder.
	expectsOlder bool
	// openedAt is when the table was opened. It never changes.
	openedAt time.Time

	// waitingCharts maps an image to the set of charts that wait for it. See charts.go.
	waitingCharts map[catalog.Ref]map[catalog.Ref]bool

	// lastRepairNumber is the number that the last opened repair got.
	lastRepairNumber uint64

	// reached is the revision up to which each record is either delivered or pending.
	reached uint64
	// epochChecksum identifies the epoch of the catalog to which that revision belongs.
	epochChecksum uint32
	// received has the patterns of the subscribed repositories whose records the group has received. It is nil
	// if the group has received all of them.
	received *catalogv1.Scope
	// deferredReport describes the deferred records as of the last SetReached. It is nil if there were none.
	deferredReport *treev1.Deferred
	// deferred tracks the records that were put off because the queue was full. See deferred.go.
	deferred deferredRecords

	// shortages maps a project to its lack of space. The key "" stands for the whole registry. See space.go.
	shortages map[string]ShortageError
}

// entry is the part of a ref's state that is kept in memory. Most refs have no entry. A nil pointer in an
// entry means that the ref has no such state.
type entry struct {
	// pending is the ref's report. It is nil if the ref is synced. A report is replaced, and never modified.
	pending *treev1.PendingRef
	// unpublished is a change of the tag in this registry that the catalog does not have yet.
	unpublished *unpublished
	// orderItem is the ref's element of Table.order. It is nil if the ref is not in the order.
	orderItem *orderItem
	// skipped means that newer tags of the repository do not wait for this ref, although it is pending.
	skipped bool
	// lacksDiskRoom means that the last attempt failed with a causes.NoRoomError.
	lacksDiskRoom bool
	// demotedRevision is the pending revision if its content goes last because a newer build should go first,
	// and 0 otherwise. See earlier_builds.go.
	demotedRevision uint64
	// delivery is the running or paused delivery.
	delivery *activeDelivery
	// lastPullAt is when a client last tried to pull the pending image. See awaited.go.
	lastPullAt time.Time
	// isPuttingTag means that a request to put the tag is in progress.
	isPuttingTag bool

	// aheadRevision is the revision whose content is complete at this site, whatever the tag points to.
	aheadRevision uint64
	// repairNumber identifies the last loss of content that is not repaired yet. It is 0 if there is none.
	repairNumber uint64
	// missingLayers is set if the image was delivered without its foreign layers.
	missingLayers *missingLayers
	// unserved is set if the registry was not seen to serve the image.
	unserved *unserved
	// dispute is set while the tag has a digest that this site can't explain.
	dispute *dispute
	// delegation is set if another member delivers the ref to a shared storage.
	delegation *delegation

	// The remaining fields are notes. Their number is limited, so they may be dropped at any time.

	// seen records when this site first saw the ref's latest record.
	seen *seenRecord
	// lastPush is the notified push with the latest push time.
	lastPush *notedPush
	// clientPush is the notified push with the latest push time that was not a put of this agent. See
	// overwritten.go.
	clientPush *notedPush
	// lastNotified is the push whose notification arrived last.
	lastNotified *notedPush
	// ownPuts is the current series of this site's puts of the tag.
	ownPuts *ownPuts
	// effort has the byte counts of the current delivery.
	effort *effort
	// deletedDigest is the digest of the last call of NoteDeleted.
	deletedDigest string
}

// maxNotes is the maximum number of refs that have a note of one kind. It also limits the refs with an
// unpublished change.
const maxNotes = 10_000

// Open returns a Table for the store in deps. It queues the refs that an earlier process has left with an open
// repair, or as unserved.
func Open(deps Deps) (*Table, error) {
	t := &Table{
		deps:          deps,
		Written:       wait.NewNotifier(),
		OldChanged:    wait.NewNotifier(),
		order:         newOrder(),
		openedAt:      deps.Env.Now(),
		entries:       map[catalog.Ref]*entry{},
		pending:       newPendingRefs(),
		unpublished:   map[catalog.Ref]*entry{},
		awaited:       map[catalog.Ref]*entry{},
		shortages:     map[string]ShortageError{},
		deliveries:    map[catalog.Ref]*activeDelivery{},
		waitingCharts: map[catalog.Ref]map[catalog.Ref]bool{},
	}

	// newNotes returns the cache for one kind of note. drop removes that kind of note from an entry.
	newNotes := func(drop func(*entry)) lru.Cache[catalog.Ref, struct{}] {
		return lru.NewUnlocked(maxNotes, func(ref catalog.Ref, _ struct{}) { t.editLocked(ref, drop) })
	}
	t.seenNotes = newNotes(func(e *entry) { e.seen = nil })
	t.pushNotes = newNotes(func(e *entry) {
		e.lastPush = nil
		e.clientPush = nil
		e.lastNotified = nil
		e.ownPuts = nil
	})
	t.effortNotes = newNotes(func(e *entry) { e.effort = nil })
	t.deletionNotes = newNotes(func(e *entry) { e.deletedDigest = "" })

	return t, errors.Join(t.loadRepairs(), t.loadUnserved(), t.loadFirstRecordTime())
}

// get returns a copy of a ref's entry, or the zero entry if the ref has none.
func (t *Table) get(ref catalog.Ref) entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.entries[ref]; e != nil {
		return *e
	}
	return entry{}
}

// edit calls change with the entry of a ref while t.mu is held. Entries may only be changed through edit and
// its variants. change must replace the values behind the entry's pointers instead of modifying them, since
// the copies that get returns share these values.
func (t *Table) edit(ref catalog.Ref, change func(*entry)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.editLocked(ref, change)
}

// editNote is like edit, for a change that sets a note. notes is the cache for that kind of note. If the cache
// is full, the oldest note of that kind is dropped.
func (t *Table) editNote(notes lru.Cache[catalog.Ref, struct{}], ref catalog.Ref, change func(*entry)) {
	t.mu.Lock()
	defer t.mu.Unlock()

	// Do not add a ref that is already in the cache. The cache would report that as an eviction, which drops the
	// ref's note.
	if _, has := notes.Get(ref); !has {
		notes.Add(ref, struct{}{})
	}
	t.editLocked(ref, change)
}

// editAll calls change for each existing entry, as edit does.
func (t *Table) editAll(change func(catalog.Ref, *entry)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for ref := range t.entries {
		t.editLocked(ref, func(e *entry) { change(ref, e) })
	}
}

// editLocked implements edit. After the change, it updates the indexes, and wakes the refs that have waited
// for this one. The caller must hold t.mu.
func (t *Table) editLocked(ref catalog.Ref, change func(*entry)) {
	current := t.entries[ref]
	if current == nil {
		current = new(entry)
	}
	before := *current
	change(current)

	// Reset the fields that have no meaning in the new state.
	if !current.pending.GetRefused() {
		current.lacksDiskRoom = false
	}
	if current.pending == nil {
		current.lastPullAt = time.Time{}
	}
	t.updateOrder(ref, current)
	if *current == before {
		return
	}

	isEmpty := *current == entry{}
	updateIndex(t.entries, ref, current, !isEmpty)
	updateIndex(t.unpublished, ref, current, current.unpublished != nil)
	updateIndex(t.awaited, ref, current, !current.lastPullAt.IsZero())
	updateIndex(t.deliveries, ref, current.delivery, current.delivery != nil)

	t.wakeWaiting(ref, before.pending, current.pending)

	// Reports are replaced and never modified, so a changed report has another pointer.
	if current.pending != before.pending || current.unpublished != before.unpublished {
		t.pending.replace(ref, before.pending, current.pending)
		t.deps.Report.Set()
	}

	// The note with the byte counts usually ends with its delivery. Free its place in the cache.
	if current.effort == nil && before.effort != nil {
		t.effortNotes.Remove(ref)
	}
}

// wakeWaiting queues the refs whose wait may have ended because the report of a ref has changed from before to
// after. A nil report means that the ref is synced. The caller must hold t.mu.
func (t *Table) wakeWaiting(ref catalog.Ref, before, after *treev1.PendingRef) {
	// The ref itself may be waiting in the queue, while the worker of another ref has delivered it.
	if before != nil && after == nil {
		t.deps.Queue.WakeKey(queue.OlderTags|queue.Set|queue.Space, queue.KeyOf(ref))
	}

	// Helm charts wait for the images that were pushed before them.
	t.wakeCharts(ref)

	// While the registry has no space for a ref, larger refs wait for it.
	if before.GetRefused() && !after.GetRefused() {
		t.endShortage(ref)
	}
}

// updateIndex puts a value into the map if it belongs there, and otherwise removes its key.
func updateIndex[K comparable, V any](m map[K]V, key K, value V, belongs bool) {
	if belongs {
		m[key] = value
	} else {
		delete(m, key)
	}
}
