// Package health stores the health of the sites and groups in a subtree. A Table merges the reports of several
// sources, and gives each reader the changes since its last read.
//
// The report of a site includes its pending refs: the refs that it has not delivered yet. A ref counts as
// delivered if the site has processed its revision and does not report it as pending. So a report must always
// show when its list of pending refs is incomplete.
//
// A source may report only on its own subtree (permissions.go). Its last reports stay in the table when its
// connection breaks. Reports are limited in size (list.go and bound.go), but a compact index still has the
// state of every pending ref (index.go).
package health

import (
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/sorted"
	"github.com/fanout-io/fanout/pkg/tree/internal/notify"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Limits of what one child group may store in a table.
const (
	maxSourcePending = 200_000   // number of pending refs
	maxSourceSites   = 20_000    // number of sites
	maxSourceGroups  = 20_000    // number of groups
	maxSourceBytes   = 128 << 20 // size of all these entries together
	shortTextsFrom   = 16 << 20  // size above which the child's texts are shortened
)

// Limits of one update that Diff returns.
const (
	maxUpdateItems = 2000
	maxUpdateBytes = 512 << 10
)

const (
	// entryOverheadBytes estimates the memory that an entry needs in addition to its message.
	entryOverheadBytes = 256
	// maxRemovedEntries is the number of removed entries that a table keeps, so that readers learn of the removals.
	maxRemovedEntries = 20_000
	// maxListLength limits several lists in the report of a site, such as the naming rules of its registry.
	maxListLength = 256
)

// Witness is the registry type of a member without a registry.
const Witness = "none"

// These are the states that a table itself gives to sites and groups.
const (
	// Unreachable means that contact with the site or group was lost, or should have begun by now.
	Unreachable = string(states.Unreachable)
	// Unknown means that there has been no contact yet.
	Unknown = string(states.SiteUnknown)
)

// Source is one sender of health reports: this site, another member of this group, or a child group.
type Source struct {
	// group is the top of the subtree on which the source may report.
	group string
	// site, if it is set, restricts the source to reports on this one site of group.
	site string
	// childLeader is the site that reports for a child group. It is empty for a member of this group.
	childLeader string

	// The following fields are guarded by Table.mu.

	// live is true while the source is connected.
	live bool
	// lastContact is when the source last sent a message.
	lastContact time.Time
	// restPause is how long after lastContact no message is expected, because the stream is idle.
	restPause time.Duration
	*usage
	// warnedKinds has the kinds of warnings that were already raised for this source.
	warnedKinds map[string]bool
	// warnings has the warnings that TakeWarnings has not returned yet.
	warnings []string
	// droppedFrom has, by site, the lowest revision of a pending ref that was dropped for lack of space.
	droppedFrom map[string]uint64
}

// usage counts the entries that a source has in the table, and their size. All streams of a child group share
// one usage, since the entries of a stream stay when the stream ends.
type usage struct {
	pending, sites, groups int
	bytes                  int // total size of the entries
}

// entryKind is the kind of thing that an entry describes. It determines the type of entry.msg.
type entryKind uint8

const (
	groupEntry   entryKind = iota // msg is a *treev1.GroupHealth
	siteEntry                     // msg is a *treev1.SiteHealth
	pendingEntry                  // msg is a *treev1.PendingRef
)

// entry holds the health of one group, one site, or one pending ref. Its message is replaced but never
// modified, so readers may keep the message.
type entry struct {
	// seq is the sequence number of the last change. It is 0 until the entry gets its first message.
	seq  uint64
	kind entryKind
	// name is the path of the group, or the name of the site.
	name string
	// ref is "repository:tag" for a pending ref, and empty for the other kinds.
	ref string

	msg proto.Message
	// size is the size of msg plus entryOverheadBytes.
	size int
	// source is the source that has reported msg. It is nil if the table has made the message itself.
	source *Source

	// removed marks an entry that is kept only so that readers learn of its removal. Its msg is nil.
	removed bool
	// withheld marks a pending ref that Diff does not send to readers, because the table has too many. See
	// bound.go.
	withheld bool
}

// Table stores the health of groups, sites and pending refs. The leader of a group has one table, for its
// group and all groups below. It is safe for concurrent use.
//
// Reports come from sources. Join or JoinChild creates a source, Merge stores its updates, and Leave ends it.
// The leader's own reports come through ReportLedger and SetGroup. Read returns the current state, and Diff
// returns the changes since a reader's last call, for example to send them to the parent.
//
// Each entry has the sequence number of its last change, so the changes since a reader's last read are a range
// of entries, and reading costs nothing if nothing has changed.
//
// Invariant: a site's entry has a higher sequence number than each of its pending refs, and is removed before
// them. For example, if a site reports revision 7, and the ref with revision 7 is pending, a reader gets the
// ref first. So wherever a reader stops, it never treats a ref as delivered that was pending when the site
// reported its revision.
type Table struct {
	// Changed is notified after each change of the table.
	Changed notify.Notifier

	// isMember reports whether a site belongs to this group itself. No child may report on such a site.
	isMember func(site string) bool
	// maxItems is the maximum number of entries in one update.
	maxItems int

	// InCatalog reports whether the catalog has a site of a group, or the group itself if site is empty. If
	// InCatalog is nil, the catalog counts as empty.
	InCatalog func(group, site string) bool
	// GroupsOf returns, by site, the groups below in which the catalog lists that site. If GroupsOf is nil,
	// the catalog counts as empty.
	GroupsOf func() map[string][]string
	// GoneAfter is how long a group must be away before another group may report its sites. Zero means never.
	GoneAfter time.Duration
	// Newest returns the newest epoch and revision of the catalog of headquarters, to which the revisions in
	// reports are limited. It is nil in a group that can't be sure of them.
	Newest func() *catalogv1.Position
	// Env provides the clock, and may shrink the limits of this site's own report. It may be nil.
	Env *env.Env

	// createdAt is when the table was created.
	createdAt    time.Time
	usageByChild map[string]*usage // by the path of the child group

	mu sync.Mutex

	// seq is the last sequence number that was assigned.
	seq uint64
	// prunedSeq is the sequence number up to which removed entries are no longer stored.
	prunedSeq uint64
	// removedCount is the number of removed entries that are still stored.
	removedCount int
	// shape changes with the reported data that the catalog stores, but not with a push. See Shape.
	shape uint64

	groups  map[string]*entry            // by path
	sites   map[string]*entry            // by name
	pending map[string]map[string]*entry // by site and ref
	// indexes has, by site, the compact form of the states of all its pending refs. An index arrives in
	// blocks, which are also entries in pending.
	indexes map[string]*storedIndex
	bySeq   sorted.Set[*entry] // all entries, ordered by sequence number

	// withholding counts the pending refs that readers get, and those that they don't.
	withholding withholdingState
	// clonedReasons has the sites and groups that several agents claim to be or to lead. See SetCloned.
	clonedReasons map[string]string
	// groupsOf and newest are the results of GroupsOf and Newest at the start of the last Merge.
	groupsOf map[string][]string
	newest   *catalogv1.Position
}

// NewTable returns an empty table. isMember reports whether a site belongs to this group itself.
func NewTable(isMember func(site string) bool) *Table {
	return &Table{
		isMember:     isMember,
		maxItems:     maxUpdateItems,
		withholding:  newWithholdingState(),
		createdAt:    time.Now(),
		usageByChild: map[string]*usage{},
		indexes:      map[string]*storedIndex{},
		groups:       map[string]*entry{},
		sites:        map[string]*entry{},
		pending:      map[string]map[string]*entry{},
		bySeq:        sorted.New(func(a, b *entry) bool { return a.seq < b.seq }),
	}
}

// bump gives an entry the next sequence number, so that readers get it with their next update.
func (t *Table) bump(e *entry) {
	if e.seq != 0 {
		t.bySeq.Delete(e)
	}
	t.seq++
	e.seq = t.seq
	t.bySeq.Set(e)
}

// set stores a message from source in an entry, and reports whether the message has changed. source is nil if
// the table has made the message itself. The caller must hold t.mu.
func (t *Table) set(e *entry, msg proto.Message, source *Source) (changed bool) {
	if changesShape(e, msg, source) {
		t.shape++
	}

	t.setSource(e, source)
	isNew := e.removed || e.seq == 0
	if !isNew && proto.Equal(e.msg, msg) {
		return false
	}

	if e.removed {
		e.removed = false
		t.removedCount--
	}
	// If a group now keeps more tags, the last reports of its unreachable sites do not cover the additional
	// ones.
	if previous, ok := e.msg.(*treev1.GroupHealth); ok && mayKeepMore(previous, msg.(*treev1.GroupHealth)) {
		t.markSilentSitesIncomplete(previous.GetGroup())
	}

	t.updateIndex(e, msg)
	e.msg = msg
	e.resize(proto.Size(msg) + entryOverheadBytes)

	if e.kind == pendingEntry {
		if isListed := t.countPending(e, isNew); !isListed {
			return true // readers do not get a withheld ref, so it is not bumped
		}
	}
	t.bump(e)
	return true
}

// changesShape reports whether storing msg from source in an entry must advance Table.shape. That counter tells
// the leader when to compare the table with the catalog again.
func changesShape(e *entry, msg proto.Message, source *Source) bool {
	switch msg := msg.(type) {
	case *treev1.GroupHealth:
		return e.source != source || !hasSameShape(e, msg)
	case *treev1.SiteHealth:
		return !hasSameLeftovers(e, msg)
	}
	return false
}

// resize sets the size of an entry, and updates the usage of its source.
func (e *entry) resize(size int) {
	if e.source != nil {
		e.source.bytes += size - e.size
	}
	e.size = size
}

// hasLiveSource reports whether the source of an entry is connected.
func (e *entry) hasLiveSource() bool { return e.source != nil && e.source.live }

// setSource changes the source of an entry, and moves the entry from the old source's usage to the new one's.
func (t *Table) setSource(e *entry, source *Source) {
	if e.source == source {
		return
	}

	if e.source != nil {
		*e.source.counter(e.kind)--
		e.source.bytes -= e.size
	}
	e.source = source
	if source != nil {
		*source.counter(e.kind)++
		source.bytes += e.size
	}
}

// counter returns a pointer to the source's count of entries of one kind.
func (s *Source) counter(k entryKind) *int {
	switch k {
	case groupEntry:
		return &s.groups
	case siteEntry:
		return &s.sites
	}
	return &s.pending
}

// remove marks an entry as removed. The entry stays in the table, so that readers learn of the removal.
// Removing a site also removes its pending refs.
func (t *Table) remove(e *entry) {
	if e.removed {
		return
	}

	t.setSource(e, nil)
	if e.kind == pendingEntry {
		t.countRemoved(e)
	}
	t.updateIndex(e, nil /* next */)

	e.removed = true
	e.msg = nil
	e.size = 0
	t.removedCount++
	t.bump(e)

	switch e.kind {
	case siteEntry:
		t.removeAll(t.pending[e.name])
	case groupEntry:
		t.shape++
	case pendingEntry:
	}
}

func (t *Table) removeAll(entries map[string]*entry) {
	for _, e := range entries {
		t.remove(e)
	}
}

// pruneRemoved deletes the oldest removed entries when there are too many. A reader that has not seen them yet
// gets the whole table again. The limit is about the number of refs that the sites can list. With more removals
// than that, the whole table is cheaper to send.
func (t *Table) pruneRemoved() {
	listableRefs := max(1, len(t.sites)) * 2 * maxOldest
	limit := min(maxRemovedEntries, listableRefs)
	if t.removedCount <= limit {
		return
	}

	// Collect the oldest ones, until only half of the limit remains.
	excess := t.removedCount - limit/2
	var oldest []*entry
	t.bySeq.Scan(func(e *entry) bool {
		if e.removed {
			oldest = append(oldest, e)
		}
		return len(oldest) < excess
	})

	for _, e := range oldest {
		t.bySeq.Delete(e)
		t.prunedSeq = max(t.prunedSeq, e.seq)
		t.removedCount--
		switch e.kind {
		case groupEntry:
			delete(t.groups, e.name)
		case siteEntry:
			delete(t.sites, e.name)
		case pendingEntry:
			delete(t.pending[e.name], e.ref)
			if len(t.pending[e.name]) == 0 {
				delete(t.pending, e.name)
			}
		}
	}
}

// ensureGroup returns the entry of a group, and creates an empty one if there is none.
func (t *Table) ensureGroup(path string) *entry {
	e := t.groups[path]
	if e == nil {
		e = &entry{kind: groupEntry, name: path}
		t.groups[path] = e
	}
	return e
}

// ensureSite returns the entry of a site, and creates an empty one if there is none.
func (t *Table) ensureSite(site string) *entry {
	e := t.sites[site]
	if e == nil {
		e = &entry{kind: siteEntry, name: site}
		t.sites[site] = e
	}
	return e
}

// ensurePending returns the entry of a site's pending ref, and creates an empty one if there is none.
func (t *Table) ensurePending(site, ref string) *entry {
	refs := t.pending[site]
	if refs == nil {
		refs = map[string]*entry{}
		t.pending[site] = refs
	}

	e := refs[ref]
	if e == nil {
		e = &entry{kind: pendingEntry, name: site, ref: ref}
		refs[ref] = e
	}
	return e
}

// NoteContact records that a source has just sent a message.
func (t *Table) NoteContact(s *Source) {
	t.mu.Lock()
	s.lastContact = t.Env.Now()
	t.mu.Unlock()
}

// NoteRest records for how long a source may be silent because its stream is idle.
func (t *Table) NoteRest(s *Source, rest time.Duration) {
	t.mu.Lock()
	s.restPause = rest
	t.mu.Unlock()
}

// Join returns a new live source. With a site, the source is that member of this group, and reports only on
// itself. With an empty site, it may report on group and on all groups below it.
func (t *Table) Join(group, site string) *Source {
	return &Source{group: group, site: site, live: true, lastContact: t.Env.Now(), usage: &usage{}}
}

// JoinChild returns a new live source for a child group whose leader is site. If the site is not known to be a
// member of that group, it may report only on itself.
func (t *Table) JoinChild(group, site string, isKnownSite bool) *Source {
	s := t.Join(group, "" /* site */)
	s.childLeader = site
	if !isKnownSite {
		s.site = site
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if used := t.usageByChild[group]; used != nil {
		s.usage = used
	}
	t.usageByChild[group] = s.usage
	return s
}

// Leave records that a source has disconnected. It marks all sites and groups that the source has reported as
// unreachable, and keeps their other data.
func (t *Table) Leave(s *Source, reason string) { t.leave(s, reason, false /* diverged */) }

// LeaveDiverged is Leave for a member that has stopped because its state differs from that of the others.
func (t *Table) LeaveDiverged(s *Source, reason string) { t.leave(s, reason, true /* diverged */) }

func (t *Table) leave(source *Source, reason string, diverged bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	source.live = false
	t.shape++
	lastContact := timestamppb.New(source.lastContact)

	for _, e := range t.sites {
		if e.source != source || e.removed {
			continue
		}
		h := proto.CloneOf(e.msg.(*treev1.SiteHealth))
		if h.State == Unreachable {
			continue // the leader of the site's group has already reported that, with the last contact
		}

		// Keep a time of the last contact that the report already has.
		if h.LastContact == nil {
			h.LastContact = lastContact
		}
		h.State = Unreachable
		h.Reason = reason
		h.Rate = 0
		h.Diverged = diverged
		t.set(e, h, source)
	}

	for _, e := range t.groups {
		if e.source != source || e.removed {
			continue
		}
		h := proto.CloneOf(e.msg.(*treev1.GroupHealth))
		if h.Lost && h.State != Unknown {
			continue // the group was already reported as unreachable
		}

		if h.LastContact == nil {
			h.LastContact = lastContact
		}
		h.State = Unreachable
		h.Reason = reason
		h.Lost = true
		t.set(e, h, source)
	}

	t.Changed.Notify()
}

// SetGroup stores this leader's report on its own group.
func (t *Table) SetGroup(h *treev1.GroupHealth, source *Source) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.set(t.ensureGroup(h.Group), h, source) {
		t.Changed.Notify()
	}
}

// KeepSites removes the sites of a group for which isMember returns false.
func (t *Table) KeepSites(group string, isMember func(site string) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	changed := false
	for _, e := range t.sites {
		if !e.removed && e.msg.(*treev1.SiteHealth).Group == group && !isMember(e.name) {
			t.remove(e)
			changed = true
		}
	}

	if changed {
		t.pruneRemoved()
		t.Changed.Notify()
	}
}

// Site returns the health of a site, and whether its source is connected. The health is nil if the table does
// not have the site.
func (t *Table) Site(name string) (health *treev1.SiteHealth, connected bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.sites[name]
	if e == nil || e.removed {
		return nil, false
	}
	return t.maskIfCloned(e.msg.(*treev1.SiteHealth)), e.hasLiveSource()
}

// Group returns the health of a group, and whether its source is connected. The health is nil if the table
// does not have the group.
func (t *Table) Group(path string) (health *treev1.GroupHealth, connected bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.groups[path]
	if e == nil || e.removed || e.msg == nil {
		return nil, false
	}
	return e.msg.(*treev1.GroupHealth), e.hasLiveSource()
}

// MarkUnreachable marks a site as unreachable and keeps its other data. It reports whether that has changed
// the table.
func (t *Table) MarkUnreachable(group, site, reason string) (changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	e := t.ensureSite(site)
	h := &treev1.SiteHealth{Site: site, Group: group}
	if e.hasMessage() {
		h = proto.CloneOf(e.msg.(*treev1.SiteHealth))
	}
	h.State = Unreachable
	h.Reason = reason
	h.Rate = 0
	h.Diverged = false
	h.Down = nil

	changed = t.set(e, h, nil /* source */)
	if changed {
		t.Changed.Notify()
	}
	return changed
}

// NoteDown stores the condition with which an unreachable site explains why it takes no part in its group. The
// site's next report replaces the condition. NoteDown returns false and stores nothing unless the table has
// the site in that group, in the state Unreachable.
func (t *Table) NoteDown(group, site string, condition *treev1.Trouble) (stored bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	e := t.sites[site]
	if !e.hasMessage() {
		return false
	}
	report := proto.CloneOf(e.msg.(*treev1.SiteHealth))
	if report.Group != group || report.State != Unreachable {
		return false
	}

	report.Down = &treev1.Trouble{
		Cause:           condition.Cause,
		ExactCause:      condition.ExactCause,
		Summary:         condition.Summary,
		Mend:            condition.Mend,
		Error:           condition.Error,
		SummarySentence: condition.SummarySentence,
		MendSentence:    condition.MendSentence,
	}
	shortenCondition(report.Down)
	report.Reason = report.Down.Summary
	// The free space in the last report is out of date, and might contradict the condition.
	report.Disk = nil
	report.RegistryDisk = nil

	if t.set(e, report, e.source) {
		t.Changed.Notify()
	}
	return true
}
