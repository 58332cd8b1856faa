package catalog

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// CheckStart returns the error with which the machine would refuse to start a rollout, or nil if the rollout
// would start. It changes nothing.
func (s *Snapshot) CheckStart(start *catalogv1.StartRollout, actor string) error {
	// Try the start on a scratch machine. It shares the snapshot's state, except for the collections that a
	// start may modify. These begin empty.
	m := New()
	records := m.records
	rollouts := m.rollouts
	deletions := m.deletions
	m.state = s.state
	m.level = s.groupLevel
	m.records = records
	m.rollouts = rollouts
	m.deletions = deletions

	// Copy all rollouts, but only the records of the new rollout and of the rollouts that are not settled
	// (final).
	copyRecordOf := func(it *catalogv1.RolloutItem) {
		if rec, ok := s.get(itemRef(it)); ok {
			m.put(rec)
		}
	}
	for _, it := range start.GetRollout().GetItems() {
		copyRecordOf(it)
	}
	s.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		m.rollouts.Set(r)
		for _, it := range r.Items {
			if !r.Settled {
				copyRecordOf(it)
			}
		}
		return true
	})

	if _, err := m.startRollout(start, actor); err != nil {
		return err
	}
	return nil
}
