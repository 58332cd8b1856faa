package catalog

import (
	"iter"
	"math"
	"strings"

	"github.com/fanout-io/fanout/internal/sorted"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// recordSet contains the records of a catalog, in several trees that serve as indexes. The trees are copied on
// write. They share the records in a compact encoding, the type packed. A record that would be too slow to
// decode, such as one in a rollout, stays "whole": its packed form has only the ref, the revision and the
// flags, and its message is kept separately.
type recordSet struct {
	// byRef contains all records, sorted by ref.
	byRef sorted.Set[packed]
	// byRevision contains all records, sorted by revision and then by ref.
	byRevision sorted.Set[packed]
	// marked contains the records that are deleted, expired or pins, or that give some groups another image.
	// It is sorted by revision and then by ref.
	marked sorted.Set[packed]
	// promoted contains the records whose tags have had a rollout. It is sorted by revision and then by ref.
	promoted sorted.Set[packed]
	// whole contains the messages of the whole records. Each record has several entries:
	//
	//   - One under noRollout, the empty ID, by which decode finds the message.
	//   - One under the ID of each of its rollouts. That is how the groups below headquarters find the refs of a
	//     rollout, since only headquarters stores the rollouts themselves.
	whole sorted.Set[wholeRecord]
	// live is the number of records that are not tombstones, which are the records of deleted tags.
	live int
}

// wholeRecord is an entry of recordSet.whole, which is sorted by the ID of the rollout and then by the key of the
// packed record.
type wholeRecord struct {
	rollout, key string
	rec          *catalogv1.Record
}

func newRecordSet() recordSet {
	byRevision := func(a, b packed) bool {
		x := a.revision()
		y := b.revision()
		if x != y {
			return x < y
		}
		return a.key() < b.key()
	}
	byRollout := func(a, b wholeRecord) bool {
		if a.rollout != b.rollout {
			return a.rollout < b.rollout
		}
		return a.key < b.key
	}

	return recordSet{
		byRef:      sorted.New(func(a, b packed) bool { return a.key() < b.key() }),
		byRevision: sorted.New(byRevision),
		marked:     sorted.New(byRevision),
		promoted:   sorted.New(byRevision),
		whole:      sorted.New(byRollout),
	}
}

func (r *recordSet) copy() recordSet {
	return recordSet{
		byRef:      r.byRef.Copy(),
		byRevision: r.byRevision.Copy(),
		marked:     r.marked.Copy(),
		promoted:   r.promoted.Copy(),
		whole:      r.whole.Copy(),
		live:       r.live,
	}
}

// rolloutsOf returns the IDs of the rollouts that have a layer (an entry of Record.Releases) in a record.
func rolloutsOf(rec *catalogv1.Record) (ids []string) {
	for _, r := range rec.GetReleases() {
		if r.GetRollout() != "" {
			ids = append(ids, r.GetRollout())
		}
	}
	return ids
}

// refKey returns the search key for a ref in recordSet.byRef, which compares only refs.
func refKey(ref Ref) packed { return packed(packHead(ref, 0 /* revision */, 0 /* flags */)) }

// revisionKey returns a search key that sorts before the records with a revision, in a tree that is sorted by revision.
func revisionKey(revision uint64) packed { return packed(packHead(Ref{}, revision, 0 /* flags */)) }

// put stores rec, which must not be modified any more, as the record of its ref.
func (r *recordSet) put(rec *catalogv1.Record) {
	p := pack(rec)
	if old, replaced := r.byRef.Set(p); replaced {
		r.unindex(old)
	}

	r.byRevision.Set(p)
	if p.has(flagMarked) {
		r.marked.Set(p)
	}
	if p.has(flagPromoted) {
		r.promoted.Set(p)
	}
	if p.has(flagWhole) {
		for _, id := range append(rolloutsOf(rec), noRollout) {
			r.whole.Set(wholeRecord{id, p.key(), rec})
		}
	}
	if !p.has(flagTombstone) {
		r.live++
	}
}

// drop removes the record of a ref.
func (r *recordSet) drop(ref Ref) {
	if old, found := r.byRef.Delete(refKey(ref)); found {
		r.unindex(old)
	}
}

// unindex removes a record from all indexes except byRef.
func (r *recordSet) unindex(p packed) {
	r.byRevision.Delete(p)
	if p.has(flagMarked) {
		r.marked.Delete(p)
	}
	if p.has(flagPromoted) {
		r.promoted.Delete(p)
	}
	if p.has(flagWhole) {
		for _, id := range append(rolloutsOf(r.decode(p)), noRollout) {
			r.whole.Delete(wholeRecord{rollout: id, key: p.key()})
		}
	}
	if !p.has(flagTombstone) {
		r.live--
	}
}

// decode returns the message for a packed record of this set.
func (r *recordSet) decode(p packed) *catalogv1.Record {
	if p.has(flagWhole) {
		w, _ := r.whole.Get(wholeRecord{rollout: noRollout, key: p.key()})
		return w.rec
	}
	return p.unpack()
}

// decodeAll yields the message for each packed record in all. These must be records of this set.
func (r *recordSet) decodeAll(all iter.Seq[packed]) iter.Seq[*catalogv1.Record] {
	return func(yield func(*catalogv1.Record) bool) {
		all(func(p packed) bool { return yield(r.decode(p)) })
	}
}

func (r *recordSet) find(ref Ref) (packed, bool) { return r.byRef.Get(refKey(ref)) }

// inRepository yields the records of a repository, ordered by tag.
func (r *recordSet) inRepository(repository string) iter.Seq[packed] {
	return r.withPrefix(repository, "")
}

// withPrefix yields the records of a repository whose tags begin with prefix.
func (r *recordSet) withPrefix(repository, prefix string) iter.Seq[packed] {
	return func(yield func(packed) bool) {
		from := refKey(Ref{Repository: repository, Tag: prefix})
		r.byRef.Ascend(from, func(p packed) bool { return strings.HasPrefix(p.key(), from.key()) && yield(p) })
	}
}

// afterRevision yields the records of a tree that have a higher revision than the given one. The tree must be
// sorted by revision.
func afterRevision(tree sorted.Set[packed], revision uint64) iter.Seq[packed] {
	return func(yield func(packed) bool) {
		if revision < math.MaxUint64 { // Otherwise revision+1 would overflow.
			tree.Ascend(revisionKey(revision+1), yield)
		}
	}
}

// get returns the record of a ref, and whether there is one.
func (s *state) get(ref Ref) (*catalogv1.Record, bool) {
	if p, ok := s.records.find(ref); ok {
		return s.records.decode(p), true
	}
	return nil, false
}

// at returns the record that has a revision, or nil.
func (s *state) at(revision uint64) *catalogv1.Record {
	if revision == 0 {
		return nil // Revisions begin at 1.
	}
	p, ok := firstFrom(s.records.byRevision, revisionKey(revision))
	if !ok || p.revision() != revision {
		return nil
	}
	return s.records.decode(p)
}

// firstFrom returns the first record of a tree that does not sort before key, and whether there is one.
func firstFrom(tree sorted.Set[packed], key packed) (first packed, ok bool) {
	tree.Ascend(key, func(p packed) bool {
		first, ok = p, true
		return false
	})
	return first, ok
}

// Len returns the number of records, including tombstones.
func (s *Snapshot) Len() int { return s.records.byRef.Len() }

// Live returns the number of records that are not tombstones.
func (s *Snapshot) Live() int { return s.records.live }

// Get returns the record of a ref, which may be a tombstone, and whether there is one. Two calls may return
// different pointers to equal messages.
func (s *Snapshot) Get(ref Ref) (*catalogv1.Record, bool) { return s.get(ref) }

// At returns the record that has a revision, or nil.
func (s *Snapshot) At(revision uint64) *catalogv1.Record { return s.at(revision) }

// Records yields all records ordered by ref, including tombstones. A million take about two seconds.
func (s *Snapshot) Records() iter.Seq[*catalogv1.Record] {
	return s.records.decodeAll(s.records.byRef.Scan)
}

// Repository yields the records of one repository ordered by tag, including tombstones.
func (s *Snapshot) Repository(repo string) iter.Seq[*catalogv1.Record] {
	return s.records.decodeAll(s.records.inRepository(repo))
}

// Refs yields the ref and the revision of each record of a repository. It is much cheaper than Repository,
// since it decodes no records.
func (s *Snapshot) Refs(repo string) iter.Seq2[Ref, uint64] {
	return func(yield func(Ref, uint64) bool) {
		s.records.inRepository(repo)(func(p packed) bool { return yield(p.ref(), p.revision()) })
	}
}

// Repositories yields the names of the repositories that match a pattern, in order. That includes repositories
// that have only tombstones. It reads one record of each repository whose name begins with the literal prefix
// of the pattern.
func (s *Snapshot) Repositories(pattern string) iter.Seq[string] {
	prefix := pattern
	if i := strings.IndexAny(pattern, `*?[{\`); i >= 0 {
		prefix = strings.TrimRight(pattern[:i], "/") // The pattern a/** also matches the repository a.
	}

	return func(yield func(string) bool) {
		from := prefix
		for {
			repo := s.records.firstRepositoryFrom(from)
			if repo == "" || !strings.HasPrefix(repo, prefix) {
				return
			}

			if MatchPatterns([]string{pattern}, nil /* exclude */, repo) && !yield(repo) {
				return
			}
			// Skip the other records of repo. Their keys begin with repo+"\x00", so they all sort before this.
			from = repo + "\x01"
		}
	}
}

// firstRepositoryFrom returns the first repository that does not sort before name, or "" if there is none.
func (r *recordSet) firstRepositoryFrom(name string) string {
	if p, ok := firstFrom(r.byRef, refKey(Ref{Repository: name})); ok {
		return p.ref().Repository
	}
	return ""
}

// Since yields the records with a higher revision than the given one, in revision order, including
// tombstones. Each ref appears once.
func (s *Snapshot) Since(revision uint64) iter.Seq[*catalogv1.Record] {
	return s.records.decodeAll(afterRevision(s.records.byRevision, revision))
}

// Marked yields the tombstones, the pins, and the records that have expired or have layers, in revision order.
// It does not read the others, which are usually nearly all.
func (s *Snapshot) Marked() iter.Seq[*catalogv1.Record] { return s.MarkedSince(0) }

// MarkedSince is like Marked, but yields only the records with a higher revision than the given one.
func (s *Snapshot) MarkedSince(revision uint64) iter.Seq[*catalogv1.Record] {
	return s.records.decodeAll(afterRevision(s.records.marked, revision))
}

// InRollout yields the records that have a layer of a rollout, ordered by ref.
func (s *Snapshot) InRollout(id string) iter.Seq[*catalogv1.Record] {
	return func(yield func(*catalogv1.Record) bool) {
		if id == noRollout {
			return // The entries under this ID exist only for decode.
		}
		s.records.whole.Ascend(wholeRecord{rollout: id}, func(w wholeRecord) bool {
			return w.rollout == id && yield(w.rec)
		})
	}
}
