package catalog

import (
	"crypto/sha256"
	"encoding/hex"
	"iter"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// View is the part of a snapshot that is visible to a group with a certain demand. A "scope" selects
// repositories by patterns, and a group's "demand" is the scope to which it and the groups below it subscribe.
// A View is immutable.
//
// A view ends at the snapshot's position. A "position" describes how much of the catalog a group has: the
// epoch, the revision, and in its field Scope the "scope hash", which identifies the scope that the group
// receives. At headquarters that hash is empty. If a child's hash changes, the child needs a "resync", in
// which its parent sends the records that it lacks.
//
// There are three ways to get a view:
//
//   - [Snapshot.Offer], with the result of [Snapshot.Part], for the records to send to a child.
//   - [Snapshot.Shown] for the records that this group's own registries should serve.
//   - [Snapshot.View] for any other scope.
type View struct {
	snap *Snapshot

	// scope selects the repositories of the view. It is in canonical form: see Union.
	scope *catalogv1.Scope
	// hash is the scope hash in the position of a group with this view.
	hash string
	// matchesAll is true if scope selects every repository.
	matchesAll bool
	// isExact is true if the snapshot is known to have all records of the view's repositories. Only Offer sets
	// it.
	isExact bool

	// keep limits the view to this number of newest tags in each repository. It is 0 if there is no limit.
	keep uint32
	// rule refines which tags count as the newest ones to keep, and may be nil: see Newest.Under.
	rule *catalogv1.KeepRule
	// group is the path that For has set. During a rollout, Record.Releases lists the groups that serve each image.
	// The view limits these lists to that group and the groups below it. If the path is empty, the lists are
	// complete.
	group string
	// partial is set if the child has a partial catalog, which stores only the records that it needs to choose
	// the tags that it keeps. It is nil if the child gets all records: see View.Partial.
	partial *catalogv1.Partial
}

// View returns the view for a scope, such as a child group's demand.
func (s *Snapshot) View(scope *catalogv1.Scope) View {
	return s.view(Union(scope), ScopeHash(s.position.Scope, s.demand, scope))
}

// view returns the view for a scope in canonical form, with the given scope hash.
func (s *Snapshot) view(scope *catalogv1.Scope, hash string) View {
	return View{snap: s, scope: scope, matchesAll: isOnlyEverything(scope), hash: hash}
}

// isOnlyEverything reports whether a scope in canonical form is a single subscription to all repositories.
func isOnlyEverything(scope *catalogv1.Scope) bool {
	if len(scope.AnyOf) != 1 {
		return false
	}
	only := scope.AnyOf[0]
	return len(only.Exclude) == 0 && only.Repositories[0] == everything
}

// Part returns the part of a child's demand whose records this group has. If the child subscribes to more
// repositories, this group may first have to get them from its own parent. Meanwhile the child continues with
// this part, so it needs only one resync.
func (s *Snapshot) Part(demand *catalogv1.Scope) *catalogv1.Scope {
	if s.isUnscoped() {
		return Union(demand) // Headquarters has all records.
	}
	if !s.isComplete() {
		return Union(demand) // This group can't tell which records it has.
	}
	return Common(demand, s.demand)
}

// isUnscoped reports whether the snapshot's position has no scope hash, as at headquarters.
func (s *Snapshot) isUnscoped() bool { return s.position.Scope == "" }

// isComplete reports whether the group receives its whole demand, so that its scope hash depends on that
// demand alone. A group may receive less if its parent runs version 0.1.0 and lacks some of the repositories.
// Only the scope hash then identifies the records that the group has.
func (s *state) isComplete() bool {
	if s.demand == nil {
		return false
	}
	// If the group has a partial catalog, its hash also includes the description of that catalog.
	hashOfWholeDemand := partialHash(scopeHash(noParentHash, s.demand), s.partial)
	return s.position.Scope == hashOfWholeDemand
}

// Offer returns the view that a child receives, given the result of [Snapshot.Part]. Its hash depends only on
// that part, so the child can move to any other parent that has the same part. But if this group does not
// receive its own whole demand, the hash may also depend on this group's scope hash.
func (s *Snapshot) Offer(part *catalogv1.Scope) View {
	hasAllOfPart := s.isUnscoped() || s.isComplete()
	if !hasAllOfPart {
		return s.View(part)
	}
	v := s.view(Union(part), scopeHash(noParentHash, part))
	v.isExact = true
	return v
}

// Demand returns the demand of the view in canonical form.
func (v View) Demand() *catalogv1.Scope { return v.scope }

// Newest limits the view to the newest keep tags of each repository: see [Snapshot.Newest]. If keep is 0,
// there is no limit. Such a view describes the content of a group's own registries. For the records that a
// group receives, see [View.Partial].
func (v View) Newest(keep uint32) View {
	v.keep = keep
	v.rule = nil
	return v
}

// For limits the lists of groups in the Releases of the view's records to a group, given by its path, and
// those below it. A group receives its records in this form, so it learns of no group outside its subtree.
func (v View) For(group string) View {
	v.group = group
	return v
}

// Shown returns the view of the records that this group's own registries should serve.
func (s *Snapshot) Shown() View {
	v := s.View(&catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: []string{everything}}}})
	v.keep = s.Keep()
	v.rule = s.KeepRule()
	return v
}

// Hash returns the scope hash in the position of a group with this view.
func (v View) Hash() string { return v.hash }

// Position returns the position of a group that has received all of this view.
func (v View) Position() *catalogv1.Position {
	p := v.snap.position
	return &catalogv1.Position{Epoch: p.Epoch, Revision: p.Revision, Sum: p.Sum, Scope: v.hash}
}

// Pruned returns the revision up to which tombstones, the records of deleted refs, may be missing from the
// view.
func (v View) Pruned() uint64 { return v.snap.prunedThrough }

// Match reports whether a record of the snapshot is in the view.
func (v View) Match(rec *catalogv1.Record) bool {
	if rec.GetRevision() > v.snap.position.Revision || !v.hasRepository(rec.GetRepository()) {
		return false
	}
	if v.keep == keepAll && v.rule == nil {
		return true
	}
	return v.keptTags().Has(RefOf(rec))
}

// hasRepository reports whether a repository is in the view's scope.
func (v View) hasRepository(repo string) bool { return v.matchesAll || MatchScope(v.scope, repo) }

// keptTags returns the set of refs to which keep and rule limit the view.
func (v View) keptTags() *Newest { return v.snap.Newest(v.keep).For(v.group).Under(v.rule) }

// Since yields the records of the view with a higher revision than the given one, in revision order,
// including tombstones. Each ref appears once.
func (v View) Since(revision uint64) iter.Seq[*catalogv1.Record] {
	return func(yield func(*catalogv1.Record) bool) {
		for p := range afterRevision(v.snap.records.byRevision, revision) {
			if p.revision() > v.snap.position.Revision {
				return
			}
			// Check the scope first, to avoid decoding the records outside of it.
			if !v.matchesAll && !MatchScope(v.scope, p.ref().Repository) {
				continue
			}

			rec := v.snap.records.decode(p)
			if v.Match(rec) && !yield(Within(rec, v.group)) {
				return
			}
		}
	}
}

// Batch returns up to limit records after a revision, in revision order. A limit below 1 counts as 1. It also
// returns the position that a group at that revision reaches with them, which is the view's position if no
// more records follow.
//
// A group that continues from the returned position misses nothing. If a ref changes before the next batch,
// its record gets a higher revision, and so comes in a later batch.
func (v View) Batch(after uint64, limit int) (records []*catalogv1.Record, reached *catalogv1.Position) {
	roomLeft := limit
	takeRoom := func(*catalogv1.Record) bool {
		roomLeft--
		return roomLeft >= 0
	}
	return v.batchThatFits(after, takeRoom)
}

// batchThatFits is like Batch, but lets takeRoom decide where the batch ends. takeRoom is called once for each
// record in turn. It deducts the record from the room that is left, and reports whether the record fits. The first
// record is included even if it does not fit.
func (v View) batchThatFits(
	after uint64, takeRoom func(*catalogv1.Record) bool,
) (records []*catalogv1.Record, reached *catalogv1.Position) {
	for rec := range v.Since(after) {
		fits := takeRoom(rec)
		if fits || len(records) == 0 {
			records = append(records, rec)
			continue
		}

		last := records[len(records)-1]
		return records, &catalogv1.Position{
			Epoch:    v.snap.position.Epoch,
			Revision: last.Revision,
			Sum:      last.Sum,
			Scope:    v.hash,
		}
	}
	return records, v.Position()
}

// Relation returns how a child that should get this view can continue from its committed position: for example
// with the next changes (RelationFollows), or only with a resync (RelationResync).
func (v View) Relation(child *catalogv1.Position) Relation {
	relation := v.snap.relationTo(child)
	if relation != RelationFollows {
		return relation
	}

	// A child without a catalog can get all records as ordinary changes, unless it gets a partial catalog.
	if child.GetEpoch() == "" && v.partial == nil {
		return RelationFollows
	}

	mayHaveMissedTombstone := child.GetRevision() < v.snap.prunedThrough
	if child.GetScope() != v.hash || mayHaveMissedTombstone {
		return RelationResync
	}
	return RelationFollows
}

// Digests yields the name of each repository that has tags in the view, with a digest of these tags, their
// targets, referrers and Releases. Deleted tags do not count. If two groups have equal digests for a
// repository, they should have the same content there. The digest does not include revisions, since they do
// not affect the content.
func (v View) Digests() iter.Seq2[string, string] {
	return func(yield func(repository, digest string) bool) {
		// The tally calls yield whenever a repository is complete, and sets stopped if yield returns false.
		tally := Tally{yield: yield}
		kept := v.keptTags()

		// The records are sorted by repository, so the scope is matched only once for each.
		repo := ""
		isInScope := false
		for rec := range v.snap.Records() {
			if tally.stopped {
				return
			}
			if rec.Repository != repo {
				repo = rec.Repository
				isInScope = v.hasRepository(repo)
			}
			if !isInScope || Tombstone(rec) || rec.Revision > v.snap.position.Revision {
				continue
			}
			if kept.Has(RefOf(rec)) {
				tally.AddRecord(Within(rec, v.group))
			}
		}

		if !tally.stopped {
			tally.flush() // This yields the last repository.
		}
	}
}

// ReferrersOf returns the digests of a record's referrers, in order.
func ReferrersOf(rec *catalogv1.Record) []string { return digestsOf(rec.GetReferrers()) }

func digestsOf(list []*catalogv1.Descriptor) []string {
	out := make([]string, len(list))
	for i, d := range list {
		out[i] = d.GetDigest()
	}
	return out
}

// Digest returns one digest over all results of Digests. Groups with equal digests should have the same
// content.
func (v View) Digest() string {
	h := sha256.New()
	for repo, digest := range v.Digests() {
		var e encoder
		e.text(repo)
		e.text(digest)
		h.Write(e.Bytes())
	}
	return hex.EncodeToString(h.Sum(nil))
}
