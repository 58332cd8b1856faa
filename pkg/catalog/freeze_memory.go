package catalog

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/sorted"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A frozen group keeps its tags as they were when the freeze started. If the group loses a machine, the new machine
// must get these images, and not those of the current records. So the group and the groups above it store the
// freeze, and a catalogv1.FrozenTag for each tag that has changed since. A FrozenTag has two parts:
//
//   - Former records are the records that were current when a freeze started, and have been replaced since. If
//     the field Record of one is nil, the tag did not exist then.
//   - Reports correct the former records. A site that was behind at the start of the freeze has an older image,
//     which its group reports. A report identifies its freeze by the time of the freeze's start, Since.
//
// For example, app/web:1 has image A when hq/gd is frozen, and then B is pushed. The record with A becomes a former
// record, and AtFreeze returns it. "A freeze outlives its group's machines" in DESIGN.md has the model.

// maxFrozenTagBytes is the maximum size of one FrozenTag. Nothing more is added to a full one, so for further
// freezes the image of that tag is not known.
const maxFrozenTagBytes = 512 << 10

func newFrozenTags() sorted.Set[*catalogv1.FrozenTag] {
	return sorted.New(func(a, b *catalogv1.FrozenTag) bool { return frozenRef(a).Compare(frozenRef(b)) < 0 })
}

func frozenRef(t *catalogv1.FrozenTag) Ref { return Ref{t.GetRepository(), t.GetTag()} }

func emptyFrozenTag(ref Ref) *catalogv1.FrozenTag {
	return &catalogv1.FrozenTag{Repository: ref.Repository, Tag: ref.Tag}
}

func isFrozenTagEmpty(t *catalogv1.FrozenTag) bool { return len(t.Former) == 0 && len(t.Reports) == 0 }

// frozenTag returns the FrozenTag of a ref, or nil if there is none.
func (s *state) frozenTag(ref Ref) *catalogv1.FrozenTag {
	if s.frozenTags.Len() == 0 {
		return nil
	}
	t, _ := s.frozenTags.Get(emptyFrozenTag(ref))
	return t
}

// HasFrozenTags reports whether the catalog stores any former record or report for a frozen group.
func (s *Snapshot) HasFrozenTags() bool { return s.frozenTags.Len() > 0 }

// FreezesBelow returns the freezes that the groups below have last reported, ordered by group. Some may have
// expired. The result is shared and must not be modified.
func (s *Snapshot) FreezesBelow() []*catalogv1.Freeze { return s.freezesBelow }

// AllFreezes returns the freezes of this group, and of the groups above and below it, that are active at a
// time.
func (s *Snapshot) AllFreezes(now time.Time) []*catalogv1.Freeze { return s.allFreezes(now) }

func (s *state) allFreezes(now time.Time) (active []*catalogv1.Freeze) {
	for _, list := range [][]*catalogv1.Freeze{s.freezesAbove, {s.freeze}, s.freezesBelow} {
		for _, f := range list {
			if isFreezeActive(f, now) {
				active = append(active, f)
			}
		}
	}
	return active
}

// freezesEvenIfExpired is like allFreezes, but also returns the freezes that have expired.
func (s *state) freezesEvenIfExpired() []*catalogv1.Freeze {
	var beforeAnyEnd time.Time
	return s.allFreezes(beforeAnyEnd)
}

// unexpiredFreezes returns the freezes that have not certainly expired. While the leader doubts its clock,
// that is all of them.
func (m *Machine) unexpiredFreezes() []*catalogv1.Freeze {
	if m.timeDoubted {
		return m.freezesEvenIfExpired()
	}
	return m.allFreezes(m.time())
}

// FirstFreeze returns the oldest of the freezes that keep a record's tag unchanged, or nil.
func FirstFreeze(freezes []*catalogv1.Freeze, rec *catalogv1.Record, now time.Time) (first *catalogv1.Freeze) {
	for _, f := range freezes {
		by, _ := FrozenBy([]*catalogv1.Freeze{f}, rec, now)
		if by == nil {
			continue
		}
		if first == nil || f.GetSince().AsTime().Before(first.GetSince().AsTime()) {
			first = f
		}
	}
	return first
}

// isBeforeFreeze reports whether the change with a revision and a time of publication came before a freeze started.
// A freeze from before feature.FreezeMemory has no revision, so the times are compared then.
func isBeforeFreeze(revision uint64, published *timestamppb.Timestamp, f *catalogv1.Freeze) bool {
	if f.Revision != nil {
		return revision <= f.GetRevision()
	}
	return !published.AsTime().After(f.GetSince().AsTime())
}

func isRecordBeforeFreeze(rec *catalogv1.Record, f *catalogv1.Freeze) bool {
	return isBeforeFreeze(rec.GetRevision(), rec.GetPublishedAt(), f)
}

// wasCurrent reports whether a former record was the current one when a freeze started.
func wasCurrent(former *catalogv1.FormerRecord, f *catalogv1.Freeze) bool {
	return isRecordBeforeFreeze(former.Record, f) && !isBeforeFreeze(former.ReplacedBy, former.ReplacedAt, f)
}

// hasOneImage reports whether the tag of a record has never had more than one image.
func hasOneImage(rec *catalogv1.Record) bool { return len(knownDigests(rec)) <= 1 }

// AtFreeze returns the record that the tag of rec had when a freeze started, or nil if the tag did not exist
// then. known is false if the answer is lost, because that record was replaced before this catalog learned of
// the freeze.
func (s *Snapshot) AtFreeze(f *catalogv1.Freeze, rec *catalogv1.Record) (atFreeze *catalogv1.Record, known bool) {
	if isRecordBeforeFreeze(rec, f) {
		return rec, true
	}
	if former := formerAt(s.frozenTag(RefOf(rec)), f); former != nil {
		return former.Record, true
	}
	// No former record is stored. A tag with only one image counts as created during the freeze: see
	// saveFormerRecord. For any other tag, the answer is lost.
	return nil, hasOneImage(rec)
}

// formerAt returns the former record that was current when a freeze started, or nil if t has none.
func formerAt(t *catalogv1.FrozenTag, f *catalogv1.Freeze) *catalogv1.FormerRecord {
	for _, former := range t.GetFormer() {
		if wasCurrent(former, f) {
			return former
		}
	}
	return nil
}

// ReportedFrozen returns the digest that a group has reported for a tag during a freeze, or "" if it has
// reported none. A group reports a digest only if one of its sites has another image than the record from
// AtFreeze.
func (s *Snapshot) ReportedFrozen(f *catalogv1.Freeze, ref Ref, group string) string {
	for _, r := range s.frozenTag(ref).GetReports() {
		if r.Group == group && proto.Equal(r.Since, f.Since) {
			return r.Digest
		}
	}
	return ""
}

// RepositoryAtFreeze returns a snapshot whose only records are those of one repository, as they were when a
// freeze started.
func (s *Snapshot) RepositoryAtFreeze(f *catalogv1.Freeze, repo string) *Snapshot {
	past := *s
	past.records = newRecordSet()
	for rec := range s.Repository(repo) {
		if atFreeze, _ := s.AtFreeze(f, rec); atFreeze != nil {
			past.records.put(atFreeze)
		}
	}
	return &past
}

// FormerRecords returns the replaced records of a ref whose images frozen groups still serve.
func (s *Snapshot) FormerRecords(ref Ref) (records []*catalogv1.Record) {
	for _, former := range s.frozenTag(ref).GetFormer() {
		if former.Record != nil {
			records = append(records, former.Record)
		}
	}
	return records
}

// FrozenContent returns the earlier images that a tag may still have in frozen groups.
func (s *Snapshot) FrozenContent(ref Ref) (content []Target) {
	for _, rec := range s.FormerRecords(ref) {
		content = append(content, Content(rec)...)
	}
	for _, r := range s.frozenTag(ref).GetReports() {
		content = append(content, Target{Descriptor: &catalogv1.Descriptor{Digest: r.Digest}})
	}
	return content
}

// FrozenTagFor returns the parts of a ref's FrozenTag that must be sent to a child group, or nil if there are
// none. child is the path of that group. childRevision is the revision up to which the child has received the
// records, or 0 if it has none. The child has saved the former records up to that revision itself.
func (s *Snapshot) FrozenTagFor(ref Ref, child string, childRevision uint64) *catalogv1.FrozenTag {
	stored := s.frozenTag(ref)
	if stored == nil {
		return nil
	}

	// Only the freezes of the child and of the groups above and below it matter.
	isUnrelated := func(f *catalogv1.Freeze) bool {
		return !grouppath.Within(f.Group, child) && !grouppath.Within(child, f.Group)
	}
	freezes := slices.DeleteFunc(s.freezesEvenIfExpired(), isUnrelated)
	needed := partsNeededBy(stored, freezes)

	out := emptyFrozenTag(ref)
	for _, former := range needed.Former {
		// A former record for a tag that did not exist has no revision, so ReplacedBy is used instead.
		revision := cmp.Or(former.Record.GetRevision(), former.ReplacedBy)
		if revision <= childRevision {
			continue // The child has saved it itself.
		}
		out.Former = append(out.Former, &catalogv1.FormerRecord{
			Record:     Within(former.Record, child), // only the parts that concern the child and its groups
			ReplacedBy: former.ReplacedBy,
			ReplacedAt: former.ReplacedAt,
		})
	}

	// Reports come from the child's own subtree, so it needs them only if it has no records.
	for _, r := range needed.Reports {
		if childRevision == 0 && grouppath.Within(r.Group, child) {
			out.Reports = append(out.Reports, r)
		}
	}

	if isFrozenTagEmpty(out) {
		return nil
	}
	return out
}

// partsNeededBy returns a FrozenTag with only those former records and reports of t that belong to one of the
// freezes.
func partsNeededBy(t *catalogv1.FrozenTag, freezes []*catalogv1.Freeze) *catalogv1.FrozenTag {
	out := emptyFrozenTag(frozenRef(t))
	for _, former := range t.Former {
		if slices.ContainsFunc(freezes, func(f *catalogv1.Freeze) bool { return wasCurrent(former, f) }) {
			out.Former = append(out.Former, former)
		}
	}
	for _, r := range t.Reports {
		if slices.ContainsFunc(freezes, func(f *catalogv1.Freeze) bool { return proto.Equal(r.Since, f.Since) }) {
			out.Reports = append(out.Reports, r)
		}
	}
	return out
}

// saveFormerRecord stores the record that next is about to replace as a former record, if an active freeze
// needs it.
//
// A tag that was created during a freeze needs no former record while it has had only one image: AtFreeze then
// assumes that it did not exist. Most tags never get a second image. When one does, saveFormerRecord stores a
// former record whose field Record is nil, which means that the tag did not exist.
func (m *Machine) saveFormerRecord(next *catalogv1.Record) {
	freezes := m.allFreezes(m.time())
	if m.level < feature.FreezeMemory || len(freezes) == 0 {
		return
	}
	ref := RefOf(next)
	stored, ok := m.get(ref)
	if !ok || m.isOfReplacedEpoch(ref) {
		return
	}

	getsSecondImage := hasOneImage(stored) && !hasOneImage(next)
	for _, f := range freezes {
		// Skip the freeze if it started after next, or if its former record is stored already.
		if isRecordBeforeFreeze(next, f) || formerAt(m.frozenTag(ref), f) != nil {
			continue
		}
		addition := emptyFrozenTag(ref)
		switch {
		case isRecordBeforeFreeze(stored, f):
			// The stored record was current when the freeze started.
			addition.Former = []*catalogv1.FormerRecord{{
				Record:     m.withoutTraces(stored),
				ReplacedBy: next.Revision,
				ReplacedAt: next.PublishedAt,
			}}
		case getsSecondImage:
			// The tag was created during the freeze, so store that it did not exist.
			addition.Former = []*catalogv1.FormerRecord{{ReplacedBy: stored.Revision, ReplacedAt: stored.PublishedAt}}
		}
		m.addFrozenTags(addition)
	}
}

// saveLostRecord takes the place of saveFormerRecord when a restore takes a lost record back as next. Although next
// has a new revision, the lost record may have been current when a freeze started.
//
// If the lost record is from after the start of a freeze, the record from the backup counts only if the freeze is older
// than the backup. Otherwise other lost changes may lie between the two, so the image at the freeze is not known.
func (m *Machine) saveLostRecord(lost, next *catalogv1.Record) {
	ref := RefOf(next)
	stored, _ := m.get(ref)
	for _, f := range m.allFreezes(m.time()) {
		if isRecordBeforeFreeze(next, f) || formerAt(m.frozenTag(ref), f) != nil {
			continue
		}

		former := lost
		if !isRecordBeforeFreeze(lost, f) && m.isBeforeBackup(f) {
			former = stored
		}
		if former == nil || !isRecordBeforeFreeze(former, f) {
			continue
		}

		addition := emptyFrozenTag(ref)
		addition.Former = []*catalogv1.FormerRecord{{
			Record:     m.withoutTraces(former),
			ReplacedBy: next.Revision,
			ReplacedAt: next.PublishedAt,
		}}
		m.addFrozenTags(addition)
	}
}

// forgetFreezeRevision removes the revision from the group's freeze if the group now follows a catalog that has not
// reached it, as after an abandoned takeover. All later pushes would otherwise count as older than the freeze. Its
// time of start then decides.
func (m *Machine) forgetFreezeRevision(head uint64) {
	if m.level >= feature.RevisionRanges && m.freeze.GetRevision() > head {
		m.freeze = proto.CloneOf(m.freeze)
		m.freeze.Revision = nil
	}
}

// isBeforeBackup reports whether the backup of the last restore has all changes up to the start of a freeze.
func (m *Machine) isBeforeBackup(f *catalogv1.Freeze) bool {
	if len(m.ancestors) == 0 || f.Revision == nil {
		return false
	}
	return f.GetRevision() <= m.ancestors[len(m.ancestors)-1].GetPosition().GetRevision()
}

// addFrozenTags adds the former records and the reports in tags that are not stored yet. It skips a tag that
// would become too large.
func (m *Machine) addFrozenTags(tags ...*catalogv1.FrozenTag) {
	for _, addition := range tags {
		merged := mergeFrozenTag(m.frozenTag(frozenRef(addition)), addition)
		if proto.Size(merged) <= maxFrozenTagBytes {
			m.setFrozenTag(merged)
		}
	}
}

// mergeFrozenTag returns a new FrozenTag with the parts of stored, and those parts of addition that stored does
// not have. stored may be nil.
func mergeFrozenTag(stored, addition *catalogv1.FrozenTag) *catalogv1.FrozenTag {
	merged := emptyFrozenTag(frozenRef(addition))
	merged.Former = slices.Clone(stored.GetFormer())
	merged.Reports = slices.Clone(stored.GetReports())

	for _, former := range addition.Former {
		same := func(o *catalogv1.FormerRecord) bool {
			return o.Record.GetRevision() == former.Record.GetRevision() && o.ReplacedBy == former.ReplacedBy
		}
		if !slices.ContainsFunc(merged.Former, same) {
			merged.Former = append(merged.Former, proto.CloneOf(former))
		}
	}
	for _, r := range addition.Reports {
		same := func(o *catalogv1.FrozenReport) bool { return o.Group == r.Group && proto.Equal(o.Since, r.Since) }
		if !slices.ContainsFunc(merged.Reports, same) {
			merged.Reports = append(merged.Reports, proto.CloneOf(r))
		}
	}
	return merged
}

// setFrozenTag stores a FrozenTag, or removes it if it is empty.
func (m *Machine) setFrozenTag(t *catalogv1.FrozenTag) {
	if isFrozenTagEmpty(t) {
		m.frozenTags.Delete(t)
	} else {
		m.frozenTags.Set(t)
	}
}

// noteFreezes stores the freezes and the images that frozen groups report, and removes the freezes of the
// groups in note.Thawed. It then drops the former records and reports that no active freeze needs any more.
func (m *Machine) noteFreezes(note *catalogv1.NoteFreezes) *Refusal {
	if m.level < feature.FreezeMemory {
		return refuse(ErrUnknown, "a member of this group is too old to remember freezes: upgrade its agent")
	}
	for _, f := range note.GetBelow() {
		if err := validateWholeFreeze(f); err != nil {
			return err
		}
	}
	if err := validateFrozenTags(note.GetTags()...); err != nil {
		return err
	}

	m.freezesBelow = slices.DeleteFunc(slices.Clone(m.freezesBelow), func(f *catalogv1.Freeze) bool {
		return slices.Contains(note.GetThawed(), f.Group)
	})
	for _, f := range note.GetBelow() {
		m.setFreezeBelow(proto.CloneOf(f))
	}
	m.addFrozenTags(note.GetTags()...)
	m.dropUnneededFrozenParts()
	return nil
}

// dropUnneededFrozenParts drops the former records and the reports that no active freeze needs.
func (m *Machine) dropUnneededFrozenParts() {
	freezes := m.unexpiredFreezes()
	for _, t := range m.frozenTags.Items() {
		needed := partsNeededBy(t, freezes)
		if len(needed.Former) < len(t.Former) || len(needed.Reports) < len(t.Reports) {
			m.setFrozenTag(needed)
		}
	}
}

// setFreezeBelow adds or replaces the freeze of a group below. It modifies m.freezesBelow in place, so the
// caller must make sure that no snapshot shares that slice.
func (m *Machine) setFreezeBelow(f *catalogv1.Freeze) {
	if i, found := slices.BinarySearchFunc(m.freezesBelow, f, compareFreezes); found {
		m.freezesBelow[i] = f
	} else {
		m.freezesBelow = slices.Insert(m.freezesBelow, i, f)
	}
}

// restoreFreeze brings back the freeze that this group had before it lost its data. If a person has frozen the
// group again in the meantime, the two freezes are merged. The reason, the author and the end then come from the
// new freeze, and the start and the exceptions from the lost one.
func (m *Machine) restoreFreeze(lost *catalogv1.Freeze) *Refusal {
	if err := validateWholeFreeze(lost); err != nil {
		return err
	}

	f := proto.CloneOf(lost)
	if newer := m.freeze; newer != nil {
		f.Reason = newer.Reason
		f.By = newer.By
		f.Until = newer.Until
	}
	m.freeze = f
	return nil
}

// ValidFreeze reports whether a catalog accepts a freeze that another group reports.
func ValidFreeze(f *catalogv1.Freeze) bool { return validateWholeFreeze(f) == nil }

// validateWholeFreeze checks a freeze together with its exceptions.
func validateWholeFreeze(f *catalogv1.Freeze) *Refusal {
	if err := validateFreeze(f); err != nil {
		return err
	}
	return validateExceptions(f)
}

func validateFormerRecord(ref Ref, former *catalogv1.FormerRecord) *Refusal {
	rec := former.GetRecord()
	isOfOtherRef := rec != nil && RefOf(rec) != ref
	if former.GetReplacedBy() <= rec.GetRevision() || isOfOtherRef {
		return refuse(ErrInvalid, "%s: a former record does not belong before revision %d", ref, former.GetReplacedBy())
	}
	if rec == nil {
		return nil // The tag did not exist.
	}
	return validateRecord(rec)
}

func validateFrozenTags(tags ...*catalogv1.FrozenTag) *Refusal {
	for _, t := range tags {
		ref := frozenRef(t)
		if err := ref.validate(); err != nil {
			return err
		}

		for _, former := range t.Former {
			if err := validateFormerRecord(ref, former); err != nil {
				return err
			}
		}

		for _, r := range t.Reports {
			if err := validateGroupPath(r.GetGroup()); err != nil {
				return err
			}
			if !ValidDigest(r.GetDigest()) {
				return refuse(ErrInvalid, "%s: a frozen group reports the digest %s", ref, quote(r.GetDigest()))
			}
		}
	}
	return nil
}
