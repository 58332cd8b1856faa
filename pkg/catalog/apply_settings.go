package catalog

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// The settings of a fabric are its budgets, policies, plans, roles and the settings of groups. Each kind of
// setting has its own kind of change. A SettingsDraft tries such changes on a snapshot with the machine's own
// code, so a dry run refuses the same changes as the machine. The change ApplySettings then makes them all in
// one step, unless the settings have changed since that snapshot.

// applySettings makes all changes in set, or none of them if one is refused.
func (m *Machine) applySettings(set *catalogv1.ApplySettings, actor string) *Refusal {
	switch {
	case m.level < feature.ApplySettings:
		return refuse(ErrUnknown, "a member of this group is too old to change settings in one step: upgrade its agent")
	case !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "settings are applied at headquarters only")
	case !m.isBasedOnCurrentSettings(set):
		return refuse(ErrConflict, "the settings have changed since they were read")
	}

	// A shallow copy is enough to undo the changes, since they replace settings and never modify them.
	before := m.state
	for _, c := range set.GetChanges() {
		if err := m.changeSetting(c, actor); err != nil {
			m.state = before
			return err
		}
	}
	return nil
}

// isBasedOnCurrentSettings reports whether the settings are still those from which set was drafted. All settings
// except policies and plans are stored in the access table, so its version covers them.
func (m *Machine) isBasedOnCurrentSettings(set *catalogv1.ApplySettings) bool {
	return set.GetAccessVersion() == m.access.GetVersion() &&
		samePolicies(set.GetPolicies(), m.policies) &&
		bytes.Equal(set.GetPlansSum(), plansSum(m.plans))
}

// changeSetting applies a change of one kind of settings, and refuses any other change.
func (m *Machine) changeSetting(c *catalogv1.Change, actor string) *Refusal {
	switch k := c.GetKind().(type) {
	case *catalogv1.Change_SetBudgets:
		return m.setBudgets(k.SetBudgets.GetBudgets(), actor)
	case *catalogv1.Change_SetPolicies:
		return m.setPolicies(k.SetPolicies)
	case *catalogv1.Change_SetPlan:
		return m.setPlan(k.SetPlan, actor)
	case *catalogv1.Change_SetGroupConfigs:
		return m.setGroupConfigs(k.SetGroupConfigs.GetConfigs(), actor)
	case *catalogv1.Change_SetAccess:
		return m.setAccess(k.SetAccess, actor)
	case *catalogv1.Change_SetPullAccess:
		return m.setPullAccess(k.SetPullAccess, actor)
	}
	return refuse(ErrInvalid, "only settings can be changed in one step")
}

// plansSum returns a SHA-256 checksum of the names and files of the plans.
func plansSum(plans []*catalogv1.StoredPlan) []byte {
	h := sha256.New()
	for _, p := range plans {
		// The lengths keep the boundary between a name and its file unambiguous.
		fmt.Fprintf(h, "%d %d %s%s", len(p.Name), len(p.File), p.Name, p.File)
	}
	return h.Sum(nil)
}

// SettingsDraft collects changes of the settings in a snapshot. It is not safe for concurrent use.
type SettingsDraft struct {
	// base is the snapshot from which the draft started.
	base  *Snapshot
	actor string
	// machine has the state with the changes so far. It shares its records and other sorted sets with the
	// original snapshot, which is safe because no change of settings modifies them.
	machine Machine
	changes []*catalogv1.Change
}

// DraftSettings returns an empty draft that is based on this snapshot. actor is the user who makes the
// changes.
func (s *Snapshot) DraftSettings(actor string) *SettingsDraft {
	return &SettingsDraft{base: s, actor: actor, machine: Machine{state: s.state, level: s.groupLevel}}
}

// Add adds a change to the draft. If the machine would refuse the change, Add returns that *Refusal. A change
// that has no effect is left out, without an error.
func (d *SettingsDraft) Add(c *catalogv1.Change) error {
	err := d.machine.changeSetting(c, d.actor)
	switch {
	case err == nil:
		d.changes = append(d.changes, c)
	case !errors.Is(err, ErrUnchanged):
		return err
	}
	return nil
}

// Changes returns the changes that have an effect.
func (d *SettingsDraft) Changes() []*catalogv1.Change { return d.changes }

// Result returns the snapshot as it would be after the changes.
func (d *SettingsDraft) Result() *Snapshot {
	result := *d.base
	result.state = d.machine.state
	return &result
}

// Proposal returns the changes that apply the draft. The caller must propose them in one call. Below
// feature.ApplySettings, the machine does not check that the settings are still those of the snapshot, so the
// caller must prevent other changes of settings in between.
func (d *SettingsDraft) Proposal() []*catalogv1.Change {
	if len(d.changes) == 0 || d.base.groupLevel < feature.ApplySettings {
		return d.changes
	}

	apply := &catalogv1.ApplySettings{
		Changes:       d.changes,
		AccessVersion: d.base.access.GetVersion(),
		Policies:      d.base.policies,
		PlansSum:      plansSum(d.base.plans),
	}
	return []*catalogv1.Change{{Kind: &catalogv1.Change_ApplySettings{ApplySettings: apply}}}
}
