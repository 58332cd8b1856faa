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
	// Below feature.Plans, the applied release files are not restored, so an error in them does not matter.
	if err := validateReleased(part.Released); err != nil && m.level >= feature.Plans {
		return nil, err
	}

	var refs []Ref
	if part.Begin {
		// Drop the remains of an earlier attempt.
		for p := range m.records.byRef.Scan {
			refs = append(refs, p.ref())
		}
		m.records = newRecordSet()
		m.sums.Clear()
		m.deletions.Clear()
		m.recent = nil
		m.rollouts.Clear()
		m.position = &catalogv1.Position{}
		m.ancestors = nil
		m.isHeadquarters = false
		m.restoreID = part.Id
		m.acceptedEpoch = ""
		m.demand = nil
		m.freezesAbove = nil
		m.tokens = nil
		m.released = nil
		m.undone = nil
		m.recovery = nil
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
	for _, x := range part.Rollouts {
		m.rollouts.Set(m.migrated(x))
	}

	if !part.End {
		return refs, nil
	}

	// This is the last part. Its ancestors are the earlier epochs that the new epoch continues. The last
	// ancestor has the position (epoch, revision and sum) at which the catalog was saved. validateRestore has
	// checked that there is at least one.
	saved := part.Ancestors[len(part.Ancestors)-1].Position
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

	m.haltRollouts()
	return refs, nil
}

// haltRollouts pauses the rollouts that were running when the catalog was saved. The groups may have made
// progress since then, so an operator must check the groups first.
//
// A rollout can't continue if a saved record lacks its layer, the entry of Record.Releases with its image.
// haltRollouts aborts such a rollout instead.
func (m *Machine) haltRollouts() {
	e := m.newEdit(fanoutActor)
	reason := storedtext.New("restored-look",
		"headquarters' catalog was restored: look at what the groups show now, then resume, abort "+
			"or roll back")

	for _, rollout := range m.rollouts.Items() {
		if Ended(rollout) {
			continue
		}
		a := &advancer{edit: e, rollout: e.reviseRollout(rollout.Id)}
		if m.level >= feature.UndecidedTags && !isRollingBack(rollout) {
			a.rollout.Restored = true
		}

		// An item that a later rollout has taken over (covered) needs no layer.
		lacksLayer := func(it *catalogv1.RolloutItem) bool { return !m.isCovered(it) && e.layerOf(rollout, it) == nil }
		switch {
		case slices.ContainsFunc(rollout.Items, lacksLayer):
			e.endRollout(a.rollout, RolloutAborted,
				storedtext.New("restored-without-records", "headquarters' catalog was restored without the records of this rollout"))
			a.rollout.Settled = true
			e.addStopStep(a.rollout, catalogv1.RolloutStep_KIND_ABORTED, storedtext.Of(a.rollout))
		case rollout.Phase == RolloutPaused:
			// The rollout is paused already, so only its reason changes.
			a.rollout.Reason, a.rollout.Why = e.textFields(reason, maxText)
			e.addStopStep(a.rollout, catalogv1.RolloutStep_KIND_PAUSED, storedtext.Of(a.rollout))
		default:
			a.pause(reason)
			e.addStopStep(a.rollout, catalogv1.RolloutStep_KIND_PAUSED, storedtext.Of(a.rollout))
		}
	}

	// Store only the rollouts. The edit is not committed, so no record changes.
	for _, rollout := range e.rollouts {
		m.rollouts.Set(rollout)
	}
}

// validateRestore checks that this machine may restore a catalog, and that the given part is valid.
func (m *Machine) validateRestore(part *catalogv1.RestoreCatalog) *Refusal {
	if err := validateID("restore", part.GetId()); err != nil {
		return err
	}
	switch {
	case m.position.Epoch != "" && !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "this group follows epoch %s: a catalog is restored at headquarters",
			m.position.Epoch)
	case m.isHeadquarters && m.position.Revision > 0 && !recovery.IsPending(m.recovery):
		return refuse(ErrFounded, "this catalog is at revision %d: a saved one is restored into an empty "+
			"headquarters only", m.position.Revision)
	case !part.Begin && m.restoreID != part.Id:
		return refuse(ErrStale, "restore %s is not in progress: start again", part.Id)
	case m.groups.Len()+len(part.Groups) > maxGroups:
		return refuse(ErrInvalid, "more than %d groups", maxGroups)
	}

	// Each revision must belong to one ref only, in this part and in the earlier parts together.
	refByRevision := map[uint64]Ref{}
	for _, rec := range part.Records {
		if err := validateRecord(rec); err != nil {
			return err
		}
		ref := RefOf(rec)
		other, isTaken := refByRevision[rec.Revision]
		// A first part drops all stored records, so only later parts are compared with them.
		if stored := m.at(rec.Revision); stored != nil && !part.Begin && !isTaken {
			other = RefOf(stored)
			isTaken = true
		}
		if isTaken && other != ref {
			return refuse(ErrInvalid, "revision %d belongs to both %s and %s: this is not a catalog of "+
				"headquarters", rec.Revision, other, ref)
		}
		refByRevision[rec.Revision] = ref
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
	savedRevision := part.Ancestors[len(part.Ancestors)-1].Position.Revision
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
