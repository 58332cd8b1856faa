package tree

import (
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// checkChangeLevel refuses a change that requires a higher feature level than the group has. The group's level
// stays low while a member has an older agent, or may go back to one. Such an agent could not apply the log entry of
// the change, and would stop.
func (l *leadership) checkChangeLevel(change *catalogv1.Change) error {
	snap := l.node.Catalog()
	group := l.node.cfg.Group
	if change.GetReplaceRecords() != nil && snap.Level() < feature.ReplaceRecords {
		return refused("a member of group %s is too old to replace records: upgrade all of its agents", group)
	}
	if change.GetAddFreezeException() != nil && snap.Level() < feature.FreezeExceptions {
		return refused("a rollback can't pass the freeze of %s yet: upgrade all of its agents", group)
	}
	if isAccessChange(change) && snap.Level() < feature.Access {
		return refused("a member of group %s is too old to store who may do what: upgrade all of its agents", group)
	}

	if err := checkNewerFields(snap, change); err != nil {
		return err
	}

	needed, obstacle := neededLevel(change)
	if snap.Level() >= needed {
		return nil
	}
	upgrade := "upgrade all members of " + group + " first"
	return refused("%s: %s", obstacle, feature.Advice(snap.Members(), needed, upgrade))
}

// checkNewerFields refuses a change of a known kind whose fields need a higher feature level. The catalog would
// refuse it, too, but only after it was written to the log. An older agent does not see these fields, so it would
// apply that entry, and its catalog would differ from then on.
func checkNewerFields(snap *catalog.Snapshot, change *catalogv1.Change) error {
	hasDuringGates := func(w *catalogv1.Wave) bool { return len(w.GetDuring()) > 0 }
	waves := change.GetStartRollout().GetRollout().GetPlan().GetWaves()
	if snap.Level() < feature.ContinuousChecks && slices.ContainsFunc(waves, hasDuringGates) {
		return refused("gates during a wave need feature level %d: %s", feature.ContinuousChecks,
			feature.Advice(snap.Members(), feature.ContinuousChecks, "upgrade all agents of headquarters"))
	}

	hasVerifiers := func(p *catalogv1.Policy) bool { return len(p.GetRequire()) > 0 }
	if snap.Level() < feature.Verifiers && slices.ContainsFunc(change.GetSetPolicies().GetPolicies(), hasVerifiers) {
		return refused("require in a policy: %s",
			feature.Advice(snap.Members(), feature.Verifiers, "upgrade all members of headquarters first"))
	}

	for _, part := range change.GetApplySettings().GetChanges() {
		if err := checkNewerFields(snap, part); err != nil {
			return err
		}
	}
	return nil
}

// neededLevel returns the feature level that a change needs, and says what is not possible below it.
func neededLevel(change *catalogv1.Change) (level uint32, obstacle string) {
	switch {
	case change.GetSetPlan() != nil:
		return feature.Plans, "plans can't be stored yet"
	case change.GetUnpublish().GetPurge():
		return feature.Lifecycle, "images can't be purged yet"
	case change.GetSetBudgets() != nil, change.GetSetRateOverride() != nil:
		return feature.Lifecycle, "budgets can't be stored yet"
	case change.GetSetGroupConfigs() != nil:
		return feature.GroupConfigs, "the settings of groups can't be stored yet"
	case change.GetApplySettings() != nil:
		return feature.ApplySettings, "settings can't be changed in one step yet"
	case change.GetSetPullAccess() != nil:
		return feature.PullAccounts, "pull accounts can't be stored yet"
	case change.GetSetRecovery() != nil, change.GetTakeBack() != nil, change.GetRestoreAccess() != nil:
		return feature.Recovery, "a decision about a restore can't be stored yet"
	case change.GetAdmit() != nil:
		return feature.Verifiers, "admissions can't be stored yet"
	}
	return feature.FirstRelease, ""
}

// isAccessChange reports whether a change concerns who may do what.
func isAccessChange(change *catalogv1.Change) bool {
	switch change.GetKind().(type) {
	case *catalogv1.Change_SetAccess, *catalogv1.Change_AddToken, *catalogv1.Change_DeleteToken,
		*catalogv1.Change_UseToken, *catalogv1.Change_SetRevocation, *catalogv1.Change_SetAuthority:
		return true
	default:
		return false
	}
}
