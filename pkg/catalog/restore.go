package catalog

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// restoreCatalog applies one part of a saved catalog, and returns the refs that changed. A saved catalog is
// too large for one command, so it arrives in parts with the same ID. The first has Begin set. The last has
// End set: it starts a new epoch and makes this group headquarters.
//
// Until then the machine has no epoch. So nothing can be published, and the child groups see that this catalog
// is incomplete. An interrupted restore must start again from its first part.
func (m *Machine) restoreCatalog(part *catalogv1.RestoreCatalog) ([]Ref, *Refusal) {
	if err := m.validateRestore(part); err != nil {
		return nil, err
	}
	// The list of applied release files is restored only from feature.Plans on.
	if m.level >= feature.Plans {
		if err := validateReleased(part.Released); err != nil {
			return nil, err
		}
	}

	var refs []Ref
	if part.Begin {
		refs = m.beginRestore(part.Id)
	}

	for _, rec := range part.Records {
		if stored, ok := m.get(RefOf(rec)); ok && stored.Revision >= rec.Revision {
			continue // This part has been applied before.
		}
		m.put(proto.CloneOf(rec))
		refs = append(refs, RefOf(rec))
	}
	for _, g := range part.Groups {
		if err := m.setGroup(g); err != nil {
			panic(err) // validateRestore has checked the group.
		}
	}
	for _, rollout := range part.Rollouts {
		m.rollouts.Set(m.migrated(rollout))
	}

	if part.End {
		m.applyLastPart(part)
		refs = append(refs, m.suspendEarlierPurges()...)
	}
	return refs, nil
}

// beginRestore starts the restore with an ID. It drops the remains of an earlier attempt, and returns the refs of the
// dropped records.
func (m *Machine) beginRestore(id string) (dropped []Ref) {
	for p := range m.records.byRef.Scan {
		dropped = append(dropped, p.ref())
	}

	m.records = newRecordSet()
	m.sums.Clear()
	m.deletions.Clear()
	m.recent = nil
	m.rollouts.Clear()
	m.position = &catalogv1.Position{}
	m.ancestors = nil
	m.isHeadquarters = false
	m.restoreID = id
	m.acceptedEpoch = ""
	m.demand = nil
	m.freezesAbove = nil
	m.tokens = nil
	m.released = nil
	m.undone = nil
	m.recovery = nil
	return dropped
}

// savedPosition returns the position at which the catalog was saved, given the last part of a restore. The part's
// ancestors are the earlier epochs that the new epoch continues, and the last of them ends at that position.
func savedPosition(part *catalogv1.RestoreCatalog) *catalogv1.Position {
	return part.Ancestors[len(part.Ancestors)-1].Position
}

// applyLastPart applies the fields that only the last part has. It starts the new epoch with the saved records, and
// makes this group headquarters.
func (m *Machine) applyLastPart(part *catalogv1.RestoreCatalog) {
	saved := savedPosition(part)
	m.ancestors = make([]*catalogv1.Ancestor, len(part.Ancestors))
	for i, a := range part.Ancestors {
		m.ancestors[i] = proto.CloneOf(a)
	}
	m.isHeadquarters = true
	m.restoreID = ""
	m.prunedThrough = min(part.Pruned, saved.Revision)
	if m.level >= feature.Lifecycle {
		m.prunedEarly = min(part.PrunedEarly, m.prunedThrough)
	}
	m.setPosition(&catalogv1.Position{Epoch: part.Epoch, Revision: saved.Revision, Sum: saved.Sum})

	// If the saved catalog has no policies, keep the policies that an operator has already set.
	if len(part.Policies) > 0 {
		m.policies = copyPolicies(part.Policies)
	}
	if part.Freeze != nil {
		m.freeze = proto.CloneOf(part.Freeze)
	}
	if m.level >= feature.Plans {
		for _, x := range part.Released {
			m.released = append(m.released, proto.CloneOf(x))
		}
	}
	if m.level >= feature.Recovery {
		m.recovery = proto.CloneOf(part.Recovery)
	}
	m.enterOwnRange()

	m.haltRollouts()
}

// enterOwnRange moves the position of a restored headquarters to the revisions of its succession, so that it never
// uses the revision of a lost change.
func (m *Machine) enterOwnRange() {
	if m.level < feature.RevisionRanges || !m.isHeadquarters {
		return
	}

	revision := recovery.InOwnRange(m.position.Revision, m.recovery)
	if revision != m.position.Revision {
		m.setPosition(&catalogv1.Position{Epoch: m.position.Epoch, Revision: revision, Sum: m.position.Sum})
	}
}

// haltRollouts stops the rollouts that were running when the catalog was saved. The groups may have made
// progress since then, so an operator must check the groups first.
func (m *Machine) haltRollouts() {
	e := m.newEdit(fanoutActor)
	for _, rollout := range m.rollouts.Items() {
		if !Ended(rollout) {
			a := &advancer{edit: e, rollout: e.reviseRollout(rollout.Id)}
			a.haltAfterRestore()
		}
	}

	// Store only the rollouts. The edit is not committed, so no record changes.
	for _, rollout := range e.rollouts {
		m.rollouts.Set(rollout)
	}
}

// haltAfterRestore pauses a restored rollout, or aborts it if it can't continue.
func (a *advancer) haltAfterRestore() {
	rollout := a.rollout
	if a.machine.level >= feature.UndecidedTags && !isRollingBack(rollout) {
		rollout.Restored = true // A later rollback must assume that any group may have the release.
	}

	// The rollout needs its layer, the entry of Record.Releases with its image, in the record of each of its items.
	// The exception is an item that a later rollout has taken over (covered).
	lacksLayer := func(it *catalogv1.RolloutItem) bool { return !a.machine.isCovered(it) && a.layerOf(rollout, it) == nil }
	if slices.ContainsFunc(rollout.Items, lacksLayer) {
		a.endRollout(rollout, RolloutAborted,
			storedtext.New("restored-without-records", "headquarters' catalog was restored without the records of this rollout"))
		rollout.Settled = true // It can't be rolled back either.
		a.addStopStep(rollout, catalogv1.RolloutStep_KIND_ABORTED, storedtext.Of(rollout))
		return
	}

	reason := storedtext.New("restored-look",
		"headquarters' catalog was restored: look at what the groups show now, then resume, abort "+
			"or roll back")
	if rollout.Phase == RolloutPaused {
		rollout.Reason, rollout.Why = a.textFields(reason, maxText) // Only its reason changes.
	} else {
		a.pause(reason)
	}
	a.addStopStep(rollout, catalogv1.RolloutStep_KIND_PAUSED, storedtext.Of(rollout))
}

// validateRestore checks that this machine may restore a catalog, and that the given part is valid.
func (m *Machine) validateRestore(part *catalogv1.RestoreCatalog) *Refusal {
	if err := validateID("restore", part.GetId()); err != nil {
		return err
	}
	// A restored catalog may be replaced by another one as long as its recovery is pending.
	isInUse := m.isHeadquarters && m.position.Revision > 0 && !recovery.IsPending(m.recovery)
	switch {
	case m.position.Epoch != "" && !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "this group follows epoch %s: a catalog is restored at headquarters",
			m.position.Epoch)
	case isInUse:
		return refuse(ErrFounded, "this catalog is at revision %d: a saved one is restored into an empty "+
			"headquarters only", m.position.Revision)
	case !part.Begin && m.restoreID != part.Id:
		return refuse(ErrStale, "restore %s is not in progress: start again", part.Id)
	case m.groups.Len()+len(part.Groups) > maxGroups:
		return refuse(ErrInvalid, "more than %d groups", maxGroups)
	}

	if err := m.validateRestoredRecords(part); err != nil {
		return err
	}
	for _, g := range part.Groups {
		if err := validateGroup(g); err != nil {
			return err
		}
	}

	// The limit is doubled, because the same part may arrive twice.
	if n := m.rollouts.Len() + len(part.Rollouts); n > 2*(maxActive+maxEnded) {
		return refuse(ErrInvalid, "%d rollouts, at most %d are kept", n, maxActive+maxEnded)
	}
	for _, x := range part.Rollouts {
		if err := validateRollout(x); err != nil {
			return err
		}
	}
	if !part.End {
		return nil
	}

	return m.validateLastPart(part)
}

// validateRestoredRecords checks the records of a part. Each revision must belong to one ref only, in this part and
// in the earlier parts together.
func (m *Machine) validateRestoredRecords(part *catalogv1.RestoreCatalog) *Refusal {
	seen := map[uint64]*catalogv1.Record{} // the records of this part so far, by revision
	for _, rec := range part.Records {
		if err := validateRecord(rec); err != nil {
			return err
		}

		other := seen[rec.Revision]
		// A first part drops all stored records, so only later parts are compared with them.
		if other == nil && !part.Begin {
			other = m.at(rec.Revision)
		}
		if other != nil && RefOf(other) != RefOf(rec) {
			return refuse(ErrInvalid, "revision %d belongs to both %s and %s: this is not a catalog of "+
				"headquarters", rec.Revision, RefOf(other), RefOf(rec))
		}
		seen[rec.Revision] = rec
	}
	return nil
}

// validateLastPart checks the fields that are set only in the last part of a restore.
func (m *Machine) validateLastPart(part *catalogv1.RestoreCatalog) *Refusal {
	if err := validatePolicies(part.Policies); err != nil {
		return err
	}
	if part.Freeze != nil {
		if err := validateFreeze(part.Freeze); err != nil {
			return err
		}
	}
	if err := validateEpoch(part.Epoch); err != nil {
		return err
	}
	if len(part.Ancestors) == 0 {
		return refuse(ErrInvalid, "the end of a restore without the position that was saved")
	}
	if err := validateAncestors(part.Ancestors); err != nil {
		return err
	}

	// No record may be newer than the saved position.
	savedRevision := savedPosition(part).Revision
	highest := uint64(0)
	if p, ok := m.records.byRevision.Max(); ok && !part.Begin {
		highest = p.revision()
	}
	for _, rec := range part.Records {
		highest = max(highest, rec.Revision)
	}
	if highest > savedRevision {
		return refuse(ErrInvalid, "a record at revision %d, beyond the saved position's %d", highest, savedRevision)
	}
	return nil
}
