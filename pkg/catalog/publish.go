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

func (m *Machine) found(f *catalogv1.Found) *Refusal {
	switch {
	case m.founded:
		return refuse(ErrFounded, "epoch %s is already active", m.position.Epoch)
	case m.restoring != "":
		return refuse(ErrFounded, "restore %s is in progress", m.restoring)
	case m.position.Epoch != "":
		return refuse(ErrNotHeadquarters, "this group follows epoch %s", m.position.Epoch)
	}
	if err := validateEpoch(f.GetEpoch()); err != nil {
		return err
	}
	m.founded = true
	m.accepted = ""
	m.demand = nil
	m.freezesAbove = nil
	m.moveTo(&catalogv1.Position{Epoch: f.Epoch, Sum: firstSum(f.Epoch)})
	return nil
}

// checkChange performs the checks that all changes of records have in common.
func (m *Machine) checkChange(ref Ref, revision, expect uint64) (*catalogv1.Record, *Refusal) {
	switch {
	case m.position.Epoch == "":
		return nil, refuse(ErrNoEpoch, "nothing was founded here")
	case !m.founded:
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
	held, _ := m.get(ref)
	if held.GetRevision() != expect {
		return held, refuse(ErrConflict, "%s: the record is at revision %d, not %d", ref, held.GetRevision(),
			expect)
	}
	return held, nil
}

// publish applies a push. If delivery is staged, the push is released to headquarters' own group only.
// Otherwise it becomes the base, also for groups that had another release.
func (m *Machine) publish(p *catalogv1.Publish, actor string) ([]Ref, *Refusal) {
	ref := Ref{p.GetRepository(), p.GetTag()}
	if err := validatePublish(p, actor); err != nil {
		return nil, err
	}
	if err := m.checkPublishes(); err != nil {
		return nil, err
	}
	held, err := m.checkChange(ref, p.Revision, p.Expect)
	if err != nil {
		return nil, err
	}
	if p.Origin == "" {
		if err := m.checkNotPurged(ref, p.Target.Digest); err != nil {
			return nil, err
		}
	}
	if err := m.checkPinTarget(ref, p.Target.Digest); err != nil {
		return nil, err
	}
	resolved := m.resolvedBy(ref, p)
	if len(p.Settles) > 0 && len(resolved) == 0 {
		return nil, refuse(ErrUnchanged, "no such conflict over %s is listed", ref)
	}
	e := m.edit(actor)
	if p.Pin != nil && m.level >= feature.Lifecycle {
		err = e.pin(held, p)
	} else if held != nil && servedDigest(held, p.Group) == p.Target.Digest && !m.widens(held, p) &&
		!Optional(Project(held, p.Group)) {
		err = e.addReferrers(e.record(ref), p)
		if len(resolved) > 0 && err != nil && err.Kind == ErrUnchanged {
			err = nil
		}
	} else {
		err = e.push(held, p)
	}
	unchanged := err != nil && err.Kind == ErrUnchanged
	if p.Urgent && (err == nil || unchanged) && e.raise(e.record(ref)) {
		err = nil
	}
	if err != nil {
		return nil, err
	}
	rec := e.records[ref]
	if m.level >= feature.Lifecycle {
		listIndexes(rec, held, p)
		e.endPurges(held, p)
	}
	if same := held != nil && servedDigest(held, p.Group) == p.Target.Digest; !unchanged && (!same || len(resolved) == 0) {
		rec.Origin = p.Origin
		rec.Traceparent = p.Traceparent
	}
	if err := tooManyReferrers(ref, rec); err != nil {
		return nil, err
	}
	if len(resolved) > 0 {
		e.lost = p.Settles
	}
	moved := e.commit(ref)
	for _, c := range resolved {
		m.conflicts.Delete(c)
	}
	return moved, nil
}

// widens reports whether a publish gives every group a signature that only headquarters has, since it was pushed before
// feature level 3.
func (m *Machine) widens(held *catalogv1.Record, p *catalogv1.Publish) bool {
	return SignedDigest(held.Tag) != "" && TagDigest(held) != p.Target.Digest && !m.stages(RefOf(held)) &&
		m.active(held) == nil
}

// addReferrers adds referrers to a target that some group already has. Existing descriptors stay, since the
// digest determines the content: two sites that describe it differently must not overwrite each other in
// turn. This moves no tag, so it is allowed during a rollout.
func (e *edit) addReferrers(rec *catalogv1.Record, p *catalogv1.Publish) *Refusal {
	added := false
	add := func(target *catalogv1.Descriptor, held []*catalogv1.Descriptor) []*catalogv1.Descriptor {
		if !sameTarget(target, p.Target) {
			return held
		}
		all := unite(held, p.Referrers)
		added = added || len(all) > len(held)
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
func (e *edit) push(held *catalogv1.Record, p *catalogv1.Publish) *Refusal {
	ref := Ref{p.Repository, p.Tag}
	if r := e.m.active(held); r != nil {
		return refuse(ErrUnderRollout, "%s", e.m.whyHeld(ref, r))
	}
	if err := e.m.checkPolicyKnown(ref.Repository); err != nil {
		return err
	}
	staged := e.m.stages(ref)
	if staged && p.Group == "" {
		return refuse(ErrInvalid, "%s: delivery is staged, and the change does not say which group is "+
			"headquarters: upgrade its agents", ref)
	}
	rec := e.record(ref)
	if rec == nil {
		rec = &catalogv1.Record{
			Repository: ref.Repository,
			Tag:        ref.Tag,
			Target:     proto.CloneOf(p.Target),
			Deleted:    true,
		}
		e.records[ref] = rec
	}
	rec.PushedAt = proto.CloneOf(p.PushedAt)
	rec.Lifecycle = nil
	e.order(rec, cmp.Or(p.OrderedAt, p.PushedAt, e.now()))
	if e.m.level >= feature.Lifecycle && PinnedDigest(ref.Tag) != "" {
		// An older group counts a pin for subscribe.keep. As the oldest tag, it displaces no release there.
		rec.PushedAt = &timestamppb.Timestamp{}
	}
	if !staged {
		e.decideNow(ref, p.Target.Digest)
		e.settleAll(rec)
		rec.Target = proto.CloneOf(p.Target)
		rec.Referrers = unite(nil, p.Referrers)
		rec.Releases = nil
		rec.Deleted = false
		return nil
	}
	// It replaces an earlier push, and comes on top of what was promoted, which can still be rolled back.
	rec.Releases = slices.DeleteFunc(rec.Releases, func(rel *catalogv1.Release) bool {
		return rel.Rollout == ""
	})
	if servedDigest(rec, p.Group) == p.Target.Digest && releaseOf(rec, p.Group) == nil {
		rec.Referrers = unite(rec.Referrers, p.Referrers) // a push of the base
		return nil
	}
	if len(rec.Releases) >= maxReleases {
		return refuse(ErrInvalid, "%s already has %d different releases, which is the maximum", ref,
			len(rec.Releases))
	}
	expireOnlyBase(held, rec)
	rec.Releases = append(rec.Releases, &catalogv1.Release{
		Target:      proto.CloneOf(p.Target),
		Referrers:   unite(nil, p.Referrers),
		Groups:      []string{p.Group},
		Traceparent: p.Traceparent,
	})
	return nil
}

// unpublish turns a record into a tombstone for every group.
func (m *Machine) unpublish(u *catalogv1.Unpublish, actor string) ([]Ref, *Refusal) {
	ref := Ref{u.GetRepository(), u.GetTag()}
	if err := validateText(actor, u.GetOrigin(), u.GetTraceparent()); err != nil {
		return nil, err
	}
	if err := m.checkPublishes(); err != nil && u.GetDecided() == nil {
		return nil, err
	}
	held, err := m.checkChange(ref, u.GetRevision(), u.GetExpect())
	if err != nil {
		return nil, err
	}
	if u.Purge {
		return m.purge(u, held, actor)
	}
	if held == nil || Tombstone(held) {
		return nil, refuse(ErrUnchanged, "%s is not published", ref)
	}
	if r := m.active(held); r != nil {
		return nil, underRollout(ref, r)
	}
	if u.Observed {
		if err := m.mayPropagate(ref, u.Origin); err != nil {
			return nil, err
		}
	}
	e := m.edit(actor)
	rec := e.record(ref)
	e.delete(rec)
	e.resumePurge(rec)
	rec.Origin, rec.Traceparent, rec.RemovalTraceparent = u.Origin, "", u.Traceparent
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
	if held, ok := m.get(RefOf(rec)); ok && (Tombstone(rec) ||
		held.Target.GetDigest() != rec.Target.GetDigest()) {
		m.forgetDeletions(RefOf(rec), "") // the listed deletion was of another target, or has been applied
	}
	m.forgetLapses(RefOf(rec))
	m.keepForFreezes(rec)
	m.put(rec)
	m.moveTo(&catalogv1.Position{
		Epoch:    m.position.Epoch,
		Revision: rec.Revision,
		Sum:      rec.Sum,
		Scope:    m.position.Scope,
	})
}

// nextHistory returns the history of rec, the successor of held: newest first, each digest once, without the
// digests that rec itself has. Digests that lost against rec by an operator's decision are included, although
// no record had them.
func nextHistory(held, rec *catalogv1.Record, lost []string) []string {
	var all, out []string
	all = append(all, lost...)
	if held != nil {
		for _, d := range knownDigests(held) {
			if !slices.Contains(all, d) {
				all = append(all, d)
			}
		}
	}
	for _, d := range all {
		if len(out) < maxHistory && d != rec.Target.GetDigest() &&
			!slices.ContainsFunc(rec.Releases, func(r *catalogv1.Release) bool {
				return r.Target.GetDigest() == d
			}) {
			out = append(out, d)
		}
	}
	return out
}

// unite returns the union of two lists by digest, sorted. If both have a digest, the held descriptor stays.
func unite(held, more []*catalogv1.Descriptor) []*catalogv1.Descriptor {
	out := slices.Clone(held)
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
	e := encoder{}
	e.text(string(previous))
	e.number(rec.GetRevision())
	e.text(rec.GetRepository())
	e.text(rec.GetTag())
	if rec.GetDeleted() {
		e.number(1)
	} else {
		e.number(0)
	}
	e.descriptor(rec.GetTarget())
	e.number(uint64(len(rec.GetReferrers())))
	for _, d := range rec.GetReferrers() {
		e.descriptor(d)
	}
	e.number(uint64(len(rec.GetHistory())))
	for _, d := range rec.GetHistory() {
		e.text(d)
	}
	e.time(rec.GetPublishedAt())
	e.text(rec.GetPublishedBy())
	e.text(rec.GetOrigin())
	e.time(rec.GetPushedAt())
	e.text(rec.GetTraceparent())
	if len(rec.GetReleases()) > 0 || rec.GetMaxFreeze() != nil {
		e.releases(rec)
	}
	sum := sha256.Sum256(e.Bytes())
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
