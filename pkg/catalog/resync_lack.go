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

// lack finds the older records that a resync must send. It reads the repositories one after another. A record that
// changes meanwhile goes with the newest changes instead.
type lack struct {
	Child            // Holding is set only for a difference
	through uint64   // the child has the records after this revision that the unread repositories ask for
	unread  []string // repositories
	owed    []uint64 // revisions, sorted once all is read
	// A change can make a partial catalog need older records. checked is the revision up to which that was looked at,
	// and listed has the needed records that are owed or sent.
	checked uint64
	listed  map[uint64]bool
}

func newLack(v View, c Child, through, checked uint64) *lack {
	l := &lack{Child: c, through: through, checked: checked, listed: map[uint64]bool{}}
	if through == 0 {
		return l
	}
	for repo := range v.snap.Repositories(everything) {
		if (v.all || MatchScope(v.scope, repo)) && (!l.holds(repo) || l.Holding.Partial != nil) {
			l.unread = append(l.unread, repo)
		}
	}
	return l
}

// holds reports whether the child has a repository from before the resync.
func (l *lack) holds(repo string) bool { return MatchScope(l.Holding.GetDemand(), repo) }

// read reads more repositories, and reports whether all that is owed is known. Records after from are not owed.
func (l *lack) read(v View, from uint64) bool {
	before := len(l.owed)
	if v.partial != nil {
		for repo := range v.changedRepositories(l.checked) {
			if !l.holds(repo) || l.Holding.Partial != nil {
				l.oweNeeded(v, v.snap.recordsIn(repo), from, l.has(v, repo))
			}
		}
		l.checked = max(l.checked, v.snap.position.Revision)
	}
	changed := len(l.unread) > 0 || len(l.owed) > before
	for n := 0; n < readAtOnce && len(l.unread) > 0; l.unread = l.unread[1:] {
		n += l.readRepository(v, l.unread[0])
	}
	if changed && len(l.unread) == 0 {
		slices.Sort(l.owed)
		l.owed = slices.Compact(l.owed)
	}
	return len(l.unread) == 0
}

// readRepository adds what the child lacks of a repository, and returns the number of records that it has read.
func (l *lack) readRepository(v View, repo string) int {
	held := l.holds(repo)
	if !held && (v.partial == nil || l.Holding == nil && l.Refs == nil) {
		before := len(l.owed)
		for _, revision := range v.snap.Refs(repo) {
			if revision <= l.through {
				l.owed = append(l.owed, revision)
			}
		}
		return (len(l.owed) - before) / 10 // they are not unpacked
	}
	if held && proto.Equal(l.Holding.Partial, v.partial) && l.unchanged(v, repo) {
		return 0
	}
	records := v.snap.recordsIn(repo)
	has := l.has(v, repo)
	if v.partial != nil {
		l.oweNeeded(v, records, l.through, has)
	}
	// The end of the resync drops what it has not named, so the child gets what it has, too. Older tombstones are pruned
	// in a tree where no group is away.
	recent := v.snap.clock.Add(-DefaultHoldTime)
	for _, rec := range records {
		if rec.Revision <= l.through && (v.partial == nil && !has(rec) ||
			!held && (l.Refs.has(RefOf(rec)) || deletedAfter(rec, recent))) {
			l.owed = append(l.owed, rec.Revision)
		}
	}
	return len(records)
}

func deletedAfter(rec *catalogv1.Record, t time.Time) bool {
	return Tombstone(rec) && rec.PublishedAt.AsTime().After(t)
}

func (l *lack) oweNeeded(v View, records []*catalogv1.Record, through uint64, has func(*catalogv1.Record) bool) {
	for _, rec := range v.snap.neededRecords(v.partial, records) {
		if rec.Revision <= through && !l.listed[rec.Revision] && !has(rec) {
			l.owed = append(l.owed, rec.Revision)
			l.listed[rec.Revision] = true
		}
	}
}

// unchanged reports whether a repository is as it was at the revision that the child holds.
func (l *lack) unchanged(v View, repo string) bool {
	for _, revision := range v.snap.Refs(repo) {
		if revision > l.Holding.Revision {
			return false
		}
	}
	return v.snap.prunedThrough <= l.Holding.Revision
}

// has returns a function that reports whether the child surely has a record of a repository, if its catalog is partial.
func (l *lack) has(v View, repo string) func(*catalogv1.Record) bool {
	switch {
	case !l.holds(repo):
		return func(*catalogv1.Record) bool { return false }
	case l.unchanged(v, repo):
		return v.snap.neededPredicate(l.Holding.Partial, repo)
	}
	return alwaysNeededPredicate(l.Holding.Partial, repo)
}

// take returns the newest of the owed records that fit, in revision order.
func (l *lack) take(v View, fits func(*catalogv1.Record) bool) (records []*catalogv1.Record) {
	for ; len(l.owed) > 0; l.owed = l.owed[:len(l.owed)-1] {
		if rec := v.snap.At(l.newest()); rec != nil && v.Match(rec) {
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

// newest returns the highest revision that is owed; 0 if none is.
func (l *lack) newest() uint64 {
	if len(l.owed) == 0 {
		return 0
	}
	return l.owed[len(l.owed)-1]
}
