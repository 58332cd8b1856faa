package catalog

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// CheckStart returns the error with which the machine would refuse to start a rollout, or nil if the rollout
// would start. It changes nothing, since it tries the start on a scratch machine.
func (s *Snapshot) CheckStart(start *catalogv1.StartRollout, actor string) error {
	m := s.scratchMachine()

	// Copy all rollouts, but only the records that the start may touch: its own, and those of the rollouts that
	// are not settled (final).
	s.copyRecordsTo(m, start.GetRollout().GetItems())
	for r := range s.rollouts.Scan {
		m.rollouts.Set(r)
		if !r.Settled {
			s.copyRecordsTo(m, r.Items)
		}
	}

	// Do not return the result directly, since an error that contains a nil *Refusal is not nil.
	if _, err := m.startRollout(start, actor); err != nil {
		return err
	}
	return nil
}

// scratchMachine returns a machine that shares the snapshot's state, except for the collections that the start of a
// rollout may modify. These are empty.
func (s *Snapshot) scratchMachine() *Machine {
	m := New()
	empty := m.state

	m.state = s.state
	m.level = s.groupLevel
	m.records = empty.records
	m.rollouts = empty.rollouts
	m.deletions = empty.deletions
	return m
}

// copyRecordsTo stores the snapshot's records for the refs of the items in m.
func (s *Snapshot) copyRecordsTo(m *Machine, items []*catalogv1.RolloutItem) {
	for _, it := range items {
		if rec, ok := s.get(itemRef(it)); ok {
			m.put(rec)
		}
	}
}
