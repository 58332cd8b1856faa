package catalog

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Headquarters moves old rollouts into an archive, where they are compressed. The leader chooses them with
// Archivable, compresses them with Archive and proposes the result, so that all members store the same bytes.
//
// A rollout that has ended can still be rolled back until it is "settled". Only settled rollouts are archived.

const (
	// archiveRetention is how long a rollout stays in the archive after its end.
	archiveRetention = 366 * 24 * time.Hour
	// keepUnarchived is the number of most recently ended rollouts that are not archived, since people still
	// look at them.
	keepUnarchived = 50
	// maxUnfinishedRollbacks limits how many unfinished rollbacks stay out of the archive, in addition to the
	// keepUnarchived newest rollouts. A rollback is unfinished while a group may still have or run the release
	// that was rolled back. The leader keeps observing these rollouts, and the status names their groups.
	maxUnfinishedRollbacks = 32

	// maxArchivedRolloutBytes is the maximum size of one compressed rollout.
	maxArchivedRolloutBytes = 256 << 10
	// maxArchiveBytes is the maximum size of the archive. If it grows larger, the oldest rollouts are dropped.
	maxArchiveBytes = 32 << 20
	// maxSavedArchiveBytes is the maximum size of the archive in a saved catalog, which has it in its header.
	maxSavedArchiveBytes = 8 << 20
	// maxUnpackedRolloutBytes is the maximum size of an archived rollout after it is decompressed.
	maxUnpackedRolloutBytes = MaxItem
)

// Archivable returns the ended rollouts that are to be archived, oldest first. It returns nil if the group's
// feature level has no archive.
func (s *Snapshot) Archivable() (out []*catalogv1.Rollout) {
	if s.groupLevel < feature.RolloutArchive {
		return nil
	}

	ended := s.endedRollouts()
	needed := s.rolloutsNeededByUnsettled()

	// Go from the newest to the oldest, so that the newest unfinished rollbacks stay out of the archive.
	unfinished := 0
	older := ended[:max(len(ended)-keepUnarchived, 0)]
	for _, r := range slices.Backward(older) {
		switch {
		case unfinished < maxUnfinishedRollbacks && isUnfinishedRollback(r):
			unfinished++
		case r.Settled && !needed[r.Id]:
			out = append(out, r)
		}
	}

	slices.Reverse(out)
	return out
}

// rolloutsNeededByUnsettled returns the IDs of the rollouts that have taken over a ref from an unsettled rollout.
// The unsettled rollout still refers to them, so they must not be archived.
func (s *state) rolloutsNeededByUnsettled() map[string]bool {
	needed := map[string]bool{}
	s.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		if !r.Settled {
			for _, it := range r.Items {
				needed[it.SupersededBy] = true
			}
		}
		return true
	})
	return needed
}

// isUnfinishedRollback reports whether a group may still have or run the release that a rollout has rolled back.
func isUnfinishedRollback(r *catalogv1.Rollout) bool {
	for _, g := range r.Groups {
		stillRuns := r.Phase == RolloutRolledBack && g.Running != nil
		if stillRuns || LeftBehind(r, g) {
			return true
		}
	}
	return false
}

// endedRollouts returns the ended rollouts that are not archived, ordered by their end.
func (s *state) endedRollouts() (ended []*catalogv1.Rollout) {
	s.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		if Ended(r) {
			ended = append(ended, r)
		}
		return true
	})
	slices.SortFunc(ended, compareByEnd)
	return ended
}

func compareByEnd(a, b *catalogv1.Rollout) int {
	return cmp.Or(a.GetEnded().AsTime().Compare(b.GetEnded().AsTime()), strings.Compare(a.Id, b.Id))
}

// Archive returns the archived form of a rollout.
func Archive(r *catalogv1.Rollout) (*catalogv1.ArchivedRollout, error) {
	data, err := proto.MarshalOptions{Deterministic: true}.Marshal(compactRollout(r))
	if err != nil {
		return nil, err
	}

	var compressed bytes.Buffer
	w, _ := gzip.NewWriterLevel(&compressed, gzip.BestCompression) // It fails only for an invalid level.
	if _, err := w.Write(data); err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return &catalogv1.ArchivedRollout{Id: r.GetId(), Ended: r.GetEnded(), Data: compressed.Bytes()}, nil
}

// Unarchive decodes an archived rollout. It reverses Archive, except that some precision is lost.
func Unarchive(a *catalogv1.ArchivedRollout) (*catalogv1.Rollout, error) {
	r, err := decodeArchived(a)
	if err != nil {
		return nil, err
	}
	expandRollout(r)
	return r, nil
}

// Outline decodes an archived rollout without its groups and steps. That takes much less time than Unarchive.
func Outline(a *catalogv1.ArchivedRollout) (*catalogv1.Rollout, error) {
	return decodeArchived(a, "groups", "steps")
}

// decodeArchived decompresses and decodes an archived rollout, without the fields in skip. The result is still
// in the form that compactRollout returns.
func decodeArchived(archived *catalogv1.ArchivedRollout, skip ...protoreflect.Name) (*catalogv1.Rollout, error) {
	data, err := decompressRollout(archived.GetData())
	if err != nil {
		return nil, fmt.Errorf("archived rollout %s: %w", archived.GetId(), err)
	}

	rollout, err := unmarshalRollout(data, skip)
	if err != nil {
		return nil, fmt.Errorf("archived rollout %s: %w", archived.GetId(), err)
	}
	return rollout, nil
}

// decompressRollout returns the wire format of a compressed rollout, unless it is too large.
func decompressRollout(compressed []byte) ([]byte, error) {
	reader, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(reader, maxUnpackedRolloutBytes+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxUnpackedRolloutBytes {
		return nil, fmt.Errorf("more than %d bytes", maxUnpackedRolloutBytes)
	}
	return data, nil
}

// unmarshalRollout decodes a rollout without the fields in skip. It first removes these fields from data, in
// place, so that they are never decoded.
func unmarshalRollout(data []byte, skip []protoreflect.Name) (*catalogv1.Rollout, error) {
	rollout := &catalogv1.Rollout{}
	fields := rollout.ProtoReflect().Descriptor().Fields()

	kept := data[:0]
	for rest := data; len(rest) > 0; {
		number, _, size := protowire.ConsumeField(rest)
		if size < 0 {
			return nil, protowire.ParseError(size)
		}
		field := fields.ByNumber(number) // nil if this version does not know the field
		isSkipped := field != nil && slices.Contains(skip, field.Name())
		if !isSkipped {
			kept = append(kept, rest[:size]...)
		}
		rest = rest[size:]
	}

	if err := proto.Unmarshal(kept, rollout); err != nil {
		return nil, err
	}
	return rollout, nil
}

// compactRollout returns a copy of a rollout without the data that compresses badly. In each group, it clears:
//
//   - the path and the wave, which follow from the plan;
//   - Before, the digests to which a rollback returns, if the previous group has the same;
//   - Moved, the version of the rollout in which the group was last released, rolled back or retried;
//   - the fractions of seconds in all times.
func compactRollout(r *catalogv1.Rollout) *catalogv1.Rollout {
	r = proto.CloneOf(r)
	// Go backwards, so that the previous group still has its Before when it is compared.
	for i, g := range slices.Backward(r.GetGroups()) {
		if i > 0 && slices.Equal(g.Before, r.Groups[i-1].Before) {
			g.Before = nil
		}
		g.Group = ""
		g.Wave = 0
		g.Moved = 0
		truncateTimesToSeconds(g)
	}
	return r
}

// truncateTimesToSeconds clears the fractions of seconds in the times of a rollout's group.
func truncateTimesToSeconds(g *catalogv1.RolloutGroup) {
	if g.Waited != nil {
		g.Waited.Nanos = 0
	}

	times := []*timestamppb.Timestamp{g.Released, g.Since}
	for _, receipt := range g.Receipts {
		times = append(times, receipt.At, receipt.Got)
	}
	for _, at := range times {
		if at != nil {
			at.Nanos = 0
		}
	}
}

// expandRollout restores the path, the wave and Before of each group, which compactRollout has cleared. They may
// be set already, since older versions archived rollouts without compaction.
func expandRollout(r *catalogv1.Rollout) {
	// The groups of a rollout are in the same order as the groups of its plan.
	next := 0
	for i, w := range r.GetPlan().GetWaves() {
		for _, path := range w.Groups {
			if next == len(r.Groups) {
				return
			}
			g := r.Groups[next]
			g.Group = path
			g.Wave = uint32(i)
			if len(g.Before) == 0 && next > 0 {
				g.Before = r.Groups[next-1].Before
			}
			next++
		}
	}
}

// Archived returns the archived rollouts, ordered by their end.
func (s *Snapshot) Archived() []*catalogv1.ArchivedRollout { return s.archived }

// FindRollout returns the rollout with an ID, even if it is archived. It returns nil and no error if the catalog
// does not have that rollout.
func (s *Snapshot) FindRollout(id string) (*catalogv1.Rollout, error) {
	if r := s.rollout(id); r != nil {
		return r, nil
	}
	i := s.archivedIndex(id)
	if i < 0 {
		return nil, nil
	}
	return Unarchive(s.archived[i])
}

// archivedIndex returns the index of a rollout in the archive, or -1 if it is not there.
func (s *state) archivedIndex(id string) int {
	return slices.IndexFunc(s.archived, func(a *catalogv1.ArchivedRollout) bool { return a.Id == id })
}

// archive replaces a rollout with its archived form. During a restore there is no rollout to replace, so the
// archived form is only added.
func (m *Machine) archive(archived *catalogv1.ArchivedRollout) *Refusal {
	switch {
	case m.level < feature.RolloutArchive:
		return refuse(ErrUnknown, "a member of this group is too old to archive rollouts: upgrade its agent")
	case !m.isHeadquarters && m.restoreID == "":
		return refuse(ErrNotHeadquarters, "rollouts exist at headquarters only")
	case m.archivedIndex(archived.GetId()) >= 0:
		return refuse(ErrUnchanged, "rollout %s is archived", quote(archived.GetId()))
	}
	if err := validateArchived(archived); err != nil {
		return err
	}

	rollout := m.rollout(archived.Id)
	switch {
	case rollout == nil:
		// This is a restore, so only the archived form exists.
		rollout = unarchiveIfValid(archived)
	case !Ended(rollout) || !rollout.Settled:
		return refuse(ErrInvalid, "rollout %s is %s, and can still change", rollout.Id, rollout.Phase)
	}

	// The images that the rollout has rolled back stay known outside the archive.
	m.rememberUndone(rollout)
	m.rollouts.Delete(&catalogv1.Rollout{Id: archived.Id})
	m.addToArchive(archived)
	return nil
}

// unarchiveIfValid decodes an archived rollout. It returns nil if that fails, or if the rollout is invalid.
func unarchiveIfValid(archived *catalogv1.ArchivedRollout) *catalogv1.Rollout {
	rollout, err := Unarchive(archived)
	if err != nil || validateRollout(rollout) != nil {
		return nil
	}
	return rollout
}

// addToArchive adds a rollout to the archive. It then drops the oldest rollouts if the archive is too large, or
// if they are too old.
func (m *Machine) addToArchive(archived *catalogv1.ArchivedRollout) {
	kept := append(slices.Clone(m.archived), archived)
	slices.SortFunc(kept, compareArchived)
	kept = lastArchived(kept, maxArchiveBytes)

	// Drop the rollouts that ended too long ago.
	expired := 0
	for expired < len(kept) && m.clock.Sub(kept[expired].Ended.AsTime()) > archiveRetention {
		expired++
	}
	m.archived = kept[expired:]
}

// lastArchived returns the longest suffix of list whose rollouts have at most size bytes together.
func lastArchived(list []*catalogv1.ArchivedRollout, size int) []*catalogv1.ArchivedRollout {
	for i, x := range slices.Backward(list) {
		size -= len(x.Data)
		if size < 0 {
			return list[i+1:]
		}
	}
	return list
}

func compareArchived(a, b *catalogv1.ArchivedRollout) int {
	return cmp.Or(a.GetEnded().AsTime().Compare(b.GetEnded().AsTime()), strings.Compare(a.GetId(), b.GetId()))
}

// validateArchived checks archived rollouts, which must be sorted by their end.
func validateArchived(list ...*catalogv1.ArchivedRollout) *Refusal {
	size := 0
	for i, a := range list {
		isOutOfOrder := i > 0 && compareArchived(list[i-1], a) >= 0
		switch {
		case a.GetId() == "" || a.Ended == nil || isOutOfOrder:
			return refuse(ErrInvalid, "archived rollout %s has no ID or no end, or is out of order", quote(a.GetId()))
		case len(a.Data) == 0 || len(a.Data) > maxArchivedRolloutBytes:
			return refuse(ErrInvalid, "archived rollout %s has %d bytes, and 1 to %d are stored", quote(a.Id), len(a.Data),
				maxArchivedRolloutBytes)
		}
		if err := validateText(a.Id); err != nil {
			return err
		}
		if err := validateTime("rollout "+quote(a.Id), a.Ended); err != nil {
			return err
		}
		size += len(a.Data)
	}

	if size > maxArchiveBytes {
		return refuse(ErrInvalid, "archived rollouts of %d bytes, at most %d are stored", size, maxArchiveBytes)
	}
	return nil
}
