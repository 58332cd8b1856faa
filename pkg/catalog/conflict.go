package catalog

import (
	"iter"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// If two registries of headquarters get different pushes to the same tag, one of them becomes the record. The other
// is listed as a conflict until a person decides between them.

// maxConflicts is the maximum number of unresolved conflicts.
const maxConflicts = 10_000

func lessConflict(a, b *catalogv1.Conflict) bool { return compareConflicts(a, b) < 0 }

// compareConflicts orders conflicts by ref, by the digest that lost, and by site.
func compareConflicts(a, b *catalogv1.Conflict) int {
	if c := (Ref{a.Repository, a.Tag}).Compare(Ref{b.Repository, b.Tag}); c != 0 {
		return c
	}
	if c := strings.Compare(a.GetTarget().GetDigest(), b.GetTarget().GetDigest()); c != 0 {
		return c
	}
	return strings.Compare(a.Site, b.Site)
}

// noteConflict adds a conflict to the list, or updates it. It changes no record, since the order of the
// changes in the catalog has already decided which push wins.
func (m *Machine) noteConflict(note *catalogv1.NoteConflict) *Refusal {
	if !m.isHeadquarters {
		return refuse(ErrNotHeadquarters, "conflicts are listed at headquarters only")
	}
	conflict := note.GetConflict()
	if err := validateConflict(conflict); err != nil {
		return err
	}

	// conflict.Revision is that of the record that won. If note.Current is set, that record must still be the
	// current one.
	ref := Ref{conflict.Repository, conflict.Tag}
	rec, _ := m.get(ref)
	if note.Current && rec.GetRevision() != conflict.Revision {
		return refuse(ErrConflict, "%s: the record is at revision %d, not %d", ref,
			rec.GetRevision(), conflict.Revision)
	}

	conflict = proto.CloneOf(conflict)
	conflict.NotedAt = m.now()
	listed, isListed := m.conflicts.Get(conflict)
	if !isListed && m.conflicts.Len() >= maxConflicts {
		return refuse(ErrInvalid, "%d conflicts are already listed: resolve some", m.conflicts.Len())
	}
	if isListed {
		conflict.NotedAt = listed.NotedAt // an update keeps the time of the first note
		if proto.Equal(listed, conflict) {
			return refuse(ErrUnchanged, "the conflict over %s is listed", ref)
		}
	}
	m.conflicts.Set(conflict)
	return nil
}

// resolveConflict removes conflicts of a ref from the list: those in which the image s.Digest lost, or all if
// s.Digest is empty.
//
// It is for a tag that stays deleted. A decision for an image is a publish: see conflictsResolvedBy.
func (m *Machine) resolveConflict(s *catalogv1.SettleConflict) *Refusal {
	if !m.isHeadquarters {
		return refuse(ErrNotHeadquarters, "conflicts are resolved at headquarters only")
	}

	ref := Ref{s.GetRepository(), s.GetTag()}
	var resolved []*catalogv1.Conflict
	for c := range m.conflictsOf(ref) {
		if s.GetDigest() == "" || s.GetDigest() == c.Target.Digest {
			resolved = append(resolved, c)
		}
	}
	if len(resolved) == 0 {
		return refuse(ErrUnchanged, "no such conflict over %s is listed", quote(ref.String()))
	}

	for _, c := range resolved {
		m.conflicts.Delete(c)
	}
	return nil
}

// conflictsResolvedBy returns the conflicts of a ref that a publish resolves. Only a publish that carries a
// person's decision resolves any. p.Target is then the chosen image, and p.Settles lists the rejected images.
// A conflict is resolved if its losing image is the chosen image or a rejected one.
func (m *Machine) conflictsResolvedBy(ref Ref, p *catalogv1.Publish) (list []*catalogv1.Conflict) {
	if len(p.Settles) == 0 {
		return nil
	}
	for c := range m.conflictsOf(ref) {
		digest := c.GetTarget().GetDigest()
		if digest == p.GetTarget().GetDigest() || slices.Contains(p.Settles, digest) {
			list = append(list, c)
		}
	}
	return list
}

func validateConflict(c *catalogv1.Conflict) *Refusal {
	ref := Ref{c.GetRepository(), c.GetTag()}
	if err := ref.validate(); err != nil {
		return err
	}

	where := "conflict over " + ref.String()
	if err := validateDescriptor(where, c.Target); err != nil {
		return err
	}
	if err := validateSite(c.Site); err != nil {
		return err
	}

	if !ValidDigest(c.Winner) {
		return refuse(ErrInvalid, "%s: winner %s", where, quote(c.Winner))
	}
	for _, t := range []*timestamppb.Timestamp{c.PushedAt, c.NotedAt, c.WinnerPushedAt} {
		if err := validateTime(where, t); err != nil {
			return err
		}
	}
	return validateText(c.Reason, c.PushedBy, c.WinnerSite, c.WinnerPublishedBy)
}

// AllConflicts yields the unresolved conflicts, ordered by ref, target and site.
func (s *Snapshot) AllConflicts() iter.Seq[*catalogv1.Conflict] {
	return func(yield func(*catalogv1.Conflict) bool) { s.conflicts.Scan(yield) }
}

// Conflicts yields the unresolved conflicts of one ref.
func (s *Snapshot) Conflicts(ref Ref) iter.Seq[*catalogv1.Conflict] { return s.conflictsOf(ref) }

func (s *state) conflictsOf(ref Ref) iter.Seq[*catalogv1.Conflict] {
	return func(yield func(*catalogv1.Conflict) bool) {
		s.conflicts.Ascend(&catalogv1.Conflict{Repository: ref.Repository, Tag: ref.Tag},
			func(c *catalogv1.Conflict) bool {
				return c.Repository == ref.Repository && c.Tag == ref.Tag && yield(c)
			})
	}
}
