package catalog

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// The settings of a fabric are its budgets, policies, plans, roles and the settings of groups. Each kind has its own
// change. A SettingsDraft tries such changes on a snapshot, with the rules of the machine, so a dry run refuses what the
// machine would. ApplySettings then makes them in one step, unless the settings differ from those of that snapshot.

// applySettings makes all changes or none.
func (m *Machine) applySettings(set *catalogv1.ApplySettings, actor string) *Refusal {
	switch {
	case m.level < feature.ApplySettings:
		return refuse(ErrUnknown, "a member of this group is too old to change settings in one step: upgrade its agent")
	case !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "settings are applied at headquarters only")
	case set.GetAccessVersion() != m.access.GetVersion(),
		!samePolicies(set.GetPolicies(), m.policies),
		!bytes.Equal(set.GetPlansSum(), plansSum(m.plans)):
		return refuse(ErrConflict, "the settings have changed since they were read")
	}
	before := m.state // settings are replaced, never modified
	for _, c := range set.GetChanges() {
		if err := m.changeSetting(c, actor); err != nil {
			m.state = before
			return err
		}
	}
	return nil
}

// changeSetting makes a change of one kind of settings.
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

func plansSum(plans []*catalogv1.StoredPlan) []byte {
	h := sha256.New()
	for _, p := range plans {
		fmt.Fprintf(h, "%d %d %s%s", len(p.Name), len(p.File), p.Name, p.File)
	}
	return h.Sum(nil)
}

// SettingsDraft collects changes of the settings in a snapshot. It is not safe for concurrent use.
type SettingsDraft struct {
	base    *Snapshot
	actor   string
	machine Machine // it shares the trees of base, which no change of settings touches
	changes []*catalogv1.Change
}

// DraftSettings returns a draft without changes. actor is the user who makes them.
func (s *Snapshot) DraftSettings(actor string) *SettingsDraft {
	return &SettingsDraft{base: s, actor: actor, machine: Machine{state: s.state, level: s.groupLevel}}
}

// Add adds a change, or returns the *Refusal that the machine would. It leaves out a change that has no effect.
func (d *SettingsDraft) Add(c *catalogv1.Change) error {
	switch err := d.machine.changeSetting(c, d.actor); {
	case err == nil:
		d.changes = append(d.changes, c)
	case !errors.Is(err, ErrUnchanged):
		return err
	}
	return nil
}

// Changes returns the changes that have an effect.
func (d *SettingsDraft) Changes() []*catalogv1.Change { return d.changes }

// Result returns the snapshot with the changes.
func (d *SettingsDraft) Result() *Snapshot {
	result := *d.base
	result.state = d.machine.state
	return &result
}

// Proposal returns what to propose in one call. Below feature.ApplySettings the machine does not compare the
// settings with those that were read, so the caller must not let another change of settings come in between.
func (d *SettingsDraft) Proposal() []*catalogv1.Change {
	if len(d.changes) == 0 || d.base.groupLevel < feature.ApplySettings {
		return d.changes
	}
	return []*catalogv1.Change{{Kind: &catalogv1.Change_ApplySettings{ApplySettings: &catalogv1.ApplySettings{
		Changes:       d.changes,
		AccessVersion: d.base.access.GetVersion(),
		Policies:      d.base.policies,
		PlansSum:      plansSum(d.base.plans),
	}}}}
}
