package catalog

import (
	"iter"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A tag that vanishes from a registry of headquarters may have been deleted on purpose, or by accident
// together with many others. So its deletion is first added to a list. After a grace period it is propagated:
// the record becomes a tombstone, which orders all sites to remove the tag.
//
// If there are too many deletions, all listed deletions are held (Deletion.Held). An operator must then either
// allow each one, which counts as a deletion by that person, or have the tag restored (Deletion.Restore). The
// deletion of a release that is in use is held even if it is the only one, because the retention rules of a
// registry ignore which release is live: see deletion_live.go.
//
// If headquarters is configured not to propagate deletions, they are listed with Deletion.Expires. They count
// against no limit, and only let the record expire: see expiry.go.

const (
	// DeletionGrace is how long a listed deletion waits, so that others can be counted with it.
	DeletionGrace = 5 * time.Second
	// deletionWindow is how long a propagated deletion counts against the limit.
	deletionWindow = time.Hour
	// minDeletionLimit is the number of deletions that the default limit allows within the window, however
	// small the catalog is.
	minDeletionLimit = 10
	// refsPerDeletion defines the default limit of a larger catalog: one deletion within the window for this
	// many refs that are not deleted.
	refsPerDeletion = 20
	// manyRepositories is a second limit, which applies whatever the first one is. If this many repositories
	// lose their newest release within the window, the deletions need an approval.
	manyRepositories = 5
	// maxDeletions is the maximum length of the list of deletions.
	maxDeletions = 1 << 20
)

func lessDeletion(a, b *catalogv1.Deletion) bool {
	if c := (Ref{a.Repository, a.Tag}).Compare(Ref{b.Repository, b.Tag}); c != 0 {
		return c < 0
	}
	return a.Site < b.Site
}

// deletionKey returns a deletion with only the fields by which the list is sorted.
func deletionKey(ref Ref, site string) *catalogv1.Deletion {
	return &catalogv1.Deletion{Repository: ref.Repository, Tag: ref.Tag, Site: site}
}

// allSites stands for every site in the arguments of forgetDeletions and markForRestore.
const allSites = ""

// firstDeletionKey returns the key that sorts before the deletions of a ref at all sites.
func firstDeletionKey(ref Ref) *catalogv1.Deletion { return deletionKey(ref, "" /* site */) }

// noteDeletion adds a deletion to the list. It holds this deletion if its release is in use, and all listed
// deletions if there are too many. It changes no record.
func (m *Machine) noteDeletion(note *catalogv1.NoteDeletion) *Refusal {
	if !m.isHeadquarters {
		return refuse(ErrNotHeadquarters, "deletions are listed at headquarters only")
	}

	ref := Ref{note.GetRepository(), note.GetTag()}
	deletion := deletionKey(ref, note.GetSite())
	deletion.NotedAt = m.now()
	deletion.Expires = note.GetExpires() && m.level >= feature.Lifecycle
	if err := validateDeletion(deletion); err != nil {
		return err
	}

	rec, ok := m.get(ref)
	switch {
	// An Optional record has expired, so it counts as not published.
	case !ok || Tombstone(rec) || Optional(rec):
		return refuse(ErrUnchanged, "%s is not published", ref)
	case rec.Revision != note.Expect:
		return refuse(ErrConflict, "%s: the record is at revision %d, not %d", ref, rec.Revision, note.Expect)
	case m.deletions.Len() >= maxDeletions:
		return refuse(ErrInvalid, "%d deletions are listed already: allow or restore some", m.deletions.Len())
	}

	if m.isRepeatedDeletion(deletion) {
		return refuse(ErrUnchanged, "the deletion of %s at %s is listed", ref, note.Site)
	}

	if deletion.Expires {
		// The deletion is never propagated, so it is not held and counts against no limit.
		m.deletions.Set(deletion)
		return nil
	}

	if m.level >= feature.LiveImages {
		deletion.Held = m.isInUse(rec)
	}
	m.deletions.Set(deletion)
	if m.hasTooManyDeletions(rec) {
		m.holdDeletions()
	}
	return nil
}

// isRepeatedDeletion reports whether d is listed already. It returns false if d must replace the listed
// deletion, because that has a time in the future or another value of Expires.
func (m *Machine) isRepeatedDeletion(d *catalogv1.Deletion) bool {
	previous, listed := m.deletions.Get(d)
	if !listed || m.wasNotedInFuture(previous) {
		return false
	}
	return previous.Expires == d.Expires
}

// hasTooManyDeletions reports whether the listed deletions need an approval. rec is the record whose deletion has
// just been listed, and is first added to the cache of recent deletions.
func (m *Machine) hasTooManyDeletions(rec *catalogv1.Record) bool {
	recent := m.recentDeletions()
	recent.noteDeleted(rec)

	// The first limit counts the refs whose deletions are listed (vanishedRefs), or were propagated within the
	// window.
	propagated := len(recent.propagated)
	if m.deletions.vanishedRefs+propagated > m.deletionLimit(propagated) {
		return true
	}

	// The second limit counts the repositories that lose their newest release. It exists from
	// feature.Lifecycle on.
	if m.level < feature.Lifecycle {
		return false
	}
	isHeld := func(d *catalogv1.Deletion) bool { return d.GetHeld() }
	if m.deletions.countWhere(isHeld) > 0 {
		return recent.manyLoseNewest(&m.state)
	}

	// Nothing is held yet, so only the deletion of a newest release can reach that limit.
	isNewestRelease := IsRelease(rec.Tag) && recent.isNewest(&m.state, agedRelease{rec.Repository, AgeOf(rec)})
	return isNewestRelease && recent.manyLoseNewest(&m.state)
}

// deletionLimit returns how many refs may be deleted within the window. propagated is the number of deletions
// that were propagated within it.
func (m *Machine) deletionLimit(propagated int) int {
	// The setting publish.deleteLimit is 0 if it is not set.
	configured := int(m.settings.GetPublish().GetDeleteLimit())
	if m.level >= feature.Lifecycle && configured != 0 {
		return configured
	}

	refsBeforeDeletions := m.records.live + propagated
	return max(minDeletionLimit, refsBeforeDeletions/refsPerDeletion)
}

// wasNotedInFuture reports whether a deletion was listed by a leader whose clock was ahead. Such a deletion
// may be listed again, since its grace period would otherwise last until that future time. The result is false
// for a deletion that is held or is being restored, which does not wait for a grace period.
func (m *Machine) wasNotedInFuture(d *catalogv1.Deletion) bool {
	if m.level < feature.CommandTime || d.Held || d.Restore {
		return false
	}
	return d.NotedAt.AsTime().Sub(m.time()) > clockSlack
}

// holdDeletions holds all listed deletions that are to be propagated.
func (m *Machine) holdDeletions() {
	for _, d := range m.deletions.unheld.Items() {
		d = proto.CloneOf(d)
		d.Held = true
		m.deletions.Set(d)
	}
}

// checkMayPropagate returns a refusal if the deletion that a site has observed must not become a tombstone, or
// not yet.
func (m *Machine) checkMayPropagate(ref Ref, site string) *Refusal {
	d, listed := m.deletions.Get(deletionKey(ref, site))
	switch {
	case !listed || d.Expires:
		return refuse(ErrHeld, "the deletion of %s at %s was not noted", ref, quote(site))
	case d.Restore:
		return refuse(ErrHeld, "%s will be restored at %s", ref, site)
	case d.Held:
		return refuse(ErrHeld, "the deletion of %s at %s is one of too many: 'fanoutctl deletions' lists them",
			ref, site)
	case m.time().Before(d.NotedAt.AsTime().Add(DeletionGrace)):
		return refuse(ErrHeld, "the deletion of %s at %s was noted less than %s ago", ref, site, DeletionGrace)
	}
	return nil
}

// resolveDeletion resolves the deletions of a ref without propagating them. If settle.Restore is set, it marks
// them, so that their sites restore the tag. Otherwise it removes them from the list. An empty site stands for
// all sites.
func (m *Machine) resolveDeletion(settle *catalogv1.SettleDeletion) *Refusal {
	if !m.isHeadquarters {
		return refuse(ErrNotHeadquarters, "deletions are decided at headquarters only")
	}

	ref := Ref{settle.GetRepository(), settle.GetTag()}
	if !settle.GetRestore() {
		if m.forgetDeletions(ref, settle.GetSite()) == 0 {
			return refuse(ErrUnchanged, "no such deletion of %s is listed", quote(ref.String()))
		}
		return nil
	}
	return m.markForRestore(ref, settle.GetSite())
}

// markForRestore sets Restore in the deletion of a ref at a site, or in those at every site with allSites.
func (m *Machine) markForRestore(ref Ref, site string) *Refusal {
	var marked []*catalogv1.Deletion
	for d := range m.deletionsOf(ref) {
		isAtSite := site == allSites || site == d.Site
		if isAtSite && !d.Restore {
			d = proto.CloneOf(d)
			d.Restore = true
			marked = append(marked, d)
		}
	}
	if len(marked) == 0 {
		return refuse(ErrUnchanged, "no deletion of %s is listed that is not being restored already",
			quote(ref.String()))
	}

	for _, d := range marked {
		m.deletions.Set(d)
	}
	return nil
}

// forgetDeletions removes the deletions of a ref at a site from the list, or at every site with allSites. It
// returns how many it removed.
func (m *Machine) forgetDeletions(ref Ref, site string) (removed int) {
	var gone []*catalogv1.Deletion
	for d := range m.deletionsOf(ref) {
		if site == allSites || site == d.Site {
			gone = append(gone, d)
		}
	}

	for _, d := range gone {
		m.deletions.Delete(d)
	}
	if m.deletions.vanishedRefs == 0 {
		m.recent = nil // Free the cache. The next deletion builds it again.
	}
	return len(gone)
}

func validateDeletion(d *catalogv1.Deletion) *Refusal {
	ref := Ref{d.GetRepository(), d.GetTag()}
	if err := ref.validate(); err != nil {
		return err
	}
	if err := validateSite(d.GetSite()); err != nil {
		return err
	}
	return validateTime("deletion of "+ref.String(), d.NotedAt)
}

// AllDeletions yields the deletions that have not been propagated, ordered by ref and site.
func (s *Snapshot) AllDeletions() iter.Seq[*catalogv1.Deletion] {
	return func(yield func(*catalogv1.Deletion) bool) { s.deletions.Scan(yield) }
}

// DeletionsAfter is like AllDeletions, but yields only the deletions whose refs sort after ref.
func (s *Snapshot) DeletionsAfter(ref Ref) iter.Seq[*catalogv1.Deletion] {
	ref.Tag += "\x00" // This is the smallest tag that sorts after ref.Tag.
	return func(yield func(*catalogv1.Deletion) bool) { s.deletions.Ascend(firstDeletionKey(ref), yield) }
}

// Deletion returns the listed deletion of a ref at a site, or nil.
func (s *Snapshot) Deletion(ref Ref, site string) *catalogv1.Deletion {
	d, _ := s.deletions.Get(deletionKey(ref, site))
	return d
}

func (s *state) deletionsOf(ref Ref) iter.Seq[*catalogv1.Deletion] {
	return func(yield func(*catalogv1.Deletion) bool) {
		s.deletions.Ascend(firstDeletionKey(ref), func(d *catalogv1.Deletion) bool {
			return d.Repository == ref.Repository && d.Tag == ref.Tag && yield(d)
		})
	}
}
