package catalog

import (
	"bytes"
	"iter"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/sorted"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Snapshot is the state of a Machine at one point in time. It is immutable and safe for concurrent use. The
// messages and slices that its methods return are shared, and must not be modified.
//
// Its "position" describes how much of headquarters' catalog it has: the epoch, the revision up to which it
// has all changes, the "sum" (a hash over these changes), and the "scope hash" (a hash of the repositories
// that it receives). A group that can't continue from its position gets a "resync", in which its parent sends
// the records that it lacks.
//
// An "epoch" is the ID of one history of revisions. A new one begins when headquarters is founded or restored.
type Snapshot struct {
	state
	// sums contains the sums of recent revisions: see SumAt.
	sums sorted.Set[revisionSum]
}

// Position returns the position in headquarters' catalog. Its epoch is empty if nothing was founded or
// received yet.
func (s *Snapshot) Position() *catalogv1.Position { return s.position }

// Ancestors returns the earlier epochs from which the current one was restored, oldest first.
func (s *Snapshot) Ancestors() []*catalogv1.Ancestor { return s.ancestors }

// Clock returns the machine's clock. That is the latest time of any command, unless the clock was far ahead
// and has been turned back. It is zero before the first command.
func (s *Snapshot) Clock() time.Time { return s.clock }

// Founded reports whether the catalog was founded here, so that the group is headquarters.
func (s *Snapshot) Founded() bool { return s.isHeadquarters }

// Resyncing returns the ID of the resync that the group is receiving, or "" if there is none.
func (s *Snapshot) Resyncing() string { return s.resyncID }

// Restoring reports whether a saved catalog is only partly restored.
func (s *Snapshot) Restoring() bool { return s.restoreID != "" }

// Accepted returns the epoch that an operator has accepted in place of the current one, until the group has
// received it completely. It returns "" if there is no such epoch. A group needs that consent to follow a catalog
// whose history is foreign to its own.
func (s *Snapshot) Accepted() string { return s.acceptedEpoch }

// EpochOf returns the epoch to which the revision of a record belongs. The record must come from this
// snapshot, or from an earlier snapshot of the same catalog. EpochOf returns "" if the epoch is not known.
// That happens while an accepted epoch replaces the catalog, and for the records that such a replacement has
// removed.
func (s *Snapshot) EpochOf(rec *catalogv1.Record) string {
	if s.isHeadquarters {
		// The epoch of headquarters never changes. So the stored record need not match, and rec may even come
		// from an answer that is newer than this snapshot.
		return s.position.Epoch
	}

	stored, ok := s.get(RefOf(rec))
	if !ok {
		return ""
	}
	if s.isOfReplacedEpoch(RefOf(rec)) {
		return "" // A resync is replacing the catalog, and has not sent this ref yet.
	}

	// rec belongs to the current epoch only if the stored record is the same change, or a later one.
	isSameChange := stored.Revision == rec.GetRevision() && bytes.Equal(stored.Sum, rec.GetSum())
	isLaterChange := stored.Revision > rec.GetRevision()
	if isSameChange || isLaterChange {
		return s.position.Epoch
	}
	return ""
}

// Demand returns the group's demand: the repositories that it has asked of its parent, and from which the
// scope hash of the position was computed. It returns nil at headquarters, and if the demand is not known.
func (s *Snapshot) Demand() *catalogv1.Scope { return s.demand }

// Pruned returns the revision up to which tombstones, the records of deleted refs, were removed.
func (s *Snapshot) Pruned() uint64 { return s.prunedThrough }

// PrunedEarly returns the revision of this group's last prune that did not wait until every site had applied
// the tombstones. It returns 0 if there was no such prune.
func (s *Snapshot) PrunedEarly() uint64 { return s.prunedEarly }

// Whole reports whether the catalog has all records of headquarters, up to its position.
func (s *Snapshot) Whole() bool {
	all := &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: []string{everything}}}}
	receivesAll := s.position.Scope == scopeHash(noParentHash, all)
	return s.isHeadquarters || receivesAll
}

// NeverLostRecords reports whether headquarters has never lost a record. If so, a ref that was published and
// has no record at headquarters must have been deleted. It returns false once headquarters has been restored
// from only a part of the catalog.
func (s *Snapshot) NeverLostRecords() bool {
	for _, a := range s.ancestors {
		if !a.GetWhole() {
			return false
		}
	}
	return true
}

// Members returns the members of the group ordered by site, without those that were removed.
func (s *Snapshot) Members() []*catalogv1.Member {
	isRemoved := func(m *catalogv1.Member) bool { return m.GetRemoved() }
	if !slices.ContainsFunc(s.members, isRemoved) {
		return s.members
	}
	return slices.DeleteFunc(slices.Clone(s.members), isRemoved)
}

// AllMembers is like Members, but includes the members that were removed.
func (s *Snapshot) AllMembers() []*catalogv1.Member { return s.members }

// Member returns the member with the name of a site, or nil if there is none. The member may be marked as
// removed.
func (s *Snapshot) Member(site string) *catalogv1.Member {
	if i, found := slices.BinarySearchFunc(s.members, site, compareMember); found {
		return s.members[i]
	}
	return nil
}

// Settings returns the settings of the group, or nil if they have not been set.
func (s *Snapshot) Settings() *catalogv1.GroupSettings { return s.settings }

// Groups yields the groups below this one, ordered by path.
func (s *Snapshot) Groups() iter.Seq[*catalogv1.Group] {
	return func(yield func(*catalogv1.Group) bool) { s.groups.Scan(yield) }
}

// Group returns the group below this one that has the given path, and reports whether it exists.
func (s *Snapshot) Group(path string) (*catalogv1.Group, bool) {
	return s.groups.Get(&catalogv1.Group{Path: path})
}

// SumAt returns the sum at a revision, which is a hash over all changes up to there, and reports whether it is
// still known. It is known for the position, for recent revisions, and for the revision of each stored record.
func (s *Snapshot) SumAt(revision uint64) ([]byte, bool) {
	if revision > s.position.Revision || s.position.Epoch == "" {
		return nil, false
	}
	if revision == s.position.Revision {
		return s.position.Sum, true
	}

	if at, ok := s.sums.Get(revisionSum{revision: revision}); ok {
		return at.sum, true
	}
	// Each record has the sum at its own revision. rec is nil if no stored record has this revision.
	rec := s.at(revision)
	sum := rec.GetSum()
	return sum, sum != nil
}

// Foreign reports whether a position is outside of this catalog's history, so that its revisions refer to
// other changes.
func (s *Snapshot) Foreign(position *catalogv1.Position) bool {
	return s.relationTo(position) == RelationForeign
}

// relationTo returns how a child's position relates to this catalog. Unlike View.Relation, it does not compare
// scopes.
func (s *Snapshot) relationTo(child *catalogv1.Position) Relation {
	switch {
	case s.position.Epoch == "" || s.resyncID != "" || s.partial != nil:
		// This catalog is incomplete: it is empty, in a resync, or stores only some records of each
		// repository. It can't be sent, and it can't prove that a position is foreign. So the child must wait,
		// as if it were ahead.
		return RelationAhead
	case child.GetEpoch() == "":
		// The child has no catalog yet, so it can follow any parent.
		return RelationFollows
	case !Continues(s.ancestors, s.position, child):
		return RelationForeign
	case child.Revision > s.position.Revision:
		return RelationAhead
	}

	// Two catalogs can have the same epoch and different histories, if one was restored from a backup and has
	// changed since. So the child is foreign if both sums are known and differ.
	ownSum, hasOwnSum := s.SumAt(child.Revision)
	areBothKnown := hasOwnSum && len(child.Sum) > 0
	if areBothKnown && !bytes.Equal(ownSum, child.Sum) {
		return RelationForeign
	}
	return RelationFollows
}
