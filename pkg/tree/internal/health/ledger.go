package health

import (
	"cmp"
	"iter"
	"slices"
	"strings"
	"unique"

	"github.com/fanout-io/fanout/internal/sorted"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Ledger holds the pending refs of this site, from which the site makes its reports. A report has two parts,
// and the ledger keeps the data for both up to date as Update gives it each change:
//
//   - A short list of refs, with some from each "lane". A lane has the refs with the same state and rollout.
//   - The index, which has the states of all refs without their names. It has one block for each range of
//     blockSize revisions, and groups the revisions of a block by "kind": by state, cause and flags.
//
// So a report costs the same for a million refs as for a few thousand. A Ledger is in memory only, and is not
// safe for concurrent use.
type Ledger struct {
	group string
	// position is the epoch and the revision of the catalog with which the refs were last compared.
	position *catalogv1.Position

	// byName has all pending refs, ordered by name.
	byName sorted.Set[*ownRef]
	// lanes has the same refs by lane, each with the newest ref first.
	lanes map[lane]sorted.Set[*ownRef]
	// lastListed has the messages of the last report. The next report reuses them, so an unchanged ref is neither
	// copied nor compared.
	lastListed map[listing]*treev1.PendingRef

	// revisions has the content of the index: the sorted revisions of the refs, by block and kind. A revision is
	// repeated if several refs have it.
	revisions map[uint64]map[refKind][]uint64
	// blocks has the encoded blocks of the index, by the keys that makeIndex returns.
	blocks map[string]*treev1.PendingRef
	// staleBlocks has the blocks whose revisions have changed since they were encoded.
	staleBlocks map[uint64]bool
}

// lane identifies the pending refs that are in the same state and belong to the same rollout. rollout is empty
// for the refs that no rollout changes.
type lane struct{ state, rollout string }

// ownRef is a pending ref of this site, with the values that the ledger has derived from its record.
type ownRef struct {
	*treev1.PendingRef
	// recordRevision is the revision of the ref's record. It is 0 if the catalog has no record.
	recordRevision uint64
	// kind and lane are interned, because very many refs share a few values.
	kind unique.Handle[refKind]
	lane unique.Handle[lane]
}

// id returns the ref as "repository:tag".
func (r *ownRef) id() string { return r.GetRepository() + ":" + r.GetTag() }

func compareNames(x, y *ownRef) int {
	return cmp.Or(strings.Compare(x.Repository, y.Repository), strings.Compare(x.Tag, y.Tag))
}

// newestFirst orders refs by descending revision, and then by name.
func newestFirst(x, y *ownRef) int {
	if c := cmp.Compare(y.Revision, x.Revision); c != 0 {
		return c
	}
	return compareNames(x, y)
}

// sortedBy returns an empty set that is ordered by compare.
func sortedBy(compare func(x, y *ownRef) int) sorted.Set[*ownRef] {
	return sorted.New(func(x, y *ownRef) bool { return compare(x, y) < 0 })
}

// NewLedger returns an empty ledger for a site in group.
func NewLedger(group string) *Ledger {
	return &Ledger{
		group:       group,
		byName:      sortedBy(compareNames),
		lanes:       map[lane]sorted.Set[*ownRef]{},
		revisions:   map[uint64]map[refKind][]uint64{},
		blocks:      map[string]*treev1.PendingRef{},
		staleBlocks: map[uint64]bool{},
	}
}

// find returns the ledger's pending ref with that name, or nil if the ref is not pending.
func (l *Ledger) find(ref catalog.Ref) *ownRef {
	r, _ := l.byName.Get(&ownRef{PendingRef: &treev1.PendingRef{Repository: ref.Repository, Tag: ref.Tag}})
	return r
}

// Update applies changes to the ledger. A nil value means that the ref is no longer pending. The ledger keeps
// the values, so the caller must not modify them afterwards. snap must not be older than the changes.
//
// onChange is called for each ref whose value is replaced, with the old and the new value. Either may be nil.
func (l *Ledger) Update(
	snap *catalog.Snapshot, changes map[catalog.Ref]*treev1.PendingRef, onChange func(before, after *treev1.PendingRef),
) {
	l.followCatalog(snap)

	for ref, p := range changes {
		var before *treev1.PendingRef
		old := l.find(ref)
		if old != nil {
			before = old.PendingRef
		}
		if before != p {
			l.replace(old, p, snap)
			onChange(before, p)
		}
	}
}

// followCatalog derives the kind and the lane again for the refs whose records may have changed since the last
// call.
func (l *Ledger) followCatalog(snap *catalog.Snapshot) {
	previous := l.position
	current := snap.Position()
	l.position = current

	if l.mustRefreshAll(previous, current) {
		for _, r := range l.byName.Items() {
			l.refresh(r, snap)
		}
		return
	}

	for rec := range snap.Since(previous.GetRevision()) {
		if rec.GetRevision() > current.GetRevision() {
			// Stop at the catalog's position. Records beyond it can exist during a resync, in which the parent
			// sends the records that the group lacks.
			break
		}
		if r := l.find(catalog.RefOf(rec)); r != nil {
			l.refresh(r, snap)
		}
	}
}

// mustRefreshAll reports whether followCatalog has to go through all refs of the ledger, and not only through
// the records between two positions of the catalog.
func (l *Ledger) mustRefreshAll(previous, current *catalogv1.Position) bool {
	// The revisions of different epochs can't be compared.
	if previous.GetEpoch() != current.GetEpoch() {
		return true
	}
	// Scope is a hash of the repositories that the group receives. When it changes, records may arrive with old
	// revisions.
	if previous.GetScope() != current.GetScope() {
		return true
	}
	// Otherwise take the way that has fewer steps.
	newRevisions := current.GetRevision() - previous.GetRevision()
	return newRevisions > uint64(l.byName.Len())
}

// refresh derives the kind and the lane of a ref again from its current record.
func (l *Ledger) refresh(r *ownRef, records Catalog) { l.replace(r, r.PendingRef, records) }

// replace removes old from the ledger and adds p. Either may be nil.
func (l *Ledger) replace(old *ownRef, p *treev1.PendingRef, records Catalog) {
	if old != nil {
		l.remove(old)
	}
	if p != nil {
		l.add(p, records)
	}
}

// remove takes a ref out of byName, its lane and the index.
func (l *Ledger) remove(r *ownRef) {
	laneKey := r.lane.Value()
	l.byName.Delete(r)
	l.lanes[laneKey].Delete(r)
	if l.lanes[laneKey].Len() == 0 {
		delete(l.lanes, laneKey)
	}
	l.removeRevisions(r)
}

// add puts a ref into byName, its lane and the index.
func (l *Ledger) add(p *treev1.PendingRef, records Catalog) {
	rec, _ := records.Get(catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()})
	laneKey := lane{state: p.GetState()}
	// Releases are the entries with which rollouts give some groups another image. The last is the newest.
	if releases := rec.GetReleases(); len(releases) > 0 {
		laneKey.rollout = releases[len(releases)-1].GetRollout()
	}
	if l.lanes[laneKey] == nil {
		l.lanes[laneKey] = sortedBy(newestFirst)
	}

	r := &ownRef{
		PendingRef:     p,
		recordRevision: rec.GetRevision(),
		kind:           unique.Make(kindOf(p, rec, l.group)),
		lane:           unique.Make(laneKey),
	}
	l.byName.Set(r)
	l.lanes[laneKey].Set(r)
	l.addRevisions(r)
}

// indexedRevisions returns the revisions under which the index has the ref.
//
// For a short time after a record has changed, the ref's revision differs from that of its record. A reader may
// have either record, so the index has both revisions.
func (r *ownRef) indexedRevisions() (revisions []uint64) {
	if r.GetRevision() != 0 {
		revisions = append(revisions, r.GetRevision())
	}
	if r.recordRevision != 0 && r.recordRevision != r.GetRevision() {
		revisions = append(revisions, r.recordRevision)
	}
	return revisions
}

// addRevisions adds the revisions of a ref to the index.
func (l *Ledger) addRevisions(r *ownRef) {
	kind := r.kind.Value()
	for _, revision := range r.indexedRevisions() {
		byKind := l.editBlock(revision / blockSize)
		i, _ := slices.BinarySearch(byKind[kind], revision)
		byKind[kind] = slices.Insert(byKind[kind], i, revision)
	}
}

// removeRevisions removes the revisions of a ref from the index.
func (l *Ledger) removeRevisions(r *ownRef) {
	kind := r.kind.Value()
	for _, revision := range r.indexedRevisions() {
		byKind := l.editBlock(revision / blockSize)
		i, _ := slices.BinarySearch(byKind[kind], revision)
		byKind[kind] = slices.Delete(byKind[kind], i, i+1)
		if len(byKind[kind]) == 0 {
			delete(byKind, kind)
		}
	}
}

// editBlock marks a block of the index as stale, and returns its revisions for the caller to change.
func (l *Ledger) editBlock(block uint64) map[refKind][]uint64 {
	l.staleBlocks[block] = true
	if l.revisions[block] == nil {
		l.revisions[block] = map[refKind][]uint64{}
	}
	return l.revisions[block]
}

// listCandidates returns the refs from which listRefs chooses the short list of a report, with the newest first.
// That list has up to maxDetailed of the newest refs of each state, and the maxOldest oldest refs that still need
// work (isOpen). So the candidates are the refs at those ends of each lane.
//
// There are more candidates than listRefs lists, because it must also report where it begins to leave refs out.
func (l *Ledger) listCandidates() (refs []*ownRef) {
	const (
		newestCandidates = maxDetailed + 1
		// An old ref may be listed as one of the newest too, so this must exceed maxOldest + maxDetailed.
		oldestCandidates = 2 * maxOldest
	)
	for key, laneRefs := range l.lanes {
		refs = appendFirst(refs, laneRefs.Scan, newestCandidates)
		if isOpen(key.state) {
			refs = appendFirst(refs, laneRefs.Reverse, oldestCandidates)
		}
	}

	slices.SortFunc(refs, newestFirst)
	return slices.Compact(refs) // the two ends of a short lane overlap
}

// appendFirst appends the first n refs of a sequence. n must be at least 1.
func appendFirst(refs []*ownRef, sequence iter.Seq[*ownRef], n int) []*ownRef {
	end := len(refs) + n
	for r := range sequence {
		refs = append(refs, r)
		if len(refs) == end {
			break
		}
	}
	return refs
}

// count returns the number of pending refs in a state.
func (l *Ledger) count(state string) (n uint64) {
	for key, laneRefs := range l.lanes {
		if key.state == state {
			n += uint64(laneRefs.Len())
		}
	}
	return n
}
