package catalog

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// maxHistory is the number of earlier digests in a record.
const maxHistory = 10

// HistoryFull reports whether a tag may have had more digests than its record lists.
func HistoryFull(rec *catalogv1.Record) bool { return len(rec.GetHistory()) >= maxHistory }

// sumSize is the length of a sum in bytes.
const sumSize = 16

func (m *Machine) foundCatalog(f *catalogv1.Found) *Refusal {
	switch {
	case m.isHeadquarters:
		return refuse(ErrFounded, "epoch %s is already active", m.position.Epoch)
	case m.restoreID != "":
		return refuse(ErrFounded, "restore %s is in progress", m.restoreID)
	case m.position.Epoch != "":
		return refuse(ErrNotHeadquarters, "this group follows epoch %s", m.position.Epoch)
	}
	if err := validateEpoch(f.GetEpoch()); err != nil {
		return err
	}
	m.isHeadquarters = true
	m.acceptedEpoch = ""
	m.demand = nil
	m.freezesAbove = nil
	m.setPosition(&catalogv1.Position{Epoch: f.Epoch, Sum: firstSum(f.Epoch)})
	return nil
}

// checkChange performs the checks that all changes of records have in common.
func (m *Machine) checkChange(ref Ref, revision, expect uint64) (*catalogv1.Record, *Refusal) {
	switch {
	case m.position.Epoch == "":
		return nil, refuse(ErrNoEpoch, "nothing was founded here")
	case !m.isHeadquarters:
		return nil, refuse(ErrNotHeadquarters, "%s can be changed at headquarters only", quote(ref.String()))
	}
	if err := ref.validate(); err != nil {
		return nil, err
	}
	if err := validatePublishable(ref); err != nil {
		return nil, err
	}
	if revision != m.position.Revision+1 {
		return nil, refuse(ErrStale, "%s: the change is for revision %d, and the last one is %d", ref, revision,
			m.position.Revision)
	}
	stored, _ := m.get(ref)
	if stored.GetRevision() != expect {
		return stored, refuse(ErrConflict, "%s: the record is at revision %d, not %d", ref, stored.GetRevision(),
			expect)
	}
	return stored, nil
}

// publish applies a push. If delivery is staged, the push is released to headquarters' own group only.
// Otherwise it becomes the base, also for groups that had another release.
func (m *Machine) publish(publish *catalogv1.Publish, actor string) ([]Ref, *Refusal) {
	ref := Ref{publish.GetRepository(), publish.GetTag()}
	if err := validatePublish(publish, actor); err != nil {
		return nil, err
	}
	if err := m.checkPublishes(); err != nil {
		return nil, err
	}
	stored, err := m.checkChange(ref, publish.Revision, publish.Expect)
	if err != nil {
		return nil, err
	}
	if publish.Origin == "" {
		if err := m.checkNotPurged(ref, publish.Target.Digest); err != nil {
			return nil, err
		}
	}
	if err := m.checkPinTarget(ref, publish.Target.Digest); err != nil {
		return nil, err
	}
	resolved := m.conflictsResolvedBy(ref, publish)
	if len(publish.Settles) > 0 && len(resolved) == 0 {
		return nil, refuse(ErrUnchanged, "no such conflict over %s is listed", ref)
	}
	e := m.edit(actor)
	if publish.Pin != nil && m.level >= feature.Lifecycle {
		err = e.pin(stored, publish)
	} else if stored != nil && servedDigest(stored, publish.Group) == publish.Target.Digest && !m.widensSignature(stored, publish) &&
		!Optional(Project(stored, publish.Group)) {
		err = e.addReferrers(e.record(ref), publish)
		if len(resolved) > 0 && err != nil && err.Kind == ErrUnchanged {
			err = nil
		}
	} else {
		err = e.push(stored, publish)
	}
	unchanged := err != nil && err.Kind == ErrUnchanged
	if publish.Urgent && (err == nil || unchanged) && e.raise(e.record(ref)) {
		err = nil
	}
	if err != nil {
		return nil, err
	}
	rec := e.records[ref]
	if m.level >= feature.Lifecycle {
		setIndexes(rec, stored, publish)
		e.endPurges(stored, publish)
	}
	if same := stored != nil && servedDigest(stored, publish.Group) == publish.Target.Digest; !unchanged && (!same || len(resolved) == 0) {
		rec.Origin = publish.Origin
		rec.Traceparent = publish.Traceparent
	}
	if err := checkReferrerCount(ref, rec); err != nil {
		return nil, err
	}
	if len(resolved) > 0 {
		e.lost = publish.Settles
	}
	changed := e.commit(ref)
	for _, c := range resolved {
		m.conflicts.Delete(c)
	}
	return changed, nil
}

// widensSignature reports whether a publish gives every group a signature that only headquarters has, since it was pushed before
// feature level 3.
func (m *Machine) widensSignature(stored *catalogv1.Record, p *catalogv1.Publish) bool {
	return SignedDigest(stored.Tag) != "" && TagDigest(stored) != p.Target.Digest && !m.stagesPush(RefOf(stored)) &&
		m.active(stored) == nil
}

// addReferrers adds referrers to a target that some group already has. Existing descriptors stay, since the
// digest determines the content: two sites that describe it differently must not overwrite each other in
// turn. This moves no tag, so it is allowed during a rollout.
func (e *edit) addReferrers(rec *catalogv1.Record, p *catalogv1.Publish) *Refusal {
	added := false
	add := func(target *catalogv1.Descriptor, existing []*catalogv1.Descriptor) []*catalogv1.Descriptor {
		if !sameTarget(target, p.Target) {
			return existing
		}
		all := uniteDescriptors(existing, p.Referrers)
		added = added || len(all) > len(existing)
		return all
	}
	if !rec.Deleted {
		rec.Referrers = add(rec.Target, rec.Referrers)
	}
	for _, rel := range rec.Releases {
		rel.Referrers = add(rel.Target, rel.Referrers)
	}
	if !added {
		return refuse(ErrUnchanged, "%s shows %s with these referrers already", RefOf(rec), p.Target.Digest)
	}
	return nil
}

// push gives a ref another target.
func (e *edit) push(stored *catalogv1.Record, publish *catalogv1.Publish) *Refusal {
	ref := Ref{publish.Repository, publish.Tag}
	if r := e.m.active(stored); r != nil {
		return refuse(ErrUnderRollout, "%s", e.m.whyHeld(ref, r))
	}
	if err := e.m.checkPolicyKnown(ref.Repository); err != nil {
		return err
	}
	staged := e.m.stagesPush(ref)
	if staged && publish.Group == "" {
		return refuse(ErrInvalid, "%s: delivery is staged, and the change does not say which group is "+
			"headquarters: upgrade its agents", ref)
	}
	rec := e.record(ref)
	if rec == nil {
		rec = &catalogv1.Record{
			Repository: ref.Repository,
			Tag:        ref.Tag,
			Target:     proto.CloneOf(publish.Target),
			Deleted:    true,
		}
		e.records[ref] = rec
	}
	rec.PushedAt = proto.CloneOf(publish.PushedAt)
	rec.Lifecycle = nil
	e.setOrderedAt(rec, cmp.Or(publish.OrderedAt, publish.PushedAt, e.now()))
	if e.m.level >= feature.Lifecycle && PinnedDigest(ref.Tag) != "" {
		// An older group counts a pin for subscribe.keep. As the oldest tag, it displaces no release there.
		rec.PushedAt = &timestamppb.Timestamp{}
	}
	if !staged {
		e.decideNow(ref, publish.Target.Digest)
		e.settleAll(rec)
		rec.Target = proto.CloneOf(publish.Target)
		rec.Referrers = uniteDescriptors(nil, publish.Referrers)
		rec.Releases = nil
		rec.Deleted = false
		return nil
	}
	// It replaces an earlier push, and comes on top of what was promoted, which can still be rolled back.
	rec.Releases = slices.DeleteFunc(rec.Releases, func(rel *catalogv1.Release) bool {
		return rel.Rollout == ""
	})
	if servedDigest(rec, publish.Group) == publish.Target.Digest && releaseOf(rec, publish.Group) == nil {
		rec.Referrers = uniteDescriptors(rec.Referrers, publish.Referrers) // a push of the base
		return nil
	}
	if len(rec.Releases) >= maxReleases {
		return refuse(ErrInvalid, "%s already has %d different releases, which is the maximum", ref,
			len(rec.Releases))
	}
	expireOnlyBase(stored, rec)
	rec.Releases = append(rec.Releases, &catalogv1.Release{
		Target:      proto.CloneOf(publish.Target),
		Referrers:   uniteDescriptors(nil, publish.Referrers),
		Groups:      []string{publish.Group},
		Traceparent: publish.Traceparent,
	})
	return nil
}

// unpublish turns a record into a tombstone for every group.
func (m *Machine) unpublish(unpublish *catalogv1.Unpublish, actor string) ([]Ref, *Refusal) {
	ref := Ref{unpublish.GetRepository(), unpublish.GetTag()}
	if err := validateText(actor, unpublish.GetOrigin(), unpublish.GetTraceparent()); err != nil {
		return nil, err
	}
	if err := m.checkPublishes(); err != nil && unpublish.GetDecided() == nil {
		return nil, err
	}
	stored, err := m.checkChange(ref, unpublish.GetRevision(), unpublish.GetExpect())
	if err != nil {
		return nil, err
	}
	if unpublish.Purge {
		return m.purge(unpublish, stored, actor)
	}
	if stored == nil || Tombstone(stored) {
		return nil, refuse(ErrUnchanged, "%s is not published", ref)
	}
	if r := m.active(stored); r != nil {
		return nil, underRollout(ref, r)
	}
	if unpublish.Observed {
		if err := m.checkMayPropagate(ref, unpublish.Origin); err != nil {
			return nil, err
		}
	}
	e := m.edit(actor)
	rec := e.record(ref)
	e.delete(rec)
	e.resumePurge(rec)
	rec.Origin, rec.Traceparent, rec.RemovalTraceparent = unpublish.Origin, "", unpublish.Traceparent
	return e.commit(ref), nil
}

// delete makes a record a tombstone.
func (e *edit) delete(rec *catalogv1.Record) {
	e.decideNow(RefOf(rec), "")
	e.settleAll(rec)
	for _, rel := range rec.Releases {
		if rec.Deleted && rel.Target != nil {
			// The last of them, so that undoing this restores something that a group had.
			rec.Target = rel.Target
			rec.Referrers = rel.Referrers
		}
	}
	rec.Releases = nil
	rec.Deleted = true
	setExpiry(rec, nil) // sites that have the image remove it
}

// commit computes the sum of rec, which has the next revision, and stores it as the record of its ref.
func (m *Machine) commit(rec *catalogv1.Record) {
	rec.Sum = NextSum(m.position.Sum, rec)
	if stored, ok := m.get(RefOf(rec)); ok && (Tombstone(rec) ||
		stored.Target.GetDigest() != rec.Target.GetDigest()) {
		m.forgetDeletions(RefOf(rec), "") // the listed deletion was of another target, or has been applied
	}
	m.forgetLapses(RefOf(rec))
	m.keepForFreezes(rec)
	m.put(rec)
	m.setPosition(&catalogv1.Position{
		Epoch:    m.position.Epoch,
		Revision: rec.Revision,
		Sum:      rec.Sum,
		Scope:    m.position.Scope,
	})
}

// nextHistory returns the history of rec, the successor of held: newest first, each digest once, without the
// digests that rec itself has. Digests that lost against rec by an operator's decision are included, although
// no record had them.
func nextHistory(stored, rec *catalogv1.Record, lost []string) []string {
	var candidates, history []string
	candidates = append(candidates, lost...)
	if stored != nil {
		for _, d := range knownDigests(stored) {
			if !slices.Contains(candidates, d) {
				candidates = append(candidates, d)
			}
		}
	}
	for _, d := range candidates {
		if len(history) < maxHistory && d != rec.Target.GetDigest() &&
			!slices.ContainsFunc(rec.Releases, func(r *catalogv1.Release) bool {
				return r.Target.GetDigest() == d
			}) {
			history = append(history, d)
		}
	}
	return history
}

// uniteDescriptors returns the union of two lists by digest, sorted. If both have a digest, the held descriptor stays.
func uniteDescriptors(existing, more []*catalogv1.Descriptor) []*catalogv1.Descriptor {
	out := slices.Clone(existing)
	for _, d := range more {
		out = append(out, proto.CloneOf(d))
	}
	slices.SortStableFunc(out, compareDescriptors) // stable: held ones stay before equal ones
	return slices.CompactFunc(out, func(a, b *catalogv1.Descriptor) bool { return a.Digest == b.Digest })
}

// firstSum returns the sum of an epoch at revision zero.
func firstSum(epoch string) []byte {
	e := encoder{}
	e.text("fanout catalog epoch")
	e.text(epoch)
	sum := sha256.Sum256(e.Bytes())
	return sum[:sumSize]
}

// NextSum returns the sum after the change that made rec, given the sum before it: the first 16 bytes of the
// SHA-256 of
//
//	text(previous) number(revision) text(repository) text(tag) number(deleted: 0, 1)
//	descriptor(target) number(count of referrers) descriptor(referrer)… number(count of history) text(digest)…
//	time(published_at) text(published_by) text(origin) time(pushed_at) text(traceparent)
//
// and, where the record has releases or a max_freeze, further
//
//	number(count of releases) release…
//	number(max_freeze: 0 absent, 1) [number(seconds) number(nanoseconds)]
//
// where number is eight bytes, big endian; text is number(length in bytes) and the bytes; descriptor is
// text(media type) text(digest) number(size) text(artifact type); time is number(0) when absent, else
// number(1) number(seconds) number(nanoseconds); and release is
//
//	number(target: 0 absent, 1) [descriptor(target)] number(count) descriptor(referrer)…
//	number(count) text(group)… text(rollout)
//
// No two changes have the same encoding.
func NextSum(previous []byte, rec *catalogv1.Record) []byte {
	enc := encoder{}
	enc.text(string(previous))
	enc.number(rec.GetRevision())
	enc.text(rec.GetRepository())
	enc.text(rec.GetTag())
	if rec.GetDeleted() {
		enc.number(1)
	} else {
		enc.number(0)
	}
	enc.descriptor(rec.GetTarget())
	enc.number(uint64(len(rec.GetReferrers())))
	for _, d := range rec.GetReferrers() {
		enc.descriptor(d)
	}
	enc.number(uint64(len(rec.GetHistory())))
	for _, d := range rec.GetHistory() {
		enc.text(d)
	}
	enc.time(rec.GetPublishedAt())
	enc.text(rec.GetPublishedBy())
	enc.text(rec.GetOrigin())
	enc.time(rec.GetPushedAt())
	enc.text(rec.GetTraceparent())
	if len(rec.GetReleases()) > 0 || rec.GetMaxFreeze() != nil {
		enc.releases(rec)
	}
	sum := sha256.Sum256(enc.Bytes())
	return sum[:sumSize]
}

// encoder writes values such that different sequences of values have different encodings.
type encoder struct{ bytes.Buffer }

func (e *encoder) number(n uint64) { e.Write(binary.BigEndian.AppendUint64(nil, n)) }

func (e *encoder) text(s string) {
	e.number(uint64(len(s)))
	e.WriteString(s)
}

func (e *encoder) releases(rec *catalogv1.Record) {
	e.number(uint64(len(rec.GetReleases())))
	for _, r := range rec.GetReleases() {
		if r.GetTarget() == nil {
			e.number(0)
		} else {
			e.number(1)
			e.descriptor(r.Target)
		}
		e.number(uint64(len(r.GetReferrers())))
		for _, d := range r.GetReferrers() {
			e.descriptor(d)
		}
		e.number(uint64(len(r.GetGroups())))
		for _, g := range r.GetGroups() {
			e.text(g)
		}
		e.text(r.GetRollout())
	}
	if d := rec.GetMaxFreeze(); d == nil {
		e.number(0)
	} else {
		e.number(1)
		e.number(uint64(d.GetSeconds()))
		e.number(uint64(d.GetNanos()))
	}
}

func (e *encoder) descriptor(d *catalogv1.Descriptor) {
	e.text(d.GetMediaType())
	e.text(d.GetDigest())
	e.number(uint64(d.GetSize()))
	e.text(d.GetArtifactType())
}

func (e *encoder) time(t *timestamppb.Timestamp) {
	if t == nil {
		e.number(0)
		return
	}
	e.number(1)
	e.number(uint64(t.GetSeconds()))
	e.number(uint64(t.GetNanos()))
}
