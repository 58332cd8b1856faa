// Package refs is the only owner of what a site knows about each ref. Other parts read it, and change it through
// the transitions of a Table. pkg/agent/DESIGN.md shows the states.
//
// An entry has a stored part and a part in memory. The stored part says what this site did last with the tag
// (stored.go, old.go). The part in memory says what is still to do (states.go, unpublished.go), and has notes
// that save work or time. After a restart it is built again from the catalog, the registry and the stored part.
// Only a repair (content.go) and a refusal (refusal.go) are in both.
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

// Store keeps the stored part of the entries. It is a *store.Store.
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

// Deps is what a Table needs.
type Deps struct {
	Site    string
	Group   string
	Store   Store
	Desired *desired.View
	Names   *rename.Map // nil if the registry uses the names of the catalog
	Queue   *queue.Queue
	Report  wait.Notifier // set when the site has something new to report
	Env     *env.Env      // may be nil

	Embedded     bool // the registry is embedded
	Headquarters bool // the site belongs to headquarters
}

// Table has one entry for each ref. It is safe for concurrent use.
type Table struct {
	// Written is set when this site has changed a tag, or found it as it should be.
	Written wait.Notifier
	// OldChanged is set when the images from before the agent may have changed.
	OldChanged wait.Notifier

	deps     Deps
	repairMu sync.Mutex // a repair changes in the store and in memory together

	imageStoredAt atomic.Pointer[time.Time] // see NoteStored

	firstRecordMu sync.Mutex
	firstRecordAt time.Time // see NoteFirstRecord
	isNewSite     bool      // the store was empty, and does not have that time yet

	mu      sync.Mutex
	entries map[catalog.Ref]*entry // without those that are empty
	// Indexes of the entries. edit keeps them up to date.
	pending     pendingRefs
	unpublished map[catalog.Ref]*entry // those with an unpublished push
	awaited     map[catalog.Ref]*entry // those with lastPullAt
	deliveries  map[catalog.Ref]*activeDelivery
	// The entries with a note of each bounded kind.
	seenNotes, pushNotes, effortNotes, deletionNotes lru.Cache[catalog.Ref, struct{}]

	order         sorted.Set[*position] // see order.go
	movedTags     []*position           // see demoteEarlierBuilds
	expectsOlder  bool                  // see ExpectOlder
	openedAt      time.Time
	waitingCharts map[catalog.Ref]map[catalog.Ref]bool // by the image for which they wait: see charts.go

	lastRepairNumber uint64           // the number of the last repair
	reached          uint64           // see Reached
	epochChecksum    uint32           // see NoteEpoch
	received         *catalogv1.Scope // see Covers
	deferredReport   *treev1.Deferred // see Deferred
	deferred         deferredRecords

	shortages map[string]Shortage // by scope: see space.go
}

// entry is the part of a ref's state that is in memory. Most refs have none.
type entry struct {
	pending         *treev1.PendingRef // nil: the ref is synced. It is replaced, never changed.
	unpublished     *unpublished       // a change in this registry that the catalog lacks
	position        *position          // in the order, or nil
	skipped         bool               // it has left the order, although it is pending
	lacksDiskRoom   bool               // its last failure was a causes.NoRoomError
	demotedRevision uint64             // the pending revision, if that is an earlier build: see earlier.go
	delivery        *activeDelivery    // the delivery in progress
	lastPullAt      time.Time          // when a client has last asked for the pending image: see awaited.go
	isPuttingTag    bool               // it puts the tag just now

	aheadRevision uint64 // the revision whose content is all here, whatever the tag shows
	repairNumber  uint64 // the number of the last loss that is not repaired
	missingLayers *missingLayers
	unserved      *unserved
	dispute       *dispute
	delegation    *delegation

	// These notes may be dropped at any time.
	seen          *seenRecord
	lastPush      *notedPush
	clientPush    *notedPush // like pushed, but never ByAgent: see overwritten.go
	lastNotified  *notedPush // like pushed, but by the order of arrival
	ownPuts       *ownPuts
	effort        *effort
	deletedDigest string // see NoteDeleted
}

// maxNotes bounds the refs that have a note of one kind, and those with an unpublished push.
const maxNotes = 10_000

// Open returns the table of a store, and queues the refs with a repair that an earlier process left open.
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
		shortages:     map[string]Shortage{},
		deliveries:    map[catalog.Ref]*activeDelivery{},
		waitingCharts: map[catalog.Ref]map[catalog.Ref]bool{},
	}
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

// get returns a copy of a ref's entry.
func (t *Table) get(ref catalog.Ref) entry {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.entries[ref]; e != nil {
		return *e
	}
	return entry{}
}

// edit is the only way to change an entry. change replaces the values behind pointers and does not modify them,
// since copies from get share them.
func (t *Table) edit(ref catalog.Ref, change func(*entry)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.editLocked(ref, change)
}

// editNote is edit for a note of a bounded kind. It drops the oldest note of that kind if there are too many.
func (t *Table) editNote(notes lru.Cache[catalog.Ref, struct{}], ref catalog.Ref, change func(*entry)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, has := notes.Get(ref); !has { // Add would drop the note that it has
		notes.Add(ref, struct{}{})
	}
	t.editLocked(ref, change)
}

// editAll changes all entries.
func (t *Table) editAll(change func(catalog.Ref, *entry)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for ref := range t.entries {
		t.editLocked(ref, func(e *entry) { change(ref, e) })
	}
}

func (t *Table) editLocked(ref catalog.Ref, change func(*entry)) {
	current := t.entries[ref]
	if current == nil {
		current = new(entry)
	}
	before := *current
	change(current)
	current.lacksDiskRoom = current.lacksDiskRoom && current.pending.GetRefused()
	if current.pending == nil {
		current.lastPullAt = time.Time{}
	}
	t.updateOrder(ref, current)
	if *current == before {
		return
	}
	updateIndex(t.entries, ref, current, *current != entry{})
	updateIndex(t.unpublished, ref, current, current.unpublished != nil)
	updateIndex(t.awaited, ref, current, !current.lastPullAt.IsZero())
	updateIndex(t.deliveries, ref, current.delivery, current.delivery != nil)
	if before.pending != nil && current.pending == nil { // another worker may have done it
		t.deps.Queue.WakeKey(queue.OlderTags|queue.Set|queue.Space, queue.KeyOf(ref))
	}
	t.wakeCharts(ref)
	if before.pending.GetRefused() && !current.pending.GetRefused() {
		t.endShortage(ref)
	}
	if current.pending != before.pending || current.unpublished != before.unpublished {
		t.pending.replace(ref, before.pending, current.pending)
		t.deps.Report.Set()
	}
	if current.effort == nil && before.effort != nil { // most end with their delivery
		t.effortNotes.Remove(ref)
	}
}

// updateIndex puts a value into a map, or removes it.
func updateIndex[K comparable, V any](m map[K]V, key K, value V, belongs bool) {
	if belongs {
		m[key] = value
	} else {
		delete(m, key)
	}
}
