package catalog

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// restoreCatalog applies a part of a saved catalog. Until the last part the machine has no epoch, so nothing
// can be published, and children learn that this catalog is incomplete. An interrupted restore starts again
// from the beginning.
func (m *Machine) restoreCatalog(r *catalogv1.RestoreCatalog) ([]Ref, *Refusal) {
	if err := m.validateRestore(r); err != nil {
		return nil, err
	}
	if err := validateReleased(r.Released); err != nil && m.level >= feature.Plans {
		return nil, err
	}
	var refs []Ref
	if r.Begin {
		// The remains of an earlier attempt are dropped.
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
		m.restoreID = r.Id
		m.acceptedEpoch = ""
		m.demand = nil
		m.freezesAbove = nil
		m.tokens = nil
		m.released = nil
		m.undone = nil
		m.recovery = nil
	}
	for _, rec := range r.Records {
		if held, ok := m.get(RefOf(rec)); ok && held.Revision >= rec.Revision {
			continue // the same part again
		}
		m.put(proto.CloneOf(rec))
		refs = append(refs, RefOf(rec))
	}
	for _, g := range r.Groups {
		if err := m.setGroup(g); err != nil {
			panic(err) // everything was validated before
		}
	}
	for _, x := range r.Rollouts {
		m.rollouts.Set(m.migrated(x))
	}
	if !r.End {
		return refs, nil
	}
	saved := r.Ancestors[len(r.Ancestors)-1].Position
	m.ancestors = make([]*catalogv1.Ancestor, len(r.Ancestors))
	for i, a := range r.Ancestors {
		m.ancestors[i] = proto.CloneOf(a)
	}
	m.isHeadquarters = true
	m.restoreID = ""
	m.prunedThrough = min(r.Pruned, saved.Revision)
	if m.level >= feature.Lifecycle {
		m.prunedEarly = min(r.PrunedEarly, m.prunedThrough)
	}
	m.setPosition(&catalogv1.Position{Epoch: r.Epoch, Revision: saved.Revision, Sum: saved.Sum})
	if len(r.Policies) > 0 { // otherwise the policies that an operator has already set stay
		m.policies = copyPolicies(r.Policies)
	}
	if r.Freeze != nil {
		m.freeze = proto.CloneOf(r.Freeze)
	}
	if m.level >= feature.Plans {
		for _, x := range r.Released {
			m.released = append(m.released, proto.CloneOf(x))
		}
	}
	if m.level >= feature.Recovery {
		m.recovery = proto.CloneOf(r.Recovery)
	}
	m.haltRollouts()
	return refs, nil
}

// haltRollouts pauses the rollouts that were running when the catalog was saved: the progress of the groups
// since then is not known, and an operator must check it first. A rollout whose records were not saved with
// it can't continue.
func (m *Machine) haltRollouts() {
	e := m.edit(fanout)
	reason := storedtext.New("restored-look",
		"headquarters' catalog was restored: look at what the groups show now, then resume, abort "+
			"or roll back")
	for _, r := range m.rollouts.Items() {
		if Ended(r) {
			continue
		}
		a := &walk{edit: e, r: e.revise(r.Id)}
		if m.level >= feature.UndecidedTags && !isBack(r) {
			a.r.Restored = true
		}
		kind := catalogv1.RolloutStep_KIND_PAUSED
		switch {
		case slices.ContainsFunc(r.Items, func(it *catalogv1.RolloutItem) bool {
			return !m.covered(it) && e.layerOf(r, it) == nil
		}):
			e.end(a.r, RolloutAborted,
				storedtext.New("restored-without-records", "headquarters' catalog was restored without the records of this rollout"))
			a.r.Settled = true
			kind = catalogv1.RolloutStep_KIND_ABORTED
		case r.Phase != RolloutPaused:
			a.pause(reason)
		default:
			a.r.Reason, a.r.Why = e.store(reason, maxText)
		}
		e.stepWithReason(a.r, kind, storedtext.Of(a.r))
	}
	for _, r := range e.rollouts {
		m.rollouts.Set(r)
	}
}

func (m *Machine) validateRestore(r *catalogv1.RestoreCatalog) *Refusal {
	if err := validateID("restore", r.GetId()); err != nil {
		return err
	}
	switch {
	case m.position.Epoch != "" && !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "this group follows epoch %s: a catalog is restored at headquarters",
			m.position.Epoch)
	case m.isHeadquarters && m.position.Revision > 0 && !recovery.IsPending(m.recovery):
		return refuse(ErrFounded, "this catalog is at revision %d: a saved one is restored into an empty "+
			"headquarters only", m.position.Revision)
	case !r.Begin && m.restoreID != r.Id:
		return refuse(ErrStale, "restore %s is not in progress: start again", r.Id)
	case m.groups.Len()+len(r.Groups) > maxGroups:
		return refuse(ErrInvalid, "more than %d groups", maxGroups)
	}
	refs := map[uint64]Ref{}
	for _, rec := range r.Records {
		if err := validateRecord(rec); err != nil {
			return err
		}
		ref := RefOf(rec)
		other, twice := refs[rec.Revision]
		if held := m.at(rec.Revision); held != nil && !r.Begin && !twice {
			other = RefOf(held)
			twice = true
		}
		if twice && other != ref {
			return refuse(ErrInvalid, "revision %d belongs to both %s and %s: this is not a catalog of "+
				"headquarters", rec.Revision, other, ref)
		}
		refs[rec.Revision] = ref
	}
	for _, g := range r.Groups {
		if err := validateGroup(g); err != nil {
			return err
		}
	}
	if n := m.rollouts.Len() + len(r.Rollouts); n > 2*(maxActive+maxEnded) { // the same part may arrive again
		return refuse(ErrInvalid, "%d rollouts, at most %d are kept", n, maxActive+maxEnded)
	}
	for _, x := range r.Rollouts {
		if err := validateRollout(x); err != nil {
			return err
		}
	}
	if !r.End {
		return nil
	}
	if err := validatePolicies(r.Policies); err != nil {
		return err
	}
	if r.Freeze != nil {
		if err := validateFreeze(r.Freeze); err != nil {
			return err
		}
	}
	if err := validateEpoch(r.Epoch); err != nil {
		return err
	}
	if len(r.Ancestors) == 0 {
		return refuse(ErrInvalid, "the end of a restore without the position that was saved")
	}
	if err := validateAncestors(r.Ancestors); err != nil {
		return err
	}
	last := r.Ancestors[len(r.Ancestors)-1].Position.Revision
	high := uint64(0)
	if p, ok := m.records.byRevision.Max(); ok && !r.Begin {
		high = p.revision()
	}
	for _, rec := range r.Records {
		high = max(high, rec.Revision)
	}
	if high > last {
		return refuse(ErrInvalid, "a record at revision %d, beyond the saved position's %d", high, last)
	}
	return nil
}
