package catalog

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Restore reads a stream that [Snapshot.WriteTo] has written, and returns a new machine with that state. If
// the stream is truncated, modified or followed by more data, the error wraps ErrCorrupt.
//
// In this file, to "restore" an item means to read it back. That differs from the restore of a saved catalog
// (Machine.restoreID), which is a series of commands. A snapshot may be taken in the middle of that series.
func Restore(r io.Reader) (*Machine, error) { return readSnapshot(r, (*Machine).restoreItem) }

// Scan reads and checks a stream like [Restore], but needs little memory. It calls each for every record, in
// the order of their refs. The returned snapshot has the rest of the catalog. It keeps only the records that
// have Releases, which are the images of rollouts and of staged pushes.
func Scan(r io.Reader, each func(*catalogv1.Record) error) (*Snapshot, error) {
	var last Ref
	m, err := readSnapshot(r, func(m *Machine, item *catalogv1.SnapshotItem, first bool) error {
		rec := item.GetRecord()
		// restoreItem handles all other items. It also refuses a record in the place of the header.
		if rec == nil || first {
			return m.restoreItem(item, first)
		}

		if refusal := validateRecord(rec); refusal != nil {
			return corrupt("%v", refusal)
		}
		if RefOf(rec).Compare(last) <= 0 {
			return corrupt("%s after %s", RefOf(rec), last)
		}

		last = RefOf(rec)
		rec = m.withTracesRestored(rec)
		// The check of the running rollouts at the end of the stream needs these records.
		if len(rec.Releases) > 0 {
			m.put(rec)
		}
		return each(rec)
	})
	if err != nil {
		return nil, err
	}
	return m.Snapshot(), nil
}

// readSnapshot reads a stream into a new machine, and checks its trailer. It calls apply for each other item.
// first is true for the first item, which must be the header.
func readSnapshot(
	r io.Reader, apply func(m *Machine, item *catalogv1.SnapshotItem, first bool) error,
) (*Machine, error) {
	in := &itemReader{reader: bufio.NewReaderSize(r, streamBufferSize), sum: sha256.New()}
	m := New()
	for {
		// The checksum in the trailer does not include the trailer itself.
		sumBeforeItem := in.sum.Sum(nil)
		item, err := in.next()
		if err != nil {
			return nil, fmt.Errorf("restoring a catalog snapshot: item %d: %w", in.items+1, err)
		}

		if t := item.GetTrailer(); t != nil {
			if err := m.finishRestore(in, t, sumBeforeItem); err != nil {
				return nil, fmt.Errorf("restoring a catalog snapshot: %w", err)
			}
			return m, nil
		}

		in.items++
		if err := apply(m, item, in.items == 1); err != nil {
			return nil, fmt.Errorf("restoring a catalog snapshot: item %d: %w", in.items, err)
		}
	}
}

// itemReader reads the items that an itemWriter has written, and computes their checksum.
type itemReader struct {
	reader *bufio.Reader
	sum    hash.Hash
	// items is the number of items that were read, without the trailer. readSnapshot counts them.
	items uint64
}

// next reads and decodes the next item.
func (r *itemReader) next() (*catalogv1.SnapshotItem, error) {
	size, prefix, err := readLength(r.reader)
	if err != nil {
		return nil, err
	}
	if size > MaxItem {
		return nil, fmt.Errorf("%w: an item of %d bytes, at most %d", ErrCorrupt, size, MaxItem)
	}

	// The buffer grows with the received data, so a wrong length alone costs no memory.
	var buf bytes.Buffer
	if _, err := io.CopyN(&buf, r.reader, int64(size)); err != nil {
		return nil, unexpectedEnd(err)
	}
	item := &catalogv1.SnapshotItem{}
	if err := proto.Unmarshal(buf.Bytes(), item); err != nil {
		return nil, fmt.Errorf("%w: %v", ErrCorrupt, err)
	}

	r.sum.Write(prefix)
	r.sum.Write(buf.Bytes())
	return item, nil
}

// unexpectedEnd converts the end of the input to an error that wraps ErrCorrupt. It returns other errors
// unchanged.
func unexpectedEnd(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("%w: it ends early: %w", ErrCorrupt, io.ErrUnexpectedEOF)
	}
	return err
}

// readLength reads the varint that precedes an item. It returns its value, and its bytes for the checksum.
func readLength(r *bufio.Reader) (size uint64, prefix []byte, err error) {
	for len(prefix) < maxLengthBytes {
		b, err := r.ReadByte()
		if err != nil {
			return 0, nil, unexpectedEnd(err)
		}
		prefix = append(prefix, b)

		isLastByte := b < 0x80 // In a varint, the high bit means that another byte follows.
		if isLastByte {
			break
		}
	}

	size, n := protowire.ConsumeVarint(prefix) // n is negative if the varint has not ended.
	if n != len(prefix) {
		return 0, nil, fmt.Errorf("%w: not a length: % x", ErrCorrupt, prefix)
	}
	return size, prefix, nil
}

// corrupt returns an error that wraps ErrCorrupt.
func corrupt(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{ErrCorrupt}, args...)...)
}

// restoreItem checks one item other than the trailer, and adds it to the machine. first is true for the first
// item of the stream.
func (m *Machine) restoreItem(item *catalogv1.SnapshotItem, first bool) error {
	if _, isHeader := item.Kind.(*catalogv1.SnapshotItem_Header); isHeader != first {
		return corrupt("the header comes first, once")
	}

	switch k := item.Kind.(type) {
	case *catalogv1.SnapshotItem_Header:
		return m.restoreHeader(k.Header)
	case *catalogv1.SnapshotItem_Record:
		return m.restoreRecordItem(k.Record)
	case *catalogv1.SnapshotItem_Rollout:
		return m.restoreRolloutItem(k.Rollout)
	case *catalogv1.SnapshotItem_Member:
		if err := m.setMember(k.Member); err != nil {
			return corrupt("%v", err)
		}
	case *catalogv1.SnapshotItem_Group:
		if err := m.setGroup(k.Group); err != nil {
			return corrupt("%v", err)
		}
	case *catalogv1.SnapshotItem_Conflict:
		if err := validateConflict(k.Conflict); err != nil {
			return corrupt("%v", err)
		}
		m.conflicts.Set(k.Conflict)
	case *catalogv1.SnapshotItem_Deletion:
		if err := validateDeletion(k.Deletion); err != nil {
			return corrupt("%v", err)
		}
		m.deletions.Set(k.Deletion)
	case *catalogv1.SnapshotItem_Archived:
		m.archived = append(m.archived, k.Archived) // finishRestore checks these together.
	case *catalogv1.SnapshotItem_FreezeBelow:
		if err := validateWholeFreeze(k.FreezeBelow); err != nil {
			return corrupt("%v", err)
		}
		m.setFreezeBelow(k.FreezeBelow)
	case *catalogv1.SnapshotItem_FrozenTag:
		if err := validateFrozenTags(k.FrozenTag); err != nil {
			return corrupt("%v", err)
		}
		m.setFrozenTag(k.FrozenTag)
	case *catalogv1.SnapshotItem_Episode:
		m.episodes.Set(k.Episode)
	case *catalogv1.SnapshotItem_Admission:
		m.admissions.Set(k.Admission)
	case *catalogv1.SnapshotItem_ReporterToken:
		m.reporterTokens = append(m.reporterTokens, k.ReporterToken)
	case *catalogv1.SnapshotItem_Cluster:
		m.clusters = append(m.clusters, k.Cluster)
	case *catalogv1.SnapshotItem_ResyncSeen:
		for _, s := range k.ResyncSeen.Refs {
			ref, err := ParseRef(s)
			if err != nil {
				return corrupt("%v", err)
			}
			m.resyncSeen.Set(ref)
		}
	default:
		return fmt.Errorf("%w: an item of an unknown kind", ErrNewer)
	}
	return nil
}

// restoreRecordItem checks a record of a snapshot, and adds it to the machine.
func (m *Machine) restoreRecordItem(rec *catalogv1.Record) error {
	if err := validateRecord(rec); err != nil {
		return corrupt("%v", err)
	}
	if _, exists := m.records.find(RefOf(rec)); exists {
		return corrupt("%s twice", RefOf(rec))
	}
	m.put(m.withTracesRestored(rec)) // A snapshot leaves out some traces of a record: see trace.go.
	return nil
}

// restoreRolloutItem checks a rollout of a snapshot, and adds it to the machine.
func (m *Machine) restoreRolloutItem(r *catalogv1.Rollout) error {
	if err := validateRollout(r); err != nil {
		return corrupt("%v", err)
	}
	isBecomingHeadquarters := m.restoreID != ""
	if !m.isHeadquarters && !isBecomingHeadquarters {
		return corrupt("a rollout below headquarters")
	}
	m.rollouts.Set(r)
	return nil
}

// restoreHeader checks the header of a snapshot, and sets the machine's state from it.
func (m *Machine) restoreHeader(header *catalogv1.SnapshotHeader) error {
	if err := checkHeaderFormat(header); err != nil {
		return err
	}
	if err := checkHeaderHistory(header); err != nil {
		return err
	}

	if header.Settings != nil {
		if err := m.setSettings(header.Settings); err != nil {
			return corrupt("%v", err)
		}
	}
	if err := validateTime("clock", header.Clock); err != nil {
		return corrupt("%v", err)
	}
	if header.Clock != nil {
		m.clock = header.Clock.AsTime()
	}

	if err := m.restoreDelivery(header); err != nil {
		return err
	}
	if err := m.restoreResync(header); err != nil {
		return err
	}

	m.ancestors = header.Ancestors
	m.isHeadquarters = header.Founded
	m.resyncID = header.Resync
	m.demand = header.Demand
	m.prunedThrough = header.Pruned
	m.acceptedEpoch = header.Accepted
	m.replacingEpoch = header.Replacing
	m.restoreID = header.Restoring
	m.groupLevel = header.Level
	m.prunedEarly = header.PrunedEarly
	m.recovery = header.Recovery

	// A position usually has a sum, the hash over all changes so far. An empty catalog or a new resync has none.
	if len(header.Position.Sum) == sumSize {
		m.setPosition(header.Position) // This also adds the sum to the recent sums.
	} else {
		m.position = header.Position
	}
	return nil
}

// checkHeaderFormat checks that this version can read a snapshot's format and its feature level, and that the two
// fit together.
func checkHeaderFormat(header *catalogv1.SnapshotHeader) error {
	if header.Format > formatWithLevel {
		return fmt.Errorf("%w: format %d, and this version reads up to %d: upgrade it", ErrNewer, header.Format,
			formatWithLevel)
	}
	if header.Level > feature.Latest {
		return fmt.Errorf("%w: feature level %d, and this version knows %d: upgrade it", ErrNewer, header.Level,
			feature.Latest)
	}

	minFormat := uint32(formatWithoutLevel)
	if header.Level > feature.FirstRelease {
		minFormat = formatWithLevel
	}
	if header.Format < minFormat {
		return corrupt("format %d at feature level %d", header.Format, header.Level)
	}
	return nil
}

// checkHeaderHistory checks the fields of a header that say which catalog the group has, and how it gets it. A
// group either has founded the catalog as headquarters, or receives it from its parent. It may be in a "resync",
// in which the parent sends the records that it lacks.
func checkHeaderHistory(header *catalogv1.SnapshotHeader) error {
	if header.Position == nil {
		return corrupt("no position")
	}
	if err := validateHeaderPosition(header); err != nil {
		return corrupt("%v", err)
	}
	if err := validateAncestors(header.Ancestors); err != nil {
		return corrupt("%v", err)
	}

	cannotResync := header.Founded || header.Position.Epoch == ""
	if header.Resync != "" && cannotResync {
		return corrupt("headquarters, or a catalog without an epoch, in a resync")
	}
	if !isHeaderConsistent(header) {
		return corrupt("its header is inconsistent")
	}
	if err := ValidateScope(header.Demand); err != nil {
		return corrupt("%v", err)
	}
	return nil
}

// validateHeaderPosition checks the position in a header, which must have one.
func validateHeaderPosition(header *catalogv1.SnapshotHeader) *Refusal {
	position := header.Position
	isEmptyCatalog := position.Epoch == "" && !header.Founded
	if isEmptyCatalog {
		return nil
	}

	// A resync that has just begun has an epoch but no sum yet.
	isNewResync := position.Revision == 0 && len(position.Sum) == 0 && header.Resync != ""
	if isNewResync {
		return validateEpoch(position.Epoch)
	}
	return validatePosition(position)
}

// isHeaderConsistent reports whether the role of a group, its resync and its restore fit together in a header, which
// must have a position.
func isHeaderConsistent(header *catalogv1.SnapshotHeader) bool {
	// Only a resync can replace the catalog, and only with an epoch that an operator has accepted.
	resyncsWithAcceptedEpoch := header.Accepted != "" && header.Resync != ""
	if header.Replacing && !resyncsWithAcceptedEpoch {
		return false
	}

	// A machine has neither a role nor an epoch until its restore ends.
	hasCatalog := header.Founded || header.Position.Epoch != ""
	if header.Restoring != "" && hasCatalog {
		return false
	}

	// Headquarters follows no parent.
	hasFollowerFields := header.Accepted != "" || header.Demand != nil
	if header.Founded && hasFollowerFields {
		return false
	}
	return true
}

// restoreDelivery checks and restores the fields of a header that control the delivery of images: the
// policies, the freezes, the access table, the join tokens, the plans, the history of rollouts and the rate
// override.
func (m *Machine) restoreDelivery(header *catalogv1.SnapshotHeader) error {
	if err := validatePolicies(header.Policies); err != nil {
		return corrupt("%v", err)
	}

	if header.Freeze != nil {
		if err := validateFreeze(header.Freeze); err != nil {
			return corrupt("%v", err)
		}
	}
	if err := validateFreezesAbove(header.FreezesAbove); err != nil {
		return corrupt("%v", err)
	}
	isHeadquartersBelowFreeze := header.Founded && len(header.FreezesAbove) > 0
	if !slices.IsSortedFunc(header.FreezesAbove, compareFreezes) || isHeadquartersBelowFreeze {
		return corrupt("its freezes are out of order")
	}

	if header.Access != nil {
		if err := validateAccess(header.Access); err != nil {
			return corrupt("%v", err)
		}
	}
	if err := validateTokens(header.Tokens, header.Founded); err != nil {
		return corrupt("%v", err)
	}

	if err := validatePlans(header.Plans); err != nil {
		return corrupt("%v", err)
	}
	if err := validateArchived(header.Archived...); err != nil {
		return corrupt("%v", err)
	}

	if err := validateReleased(header.Released); err != nil {
		return corrupt("%v", err)
	}
	if err := validateUndone(header.Undone); err != nil {
		return corrupt("%v", err)
	}
	if err := validateRateOverride(header.RateOverride); err != nil {
		return corrupt("%v", err)
	}

	m.policies = header.Policies
	m.freeze = header.Freeze
	m.freezesAbove = header.FreezesAbove
	m.putAccess(header.Access)
	m.tokens = header.Tokens
	m.plans = header.Plans
	m.archived = header.Archived
	m.released = header.Released
	m.undone = header.Undone
	m.rateOverride = header.RateOverride
	return nil
}

// checkRollouts checks that each running rollout has its entry in Record.Releases for each of its refs, except
// for the refs that a later rollout has taken over.
func (m *Machine) checkRollouts() (err error) {
	m.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		if Ended(r) {
			return true
		}
		for _, it := range r.Items {
			rec, _ := m.get(itemRef(it))
			hasEntry := layerIndex(rec, r.Id) >= 0
			if !hasEntry && !m.isCovered(it) {
				err = corrupt("rollout %s is running, but %s has no release of it", r.Id, itemRef(it))
			}
		}
		return err == nil
	})
	return err
}

// finishRestore completes the reading of a snapshot. It compares the trailer with the number of items and with
// sum, their checksum. It then checks the state as a whole, and that no data follows the trailer.
func (m *Machine) finishRestore(in *itemReader, trailer *catalogv1.SnapshotTrailer, sum []byte) error {
	switch {
	case in.items == 0:
		return corrupt("the header comes first, once")
	case trailer.Items != in.items:
		return corrupt("%d items instead of %d", in.items, trailer.Items)
	case !bytes.Equal(trailer.Sha256, sum):
		return corrupt("its checksum does not match")
	case m.resyncID == "" && m.resyncSeen.Len() > 0:
		return corrupt("refs of a resync without its ID")
	}

	if err := validateArchived(m.archived...); err != nil {
		return corrupt("%v", err)
	}
	// During the restore of a saved catalog, the records of a rollout may not have arrived yet.
	if m.restoreID == "" {
		if err := m.checkRollouts(); err != nil {
			return err
		}
	}

	_, err := in.reader.ReadByte()
	switch {
	case errors.Is(err, io.EOF):
		return nil
	case err != nil:
		return err
	}
	return corrupt("more after its end")
}
