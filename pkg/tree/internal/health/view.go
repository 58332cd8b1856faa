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

	// The site has not processed the ref's current record. The ref's previous record may still be pending there,
	// but the index can't be searched for it, because its revision is not known here. Report the ref as
	// waiting, so that no caller takes the previous record as delivered.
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

	// A site with a large backlog reads on beyond h.Revision, and defers the older of those records.
	deferred := h.GetDeferred()
	newestRead := deferred.GetFollowed()
	newestDeferred := deferred.GetLast()
	switch {
	case revision > newestRead:
		return false
	case revision > newestDeferred:
		return true
	default:
		// Except lists the revisions in the deferred range that the site has processed all the same.
		return slices.Contains(deferred.GetExcept(), revision)
	}
}

// Read returns the health of all groups and sites, in no particular order, and a snapshot that shows where the
// given refs are pending. The caller must not modify the results.
func (t *Table) Read(refs []catalog.Ref) (
	groups []*treev1.GroupHealth, sites []*treev1.SiteHealth, pending Pending,
) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, e := range t.groups {
		if !e.removed {
			groups = append(groups, t.readGroup(e))
		}
	}
	for _, e := range t.sites {
		if !e.removed {
			sites = append(sites, t.readSite(e))
		}
	}
	return groups, sites, t.readPending(refs)
}

// readPending returns a snapshot that shows where refs are pending. The caller must hold t.mu.
func (t *Table) readPending(refs []catalog.Ref) Pending {
	pending := Pending{
		listed:  map[string]map[string]*treev1.PendingRef{},
		indexes: map[string]*indexSnapshot{},
	}
	if len(refs) == 0 {
		return pending
	}

	for site, e := range t.sites {
		if !e.removed {
			pending.indexes[site] = t.readIndex(site)
		}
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
	return pending
}

// readGroup returns the health in a group's entry, with the last contact brought up to date. The caller must
// hold t.mu.
func (t *Table) readGroup(e *entry) *treev1.GroupHealth {
	h := e.msg.(*treev1.GroupHealth)
	if h.Lost || !e.hasLiveSource() {
		return h // the group is out of contact
	}
	if h.LastContact != nil {
		return h // a group below has set the time
	}

	h = proto.CloneOf(h)
	h.LastContact = t.lastContactWith(e.source)
	return h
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
	if h.State == Unreachable || isUnheard || !e.hasLiveSource() {
		return h // the site is out of contact
	}

	h = proto.CloneOf(h)
	h.LastContact = t.lastContactWith(e.source)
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

	// The index has only revisions, and each block covers blockSize of them. So go through the records in the range
	// of each block. Since yields the records after a revision, in order, and revisions start at 1.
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

// lastContactWith returns the time of the last contact with a connected source. A source whose stream is idle
// counts as in contact until its next message is due, which is after restPause.
func (t *Table) lastContactWith(source *Source) *timestamppb.Timestamp {
	idleTime := min(t.Env.Since(source.lastContact), source.restPause)
	return timestamppb.New(source.lastContact.Add(idleTime))
}
