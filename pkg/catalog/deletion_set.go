package catalog

import (
	"maps"

	"github.com/fanout-io/fanout/internal/sorted"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// deletions is an alias, which gives the embedded field of deletionSet its name.
type deletions = sorted.Set[*catalogv1.Deletion]

// deletionSet is the list of the tags that have vanished from a registry of headquarters, with an index and
// counts that are derived from it. A clean-up may list a million deletions, so the code that runs for each of
// them must not scan the list.
//
// A deletion is "to be propagated" to all sites unless it has the field Expires. With Held, it waits for an
// operator's approval. With Restore, its site must bring the tag back. deletion.go has the rules.
type deletionSet struct {
	deletions
	// unheld contains the deletions that are to be propagated, and are not held.
	unheld sorted.Set[*catalogv1.Deletion]
	// countByKind is the number of listed deletions of each kind.
	countByKind map[deletionKind]int
	// vanishedRefs is the number of refs with a deletion that is to be propagated.
	vanishedRefs int
	// lastRestore is the deletion with the field Restore that was stored last, or nil.
	lastRestore *catalogv1.Deletion
}

// deletionKind contains the fields of a deletion by which deletions are counted.
type deletionKind struct {
	site                   string
	held, restore, expires bool
}

func newDeletionSet() *deletionSet {
	return &deletionSet{
		deletions:   sorted.New(lessDeletion),
		unheld:      sorted.New(lessDeletion),
		countByKind: map[deletionKind]int{},
	}
}

// Copy returns an independent copy. It is cheap, since the trees are copied on write.
func (s *deletionSet) Copy() *deletionSet {
	return &deletionSet{
		deletions:    s.deletions.Copy(),
		unheld:       s.unheld.Copy(),
		countByKind:  maps.Clone(s.countByKind),
		vanishedRefs: s.vanishedRefs,
		lastRestore:  s.lastRestore,
	}
}

func (s *deletionSet) Clear() { *s = *newDeletionSet() }

// Set adds a deletion, or replaces the deletion with the same ref and site.
func (s *deletionSet) Set(d *catalogv1.Deletion) {
	s.Delete(d)
	s.adjustCounts(d, 1)
	s.deletions.Set(d)
	if !d.Held && !d.Expires {
		s.unheld.Set(d)
	}
	if d.Restore {
		s.lastRestore = d
	}
}

// Delete removes the deletion with the ref and the site of d, if there is one.
func (s *deletionSet) Delete(d *catalogv1.Deletion) {
	if old, listed := s.deletions.Delete(d); listed {
		s.unheld.Delete(old)
		s.adjustCounts(old, -1)
	}
}

// adjustCounts adds delta to the counts that include a deletion. The deletion must not be in the list during
// the call, so that hasVanished sees only the other deletions of its ref.
func (s *deletionSet) adjustCounts(d *catalogv1.Deletion, delta int) {
	kind := deletionKind{d.Site, d.Held, d.Restore, d.Expires}
	s.countByKind[kind] += delta
	if s.countByKind[kind] == 0 {
		delete(s.countByKind, kind)
	}

	// A ref counts only once, even if it has vanished at several sites.
	if !d.Expires && !s.hasVanished(Ref{d.Repository, d.Tag}) {
		s.vanishedRefs += delta
	}
}

// hasVanished reports whether a ref has a deletion that is to be propagated.
func (s *deletionSet) hasVanished(ref Ref) (found bool) {
	s.Ascend(firstDeletionKey(ref), func(d *catalogv1.Deletion) (goOn bool) {
		if d.Repository != ref.Repository || d.Tag != ref.Tag {
			return false // The deletions of the next ref begin here.
		}
		if d.Expires {
			return true
		}
		found = true
		return false
	})
	return found
}

// countWhere implements Snapshot.CountDeletions.
func (s *deletionSet) countWhere(match func(*catalogv1.Deletion) bool) (sum int) {
	for k, n := range s.countByKind {
		if match(&catalogv1.Deletion{Site: k.site, Held: k.held, Restore: k.restore, Expires: k.expires}) {
			sum += n
		}
	}
	return sum
}

// CountDeletions returns the number of listed deletions for which match returns true. It does not scan the
// list, so the argument of match has only the fields Site, Held, Restore and Expires.
func (s *Snapshot) CountDeletions(match func(*catalogv1.Deletion) bool) int {
	return s.deletions.countWhere(match)
}

// LastRestore returns a pointer that changes whenever another deletion is marked to be restored. Compare it
// with == to an earlier result to notice that.
func (s *Snapshot) LastRestore() *catalogv1.Deletion { return s.deletions.lastRestore }
