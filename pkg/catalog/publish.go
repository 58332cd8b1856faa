package catalog

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// maxHistory is the maximum number of earlier digests that a record lists.
const maxHistory = 10

// HistoryFull reports whether a tag may have had more digests than its record lists.
func HistoryFull(rec *catalogv1.Record) bool { return len(rec.GetHistory()) >= maxHistory }

// foundCatalog starts a new catalog in a new epoch, and so makes this group headquarters.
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

// checkChange performs the checks that all changes of records have in common, and returns the stored record of
// the ref, or nil if there is none. revision must be the next revision of the catalog. expect must be the
// revision of the stored record, or 0 if there is none.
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
	if err := m.refuseUpgradeChange(ref); err != nil {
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

// publish applies a push, and returns the refs that changed. publish.Group is the path of headquarters, and
// publish.Origin is the site whose registry got the push.
//
// A record has a base, the image that groups serve by default, and layers (Record.Releases), which give some groups
// another image. There are four cases:
//
//   - The publish asks for a pin: see pin.go.
//   - Headquarters serves the image already. Only its referrers, such as signatures, are added.
//   - Delivery is staged. The image becomes a layer for headquarters alone.
//   - Otherwise the image becomes the base and replaces all layers, so all groups get it.
func (m *Machine) publish(publish *catalogv1.Publish, actor string) ([]Ref, *Refusal) {
	ref := Ref{publish.GetRepository(), publish.GetTag()}
	if err := validatePublish(publish, actor); err != nil {
		return nil, err
	}
	// A headquarters that is being restored, or was replaced, publishes nothing.
	if err := m.checkMayPublish(); err != nil {
		return nil, err
	}
	stored, err := m.checkChange(ref, publish.Revision, publish.Expect)
	if err != nil {
		return nil, err
	}

	if err := m.checkPublishedImage(ref, publish); err != nil {
		return nil, err
	}

	// publish.Settles is set if a person has decided a conflict. It lists the rejected images.
	resolvedConflicts := m.conflictsResolvedBy(ref, publish)
	resolvesConflict := len(resolvedConflicts) > 0
	if len(publish.Settles) > 0 && !resolvesConflict {
		return nil, refuse(ErrUnchanged, "no such conflict over %s is listed", ref)
	}

	// The edit works on copies, so a refusal before its commit changes nothing.
	e := m.newEdit(actor)
	onlyBecameUrgent, err := e.applyPublish(stored, publish, resolvesConflict)
	if err != nil {
		return nil, err
	}

	rec := e.records[ref]
	if m.level >= feature.Lifecycle {
		setIndexes(rec, stored, publish)
		e.endPurges(stored, publish)
	}

	// Set the origin. In two cases no new push has happened, so the record keeps the origin of the last one: the
	// record only becomes urgent, or a person has decided a conflict in favour of the image that headquarters
	// serves already.
	confirmsImage := resolvesConflict && stored != nil && servedDigest(stored, publish.Group) == publish.Target.Digest
	if !onlyBecameUrgent && !confirmsImage {
		rec.Origin = publish.Origin
		rec.Traceparent = publish.Traceparent
	}
	if err := checkReferrerCount(ref, rec); err != nil {
		return nil, err
	}

	if resolvesConflict {
		// The rejected images go into the record's history.
		e.lostDigests = m.admittedAmong(ref.Repository, publish.Settles)
	}
	changed := e.commit(ref)
	for _, c := range resolvedConflicts {
		m.conflicts.Delete(c)
	}
	return changed, nil
}

// checkPublishedImage refuses an image that ref must not get: a purged one, another than the one that ref pins, or
// one that a verifier has not admitted.
func (m *Machine) checkPublishedImage(ref Ref, publish *catalogv1.Publish) *Refusal {
	// A new push to a registry may bring a purged image back, but a person's request may not.
	isFromPerson := publish.Origin == ""
	if isFromPerson {
		if err := m.checkNotPurged(ref, publish.Target.Digest); err != nil {
			return err
		}
	}

	if err := m.checkPinTarget(ref, publish.Target.Digest); err != nil {
		return err
	}
	if err := m.refuseEarlySignature(ref, publish); err != nil {
		return err
	}
	return m.refuseUnadmittedImage(ref, publish.Target.Digest, m.verifiersToPublish(publish))
}

// applyPublish applies the image and the urgency of a publish to its record. onlyBecameUrgent is true if the
// urgency is the only change. The error is ErrUnchanged only if neither the image nor the urgency has changed.
func (e *edit) applyPublish(
	stored *catalogv1.Record, publish *catalogv1.Publish, resolvesConflict bool,
) (onlyBecameUrgent bool, err *Refusal) {
	if err := e.applyImage(stored, publish, resolvesConflict); err != nil {
		if err.Kind == ErrUnchanged && e.applyUrgency(publish) {
			return true, nil // Becoming urgent is a change, even if the image stays.
		}
		return false, err
	}
	e.applyUrgency(publish)
	return false, nil
}

// applyUrgency makes the record urgent if the publish asks for that, and reports whether the record has changed.
func (e *edit) applyUrgency(publish *catalogv1.Publish) bool {
	if !publish.Urgent {
		return false
	}
	return e.makeUrgent(e.mutableRecord(Ref{publish.Repository, publish.Tag}))
}

// applyImage pins or pushes the image of a publish, or only adds its referrers.
func (e *edit) applyImage(stored *catalogv1.Record, publish *catalogv1.Publish, resolvesConflict bool) *Refusal {
	if publish.Pin != nil && e.machine.level >= feature.Lifecycle {
		return e.pinImage(stored, publish)
	}
	if !e.machine.onlyAddsReferrers(stored, publish) {
		return e.push(stored, publish)
	}

	err := e.addReferrers(e.mutableRecord(Ref{publish.Repository, publish.Tag}), publish)
	if resolvesConflict && err != nil && err.Kind == ErrUnchanged {
		return nil // Resolving a conflict is a change, even if the image stays.
	}
	return err
}

// onlyAddsReferrers reports whether a publish moves no tag, because headquarters (p.Group) serves its image already.
// stored is the record of the ref, or nil.
func (m *Machine) onlyAddsReferrers(stored *catalogv1.Record, p *catalogv1.Publish) bool {
	if stored == nil || servedDigest(stored, p.Group) != p.Target.Digest {
		return false
	}
	if m.widensSignature(stored, p) {
		return false
	}
	// If the tag has expired at headquarters, the publish brings it back like a new push.
	hasExpired := Optional(Project(stored, p.Group))
	return !hasExpired
}

// widensSignature reports whether a publish gives all groups a signature that only headquarters has so far. Such a
// signature was staged because it was pushed before feature level 3: see stagesPush.
func (m *Machine) widensSignature(stored *catalogv1.Record, p *catalogv1.Publish) bool {
	isSignature := SignedDigest(stored.Tag) != ""
	isBaseAlready := TagDigest(stored) == p.Target.Digest
	if !isSignature || isBaseAlready {
		return false
	}
	if m.stagesPush(RefOf(stored)) {
		return false // A new push would reach only headquarters again.
	}
	return m.activeRolloutOf(stored) == nil // During a rollout, a push would be refused.
}

// addReferrers adds the referrers of a publish to the base and to each layer that has its image. This moves no
// tag, so it is allowed during a rollout.
//
// The existing descriptor of a referrer stays. The digest determines the content anyway, and two sites that
// describe the content differently must not overwrite each other in turn.
func (e *edit) addReferrers(rec *catalogv1.Record, p *catalogv1.Publish) *Refusal {
	added := false
	if !rec.Deleted && sameTarget(rec.Target, p.Target) {
		all := uniteDescriptors(rec.Referrers, p.Referrers)
		added = len(all) > len(rec.Referrers)
		rec.Referrers = all
	}
	for _, l := range rec.Releases {
		if sameTarget(l.Target, p.Target) {
			all := uniteDescriptors(l.Referrers, p.Referrers)
			added = added || len(all) > len(l.Referrers)
			l.Referrers = all
		}
	}
	if !added {
		return refuse(ErrUnchanged, "%s shows %s with these referrers already", RefOf(rec), p.Target.Digest)
	}
	return nil
}

// push gives a ref the image of a publish: as the base, or as a layer for headquarters if delivery is staged.
// stored is the record of the ref, or nil.
func (e *edit) push(stored *catalogv1.Record, publish *catalogv1.Publish) *Refusal {
	ref := Ref{publish.Repository, publish.Tag}
	if r := e.machine.activeRolloutOf(stored); r != nil {
		return refuse(ErrUnderRollout, "%s", e.machine.whyHeld(ref, r))
	}
	if err := e.machine.checkPolicyKnown(ref.Repository); err != nil {
		return err
	}
	if !e.machine.publishesEarlierImage(publish) {
		if err := e.machine.checkVerifiersKnown(ref.Repository); err != nil {
			return err
		}
	}
	staged := e.machine.stagesPush(ref)
	if staged && publish.Group == "" {
		return refuse(ErrInvalid, "%s: delivery is staged, and the change does not say which group is "+
			"headquarters: upgrade its agents", ref)
	}

	// A new record starts with a deleted base, so that after a staged push the other groups don't have the
	// tag.
	rec := e.mutableRecord(ref)
	if rec == nil {
		rec = newTombstone(ref, proto.CloneOf(publish.Target))
		e.records[ref] = rec
	}

	// The new image starts with a new lifecycle.
	rec.PushedAt = proto.CloneOf(publish.PushedAt)
	rec.Lifecycle = nil
	e.setOrderedAt(rec, cmp.Or(publish.OrderedAt, publish.PushedAt, e.now()))
	if e.machine.level >= feature.Lifecycle && PinnedDigest(ref.Tag) != "" {
		// A group with an older version counts a pin for subscribe.keep. The time zero makes the pin the oldest
		// tag, so that it displaces no release there.
		rec.PushedAt = &timestamppb.Timestamp{}
	}

	if staged {
		return stagePush(stored, rec, publish)
	}

	// The image becomes the base and replaces all layers, so ended rollouts can no longer be rolled back.
	e.decideNow(ref, publish.Target.Digest)
	e.settleAll(rec)
	rec.Target = proto.CloneOf(publish.Target)
	rec.Referrers = uniteDescriptors(nil, publish.Referrers) // a sorted copy
	rec.Releases = nil
	rec.Deleted = false
	return nil
}

// stagePush gives the image of a publish to headquarters alone. rec is the changed record, and stored is the
// record that it replaces, or nil.
func stagePush(stored, rec *catalogv1.Record, publish *catalogv1.Publish) *Refusal {
	ref := Ref{publish.Repository, publish.Tag}

	// The new layer replaces that of an earlier staged push. It lies above the layers of rollouts, which can
	// still be rolled back.
	rec.Releases = slices.DeleteFunc(rec.Releases, func(l *layer) bool { return l.Rollout == noRollout })
	servesBase := releaseOf(rec, publish.Group) == nil
	if servesBase && servedDigest(rec, publish.Group) == publish.Target.Digest {
		// The pushed image is the base, which headquarters now serves again, so it needs no layer.
		rec.Referrers = uniteDescriptors(rec.Referrers, publish.Referrers)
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

// unpublish turns a record into a tombstone, which orders all sites to remove the tag. With unpublish.Purge,
// they must remove the image, too. It returns the refs that changed.
func (m *Machine) unpublish(unpublish *catalogv1.Unpublish, actor string) ([]Ref, *Refusal) {
	ref := Ref{unpublish.GetRepository(), unpublish.GetTag()}
	if err := validateText(actor, unpublish.GetOrigin(), unpublish.GetTraceparent()); err != nil {
		return nil, err
	}
	// If Decided is set, the change repeats a purge that a restore has lost, so it is allowed during the
	// restore.
	if unpublish.GetDecided() == nil {
		if err := m.checkMayPublish(); err != nil {
			return nil, err
		}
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
	if r := m.activeRolloutOf(stored); r != nil {
		return nil, underRollout(ref, r)
	}
	// Observed means that a registry has deleted the tag, and not a person. Such a deletion may have to wait.
	if unpublish.Observed {
		if err := m.checkMayPropagate(ref, unpublish.Origin); err != nil {
			return nil, err
		}
	}

	e := m.newEdit(actor)
	rec := e.mutableRecord(ref)
	e.delete(rec)
	e.resumePurge(rec)
	rec.Origin = unpublish.Origin
	rec.Traceparent = ""
	rec.RemovalTraceparent = unpublish.Traceparent
	return e.commit(ref), nil
}

// delete makes a record a tombstone. Its ended rollouts can no longer be rolled back.
func (e *edit) delete(rec *catalogv1.Record) {
	e.decideNow(RefOf(rec), "") // The empty digest stands for the deleted tag.
	e.settleAll(rec)

	// A tombstone keeps its last target for an undo. If the base was deleted already, use the image of the top
	// layer, so that an undo restores an image that a group had.
	if rec.Deleted {
		for _, l := range slices.Backward(rec.Releases) {
			if l.Target != nil {
				rec.Target = l.Target
				rec.Referrers = l.Referrers
				break
			}
		}
	}

	rec.Releases = nil
	rec.Deleted = true
	setExpiry(rec, nil) // Unlike an expiry, a deletion makes the sites remove the tag.
}

// commit stores rec as the record of its ref, and advances the position to it. rec must have the next
// revision. commit sets its sum.
func (m *Machine) commit(rec *catalogv1.Record) {
	rec.Sum = NextSum(m.position.Sum, rec)

	// Remove the listed deletions of the ref (see deletion.go) if they are obsolete: the record becomes a
	// tombstone, or gets another image.
	if stored, ok := m.get(RefOf(rec)); ok {
		if Tombstone(rec) || stored.Target.GetDigest() != rec.Target.GetDigest() {
			m.forgetDeletions(RefOf(rec), allSites)
		}
	}
	m.forgetLapses(RefOf(rec))

	m.put(rec)
	m.setPosition(&catalogv1.Position{
		Epoch:    m.position.Epoch,
		Revision: rec.Revision,
		Sum:      rec.Sum,
		Scope:    m.position.Scope,
	})
}

// nextHistory returns the history of rec, the record that replaces stored. The history lists earlier digests,
// newest first and each once, without the digests that rec itself has. It also includes lostDigests, the
// images that an operator has rejected in favour of rec, although no record had them.
func nextHistory(stored, rec *catalogv1.Record, lostDigests []string) []string {
	var candidates, history []string
	candidates = append(candidates, lostDigests...)
	if stored != nil {
		for _, d := range knownDigests(stored) {
			if !slices.Contains(candidates, d) {
				candidates = append(candidates, d)
			}
		}
	}

	for _, d := range candidates {
		hasImage := func(r *catalogv1.Release) bool { return r.Target.GetDigest() == d }
		isCurrent := d == rec.Target.GetDigest() || slices.ContainsFunc(rec.Releases, hasImage)
		if !isCurrent && len(history) < maxHistory {
			history = append(history, d)
		}
	}
	return history
}

// uniteDescriptors returns the union of two lists, sorted by digest. If both have a digest, the descriptor in
// existing stays.
func uniteDescriptors(existing, more []*catalogv1.Descriptor) []*catalogv1.Descriptor {
	out := slices.Clone(existing)
	for _, d := range more {
		out = append(out, proto.CloneOf(d))
	}
	// The sort is stable, so an existing descriptor stays before a new one with the same digest.
	slices.SortStableFunc(out, compareDescriptors)
	return slices.CompactFunc(out, func(a, b *catalogv1.Descriptor) bool { return a.Digest == b.Digest })
}
