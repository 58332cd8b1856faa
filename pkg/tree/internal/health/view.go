package health

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Pending is a snapshot that shows at which sites some refs are pending. Table.Read returns it. It must not be
// modified.
//
// It has two parts for each site. The site's list has details, but may leave out refs. A site with many
// pending refs also has an index, which has the state of all of them, but identifies them only by their
// revisions.
type Pending struct {
	listed  map[string]map[string]*treev1.PendingRef // by site and ref
	indexes map[string]*indexSnapshot                // by site
}

// Get returns the details of a ref if it is pending at a site, and nil otherwise. records must not be older
// than p.
//
// If the site has not processed the ref's record yet, the result depends on the site. With an index, the ref
// is returned as waiting. Without an index, the result is nil. So nil alone does not mean delivered: see
// HasProcessed.
func (p Pending) Get(site string, ref catalog.Ref, records Catalog) *treev1.PendingRef {
	listed := p.listed[site][ref.String()]
	index := p.indexes[site]
	if listed != nil || index == nil {
		return listed
	}

	// The site's list does not have the ref, but its index may. The index identifies refs by their revisions.
	rec, ok := records.Get(ref)
	if !ok {
		return nil
	}
	if found := index.find(rec); found != nil {
		return found
	}
	if HasProcessed(index.health, rec.GetRevision()) {
		return nil // the ref is delivered
	}

	// The site has not processed the ref's current record, so report the ref as waiting. A nil result could
	// mislead a caller that asks about the ref's previous record, which may still be pending. The index can't
	// tell, because the revision of the previous record is not known here.
	reason := unprocessedReason(index.health, rec.GetRevision())
	return &treev1.PendingRef{
		Site:           site,
		Repository:     ref.Repository,
		Tag:            ref.Tag,
		Revision:       rec.GetRevision(),
		State:          string(states.Waiting),
		Reason:         reason.GetText(),
		ReasonSentence: reason,
		Since:          rec.GetPublishedAt(),
	}
}

// unprocessedReason explains why a site has not processed a revision.
func unprocessedReason(h *treev1.SiteHealth, revision uint64) *treev1.Sentence {
	// Followed is the newest revision that a site with a large backlog has read.
	if revision <= h.GetDeferred().GetFollowed() {
		return sentence.New("backlog-deferred", "the site works through more refs than it reports, so this one may be "+
			"delivered; fanoutctl why asks the site itself")
	}
	return sentence.New("site-lacks-record", "the site has not received the record yet")
}

// HasProcessed reports whether a site has processed a revision. The ref with that revision is then delivered,
// unless it is pending.
func HasProcessed(h *treev1.SiteHealth, revision uint64) bool {
	if revision <= h.GetRevision() {
		return true
	}

	// A site with a large backlog defers older records. Above h.Revision, it has still processed these
	// revisions:
	//
	//   - Those after Last (the last deferred one), up to Followed (the newest that it has read).
	//   - The earlier ones that Except lists.
	deferred := h.GetDeferred()
	if revision > deferred.GetFollowed() {
		return false
	}
	return revision > deferred.GetLast() || slices.Contains(deferred.GetExcept(), revision)
}

// Read returns the health of all groups and sites, in no particular order, and a snapshot that shows where the
// given refs are pending. The caller must not modify the results.
func (t *Table) Read(refs []catalog.Ref) (
	groups []*treev1.GroupHealth, sites []*treev1.SiteHealth, pending Pending,
) {
	t.mu.Lock()
	defer t.mu.Unlock()

	pending = Pending{
		listed:  map[string]map[string]*treev1.PendingRef{},
		indexes: map[string]*indexSnapshot{},
	}

	for _, e := range t.groups {
		if e.removed {
			continue
		}
		h := e.msg.(*treev1.GroupHealth)
		// The time in the message stays if the group is out of contact (Lost), or if a group below has set it.
		keepStored := h.Lost || h.LastContact != nil
		if at := t.liveContact(e, keepStored); at != nil {
			h = proto.CloneOf(h)
			h.LastContact = at
		}
		groups = append(groups, h)
	}

	for _, e := range t.sites {
		if e.removed {
			continue
		}
		if len(refs) > 0 {
			pending.indexes[e.name] = t.readIndex(e.name)
		}
		sites = append(sites, t.readSite(e))
	}

	for _, ref := range refs {
		key := ref.String()
		for site, entries := range t.pending {
			e := entries[key]
			if e == nil || e.removed {
				continue
			}
			if pending.listed[site] == nil {
				pending.listed[site] = map[string]*treev1.PendingRef{}
			}
			pending.listed[site][key] = e.msg.(*treev1.PendingRef)
		}
	}

	return groups, sites, pending
}

// ReadSite returns the health of one site in the same form as Read. It returns nil if the table does not have
// the site.
func (t *Table) ReadSite(site string) *treev1.SiteHealth {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.sites[site]; e.hasMessage() {
		return t.readSite(e)
	}
	return nil
}

// readSite returns the health in a site's entry, with three adjustments:
//
//   - A cloned site, which several agents claim to be, reports no progress.
//   - A list that leaves out some pending refs counts as complete if the table has the site's whole index.
//   - The last contact is brought up to date, unless the site is out of contact.
//
// The caller must hold t.mu.
func (t *Table) readSite(e *entry) *treev1.SiteHealth {
	h := t.withIndex(t.maskIfCloned(e.msg.(*treev1.SiteHealth)))

	// A site that is starting may have the state Unknown too, but it is in contact.
	isUnheard := h.State == Unknown && !h.Starting
	keepStored := h.State == Unreachable || isUnheard
	if at := t.liveContact(e, keepStored); at != nil {
		h = proto.CloneOf(h)
		h.LastContact = at
	}
	return h
}

// PendingRefs returns the pending refs that a site lists, ordered by name. It leaves out the blocks of the
// index.
func (t *Table) PendingRefs(site string) []*treev1.PendingRef {
	t.mu.Lock()
	defer t.mu.Unlock()

	var out []*treev1.PendingRef
	for _, e := range t.pending[site] {
		if p, _ := e.msg.(*treev1.PendingRef); p != nil && !isBlock(p) {
			out = append(out, p)
		}
	}

	slices.SortFunc(out, func(a, b *treev1.PendingRef) int {
		return cmp.Or(strings.Compare(a.Repository, b.Repository), strings.Compare(a.Tag, b.Tag))
	})
	return out
}

// IndexedRefs returns the refs in a site's index that have the lowest revisions, at most limit of them. It
// returns nil if the table does not have the whole index.
func (t *Table) IndexedRefs(site string, records Catalog, limit int) (refs []catalog.Ref) {
	t.mu.Lock()
	index := t.readIndex(site)
	t.mu.Unlock()
	if index == nil {
		return nil
	}

	var blocks []uint64
	for name := range index.blocks {
		if block, err := strconv.ParseUint(name, 10, 64); err == nil {
			blocks = append(blocks, block)
		}
	}
	slices.Sort(blocks)

	// The index has only revisions, so look up each record of each block.
	for _, block := range blocks {
		firstRevision := max(block*blockSize, 1)
		for rec := range records.Since(firstRevision - 1) {
			if rec.GetRevision()/blockSize != block || len(refs) == limit {
				break
			}
			if index.find(rec) != nil {
				refs = append(refs, catalog.RefOf(rec))
			}
		}
	}
	return refs
}

// liveContact returns the time of the last contact with the source of an entry. A source whose stream is idle
// counts as in contact until its next message is due.
//
// It returns nil if the time in the entry's own message applies: when the source is not connected, or
// keepStored is set.
func (t *Table) liveContact(e *entry, keepStored bool) *timestamppb.Timestamp {
	if !e.hasLiveSource() || keepStored {
		return nil
	}

	source := e.source
	idleTime := min(t.Env.Since(source.lastContact), source.restPause)
	return timestamppb.New(source.lastContact.Add(idleTime))
}
