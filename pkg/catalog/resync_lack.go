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

const (
	// MaxRefHashes is the largest size of RefHashes, in bytes.
	MaxRefHashes = 1 << 20
	// shortBacklog is a number of changes that are always cheaper to send than a whole partial catalog.
	shortBacklog = 1000
)

// Child is what a child says that it has.
type Child struct {
	// Holding is nil if the child can't apply a difference.
	Holding *catalogv1.Holding
	// Refs is nil if the child's refs are not known.
	Refs RefHashes
}

// RefHashes is a set of refs, as sorted hashes of four bytes. It may seem to have a few more.
type RefHashes []byte

func hashRef(ref Ref) uint32 { return crc32.ChecksumIEEE([]byte(ref.String())) }

func (h RefHashes) len() int { return len(h) / 4 }

func (h RefHashes) has(ref Ref) bool {
	hash := hashRef(ref)
	at := func(i int) uint32 { return binary.BigEndian.Uint32(h[4*i:]) }
	i := sort.Search(h.len(), func(i int) bool { return at(i) >= hash })
	return i < h.len() && at(i) == hash
}

// RefHashes returns the refs of all records, and some more; nil if the records are too many.
func (s *Snapshot) RefHashes(more ...Ref) RefHashes {
	if 4*s.Len() > MaxRefHashes {
		return nil
	}
	var hashes []uint32
	for p := range s.records.byRef.Scan {
		hashes = append(hashes, hashRef(p.ref()))
	}
	for _, ref := range more[:min(len(more), MaxRefHashes/4-len(hashes))] {
		hashes = append(hashes, hashRef(ref))
	}
	slices.Sort(hashes)
	out := RefHashes{}
	for _, hash := range hashes {
		out = binary.BigEndian.AppendUint32(out, hash)
	}
	return out
}

// missingRecords finds the older records that a resync must send. It reads the repositories one after another. A record that
// changes meanwhile goes with the newest changes instead.
type missingRecords struct {
	Child                // Holding is set only for a difference
	maxRevision uint64   // the child has the records after this revision that the unread repositories ask for
	unreadRepos []string // repositories
	pending     []uint64 // revisions, sorted once all is read
	// A change can make a partial catalog need older records. checked is the revision up to which that was looked at,
	// and listed has the needed records that are owed or sent.
	checkedThrough uint64
	listedAsNeeded map[uint64]bool
}

func newMissingRecords(v View, c Child, through, checked uint64) *missingRecords {
	l := &missingRecords{Child: c, maxRevision: through, checkedThrough: checked, listedAsNeeded: map[uint64]bool{}}
	if through == 0 {
		return l
	}
	for repo := range v.snap.Repositories(everything) {
		if (v.matchesAll || MatchScope(v.scope, repo)) && (!l.childHolds(repo) || l.Holding.Partial != nil) {
			l.unreadRepos = append(l.unreadRepos, repo)
		}
	}
	return l
}

// childHolds reports whether the child has a repository from before the resync.
func (l *missingRecords) childHolds(repo string) bool { return MatchScope(l.Holding.GetDemand(), repo) }

// scan reads more repositories, and reports whether all that is owed is known. Records after from are not owed.
func (l *missingRecords) scan(v View, from uint64) bool {
	before := len(l.pending)
	if v.partial != nil {
		for repo := range v.changedRepositories(l.checkedThrough) {
			if !l.childHolds(repo) || l.Holding.Partial != nil {
				l.addNeeded(v, v.snap.recordsIn(repo), from, l.childHasPredicate(v, repo))
			}
		}
		l.checkedThrough = max(l.checkedThrough, v.snap.position.Revision)
	}
	changed := len(l.unreadRepos) > 0 || len(l.pending) > before
	for n := 0; n < maxRecordsReadPerPart && len(l.unreadRepos) > 0; l.unreadRepos = l.unreadRepos[1:] {
		n += l.scanRepository(v, l.unreadRepos[0])
	}
	if changed && len(l.unreadRepos) == 0 {
		slices.Sort(l.pending)
		l.pending = slices.Compact(l.pending)
	}
	return len(l.unreadRepos) == 0
}

// scanRepository adds what the child lacks of a repository, and returns the number of records that it has read.
func (l *missingRecords) scanRepository(v View, repo string) int {
	held := l.childHolds(repo)
	if !held && (v.partial == nil || l.Holding == nil && l.Refs == nil) {
		before := len(l.pending)
		for _, revision := range v.snap.Refs(repo) {
			if revision <= l.maxRevision {
				l.pending = append(l.pending, revision)
			}
		}
		return (len(l.pending) - before) / 10 // they are not unpacked
	}
	if held && proto.Equal(l.Holding.Partial, v.partial) && l.isUnchanged(v, repo) {
		return 0
	}
	records := v.snap.recordsIn(repo)
	has := l.childHasPredicate(v, repo)
	if v.partial != nil {
		l.addNeeded(v, records, l.maxRevision, has)
	}
	// The end of the resync drops what it has not named, so the child gets what it has, too. Older tombstones are pruned
	// in a tree where no group is away.
	recent := v.snap.clock.Add(-DefaultHoldTime)
	for _, rec := range records {
		if rec.Revision <= l.maxRevision && (v.partial == nil && !has(rec) ||
			!held && (l.Refs.has(RefOf(rec)) || deletedAfter(rec, recent))) {
			l.pending = append(l.pending, rec.Revision)
		}
	}
	return len(records)
}

func deletedAfter(rec *catalogv1.Record, t time.Time) bool {
	return Tombstone(rec) && rec.PublishedAt.AsTime().After(t)
}

func (l *missingRecords) addNeeded(v View, records []*catalogv1.Record, through uint64, has func(*catalogv1.Record) bool) {
	for _, rec := range v.snap.neededRecords(v.partial, records) {
		if rec.Revision <= through && !l.listedAsNeeded[rec.Revision] && !has(rec) {
			l.pending = append(l.pending, rec.Revision)
			l.listedAsNeeded[rec.Revision] = true
		}
	}
}

// isUnchanged reports whether a repository is as it was at the revision that the child holds.
func (l *missingRecords) isUnchanged(v View, repo string) bool {
	for _, revision := range v.snap.Refs(repo) {
		if revision > l.Holding.Revision {
			return false
		}
	}
	return v.snap.prunedThrough <= l.Holding.Revision
}

// childHasPredicate returns a function that reports whether the child surely has a record of a repository, if its catalog is partial.
func (l *missingRecords) childHasPredicate(v View, repo string) func(*catalogv1.Record) bool {
	switch {
	case !l.childHolds(repo):
		return func(*catalogv1.Record) bool { return false }
	case l.isUnchanged(v, repo):
		return v.snap.neededPredicate(l.Holding.Partial, repo)
	}
	return alwaysNeededPredicate(l.Holding.Partial, repo)
}

// takeNewest returns the newest of the owed records that fit, in revision order.
func (l *missingRecords) takeNewest(v View, fits func(*catalogv1.Record) bool) (records []*catalogv1.Record) {
	for ; len(l.pending) > 0; l.pending = l.pending[:len(l.pending)-1] {
		if rec := v.snap.At(l.newestPending()); rec != nil && v.Match(rec) {
			rec = Within(rec, v.group)
			if !fits(rec) && len(records) > 0 {
				break
			}
			records = append(records, rec)
		}
	}
	slices.Reverse(records)
	return records
}

// newestPending returns the highest revision that is owed; 0 if none is.
func (l *missingRecords) newestPending() uint64 {
	if len(l.pending) == 0 {
		return 0
	}
	return l.pending[len(l.pending)-1]
}
