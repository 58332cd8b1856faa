package catalog

import (
	"encoding/binary"
	"hash/crc32"
	"slices"
	"sort"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A resync is a series of messages that brings the catalog of a child group up to date: see resync.go. It
// sends the newest changes first, and then the older records that the child lacks. This file finds these older
// records. Two things can make them fewer:
//
//   - The resync is a "difference": it leaves out the records that the child had received completely before.
//     The child describes these in its "holding": their repositories, and the revision up to which it has them.
//   - The child has a "partial catalog". It keeps only some tags, such as the newest three, and stores only the
//     records that it needs to choose them. These are the "needed" records.
//
// The resync calls missingRecords.scan until all missing records are known, and then takes them with takeNewest, one
// message at a time. A tombstone is the record of a deleted ref.

const (
	// MaxRefHashes is the largest size of RefHashes, in bytes.
	MaxRefHashes = 1 << 20
	// shortBacklog is a number of changes that is always cheaper to send than a whole partial catalog.
	shortBacklog = 1000
	// refHashSize is the size of one hash in RefHashes, in bytes.
	refHashSize = 4
)

// Child describes the records that a child group has, as the child has reported them.
type Child struct {
	// Holding describes the records that the child has received completely. It is nil if the child can't apply
	// a difference, which is a resync that leaves these records out.
	Holding *catalogv1.Holding
	// Refs contains the refs of the child's records. It is nil if they are not known.
	Refs RefHashes
}

// RefHashes is a set of refs, stored as their sorted hashes of four bytes each. Hashes can collide, so the set
// may appear to contain a few refs that were never added.
type RefHashes []byte

func hashRef(ref Ref) uint32 { return crc32.ChecksumIEEE([]byte(ref.String())) }

func (h RefHashes) len() int { return len(h) / refHashSize }

func (h RefHashes) has(ref Ref) bool {
	hash := hashRef(ref)
	at := func(i int) uint32 { return binary.BigEndian.Uint32(h[refHashSize*i:]) }
	i := sort.Search(h.len(), func(i int) bool { return at(i) >= hash })
	return i < h.len() && at(i) == hash
}

// RefHashes returns a set with the refs of all records, and with as many of the refs in more as fit into
// MaxRefHashes. It returns nil if the refs of the records alone do not fit.
func (s *Snapshot) RefHashes(more ...Ref) RefHashes {
	if refHashSize*s.Len() > MaxRefHashes {
		return nil
	}

	var hashes []uint32
	for p := range s.records.byRef.Scan {
		hashes = append(hashes, hashRef(p.ref()))
	}
	room := MaxRefHashes/refHashSize - len(hashes)
	for _, ref := range more[:min(len(more), room)] {
		hashes = append(hashes, hashRef(ref))
	}
	slices.Sort(hashes)

	out := RefHashes{}
	for _, hash := range hashes {
		out = binary.BigEndian.AppendUint32(out, hash)
	}
	return out
}

// missingRecords finds the older records that a resync must send to a child. It reads the repositories one
// after another, in several calls of scan. A record that changes meanwhile gets a new revision, and is sent
// with the newest changes instead.
type missingRecords struct {
	// Child describes the child's records. Its Holding is set only if the resync is a difference.
	Child
	// maxRevision is the highest revision that the child may lack in the repositories that are not read yet.
	maxRevision uint64
	// unreadRepos are the repositories that must still be read.
	unreadRepos []string
	// pending are the revisions of the records that must still be sent. They are sorted once all repositories are read.
	pending []uint64

	// checkedThrough is the revision up to which scan has checked whether new changes make the child's partial
	// catalog need more of the older records.
	checkedThrough uint64
	// listedAsNeeded contains the revisions of the needed records that are pending or were sent.
	listedAsNeeded map[uint64]bool
}

// newMissingRecords prepares to find the records of a view that a child lacks, up to maxRevision. The changes
// up to checkedThrough count as checked already. If maxRevision is 0, there are no older records to read.
func newMissingRecords(v View, child Child, maxRevision, checkedThrough uint64) *missingRecords {
	missing := &missingRecords{
		Child:          child,
		maxRevision:    maxRevision,
		checkedThrough: checkedThrough,
		listedAsNeeded: map[uint64]bool{},
	}
	if maxRevision == 0 {
		return missing
	}

	for repo := range v.snap.Repositories(everything) {
		if v.hasRepository(repo) && missing.mayLackRecordsOf(repo) {
			missing.unreadRepos = append(missing.unreadRepos, repo)
		}
	}
	return missing
}

// childHasRepository reports whether the resync is a difference, and the child's holding includes a
// repository.
func (m *missingRecords) childHasRepository(repo string) bool {
	return MatchScope(m.Holding.GetDemand(), repo)
}

// mayLackRecordsOf reports whether the child may lack older records of a repository. It may if the repository is new
// to it, or if it has only a partial catalog.
func (m *missingRecords) mayLackRecordsOf(repo string) bool {
	return !m.childHasRepository(repo) || m.Holding.Partial != nil
}

// scan reads the next repositories, and reports whether all missing records are known now. It ignores the
// records after the revision newestChangesAfter, because the resync sends those as the newest changes.
func (m *missingRecords) scan(v View, newestChangesAfter uint64) (isDone bool) {
	wasDone := len(m.unreadRepos) == 0
	pendingBefore := len(m.pending)
	if v.partial != nil {
		m.addNewlyNeeded(v, newestChangesAfter)
	}
	if wasDone && len(m.pending) == pendingBefore {
		return true // Nothing was added, so pending is still sorted.
	}

	recordsRead := 0
	for recordsRead < maxRecordsReadPerPart && len(m.unreadRepos) > 0 {
		recordsRead += m.scanRepository(v, m.unreadRepos[0])
		m.unreadRepos = m.unreadRepos[1:]
	}
	if len(m.unreadRepos) > 0 {
		return false
	}

	slices.Sort(m.pending)
	m.pending = slices.Compact(m.pending)
	return true
}

// addNewlyNeeded adds the older records, up to the revision through, that a partial catalog needs because of the
// changes since the last call. For example, after a deletion it needs the next older tag.
func (m *missingRecords) addNewlyNeeded(v View, through uint64) {
	for repo := range v.changedRepositories(m.checkedThrough) {
		if m.mayLackRecordsOf(repo) {
			m.addNeeded(v, v.snap.recordsUpToPosition(repo), through, m.childHasPredicate(v, repo))
		}
	}
	m.checkedThrough = max(m.checkedThrough, v.snap.position.Revision)
}

// scanRepository adds the records that the child lacks in a repository to the pending revisions. It returns
// the cost of that, as a number of decoded records.
func (m *missingRecords) scanRepository(v View, repo string) (cost int) {
	if m.childHasRepository(repo) {
		return m.scanHeldRepository(v, repo)
	}
	hasDescribedRecords := m.Holding != nil || m.Refs != nil
	if v.partial != nil && hasDescribedRecords {
		return m.scanNewRepositoryForPartial(v, repo)
	}

	// The repository is new to the child, and is sent completely.
	added := 0
	for _, revision := range v.snap.Refs(repo) {
		if revision <= m.maxRevision {
			m.pending = append(m.pending, revision)
			added++
		}
	}
	// These records were not decoded, so each counts as only a tenth of a decoded record.
	const recordsPerDecoded = 10
	return added / recordsPerDecoded
}

// scanHeldRepository is scanRepository for a repository that the child's holding includes. The child has some of its
// records already.
func (m *missingRecords) scanHeldRepository(v View, repo string) (cost int) {
	// The child lacks nothing if neither the repository nor the choice of tags has changed.
	if proto.Equal(m.Holding.Partial, v.partial) && m.isUnchanged(v, repo) {
		return 0
	}

	records := v.snap.recordsUpToPosition(repo)
	childHas := m.childHasPredicate(v, repo)
	if v.partial != nil {
		m.addNeeded(v, records, m.maxRevision, childHas)
		return len(records)
	}

	// The child changes to a full catalog, so it gets every record that it may lack.
	for _, rec := range records {
		if rec.Revision <= m.maxRevision && !childHas(rec) {
			m.pending = append(m.pending, rec.Revision)
		}
	}
	return len(records)
}

// scanNewRepositoryForPartial is scanRepository for a repository outside the holding, if the child gets a partial
// catalog.
func (m *missingRecords) scanNewRepositoryForPartial(v View, repo string) (cost int) {
	records := v.snap.recordsUpToPosition(repo)
	m.addNeeded(v, records, m.maxRevision, m.childHasPredicate(v, repo))

	// In such a repository, the end of the resync drops every record that was not sent. So also send the records
	// that the child has reported, and the recent tombstones. Older tombstones are left out, since they would be
	// pruned anyway in a tree where all groups are connected.
	recent := v.snap.clock.Add(-DefaultHoldTime)
	for _, rec := range records {
		if rec.Revision > m.maxRevision {
			continue
		}
		if m.Refs.has(RefOf(rec)) || wasDeletedAfter(rec, recent) {
			m.pending = append(m.pending, rec.Revision)
		}
	}
	return len(records)
}

// wasDeletedAfter reports whether a record is a tombstone that was published after t.
func wasDeletedAfter(rec *catalogv1.Record, t time.Time) bool {
	return Tombstone(rec) && rec.PublishedAt.AsTime().After(t)
}

// addNeeded adds the records that the child's partial catalog needs to the pending revisions. records are the
// records of one repository. It skips the records after the revision through, and the records for which
// childHas returns true.
func (m *missingRecords) addNeeded(v View, records []*catalogv1.Record, through uint64, childHas func(*catalogv1.Record) bool) {
	for _, rec := range v.snap.neededRecords(v.partial, records) {
		if rec.Revision <= through && !m.listedAsNeeded[rec.Revision] && !childHas(rec) {
			m.pending = append(m.pending, rec.Revision)
			m.listedAsNeeded[rec.Revision] = true
		}
	}
}

// isUnchanged reports whether a repository is certainly the same as at the revision of the child's holding.
func (m *missingRecords) isUnchanged(v View, repo string) bool {
	for _, revision := range v.snap.Refs(repo) {
		if revision > m.Holding.Revision {
			return false
		}
	}
	// A deletion after the holding would no longer show if its tombstone was pruned.
	return v.snap.prunedThrough <= m.Holding.Revision
}

// childHasPredicate returns a function that reports whether the child certainly has a record of a repository.
// Call it only for a repository for which mayLackRecordsOf is true: if the holding includes the repository, the
// holding must be that of a partial catalog.
func (m *missingRecords) childHasPredicate(v View, repo string) func(*catalogv1.Record) bool {
	switch {
	case !m.childHasRepository(repo):
		return func(*catalogv1.Record) bool { return false }
	case m.isUnchanged(v, repo):
		// The child has what its partial catalog needs in this snapshot, too.
		return v.snap.neededPredicate(m.Holding.Partial, repo)
	}
	// The child chose among other records than this snapshot has, so only those that it always needs are certain.
	return alwaysNeededPredicate(m.Holding.Partial, repo)
}

// takeNewest removes the newest records from the pending revisions, as many as fit into a message, and returns
// them in revision order. The first record is always included. It skips the records that are no longer in the
// view.
func (m *missingRecords) takeNewest(v View, fits func(*catalogv1.Record) bool) (records []*catalogv1.Record) {
	for len(m.pending) > 0 {
		if rec := v.snap.At(m.newestPending()); rec != nil && v.Match(rec) {
			rec = Within(rec, v.group)
			if !fits(rec) && len(records) > 0 {
				break
			}
			records = append(records, rec)
		}
		m.pending = m.pending[:len(m.pending)-1]
	}

	slices.Reverse(records)
	return records
}

// newestPending returns the highest pending revision, or 0 if there is none.
func (m *missingRecords) newestPending() uint64 {
	if len(m.pending) == 0 {
		return 0
	}
	return m.pending[len(m.pending)-1]
}
