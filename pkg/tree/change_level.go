package tree

import (
	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// checkChangeLevel refuses a change that requires a higher feature level than the group has. The group's level
// stays low while a member has an older agent. Such a member could not apply the log entry of the change, and
// would stop.
func (l *leadership) checkChangeLevel(change *catalogv1.Change) error {
	if change.GetReplaceRecords() != nil && l.node.Catalog().Level() < feature.ReplaceRecords {
		return refused("a member of group %s is too old to replace records: upgrade all of its agents", l.node.cfg.Group)
	}
	if change.GetSetPlan() != nil && l.node.Catalog().Level() < feature.Plans {
		return refused("plans can't be stored yet: upgrade all members of %s first", l.node.cfg.Group)
	}
	if change.GetAddFreezeException() != nil && l.node.Catalog().Level() < feature.FreezeExceptions {
		return refused("a rollback can't pass the freeze of %s yet: upgrade all of its agents", l.node.cfg.Group)
	}
	if change.GetUnpublish().GetPurge() && l.node.Catalog().Level() < feature.Lifecycle {
		return refused("images can't be purged yet: upgrade all members of %s first", l.node.cfg.Group)
	}

	changesBudgets := change.GetSetBudgets() != nil || change.GetSetRateOverride() != nil
	if changesBudgets && l.node.Catalog().Level() < feature.Lifecycle {
		return refused("budgets can't be stored yet: upgrade all members of %s first", l.node.cfg.Group)
	}
	if change.GetSetGroupConfigs() != nil && l.node.Catalog().Level() < feature.GroupConfigs {
		return refused("the settings of groups can't be stored yet: upgrade all members of %s first", l.node.cfg.Group)
	}
	if change.GetApplySettings() != nil && l.node.Catalog().Level() < feature.ApplySettings {
		return refused("settings can't be changed in one step yet: upgrade all members of %s first", l.node.cfg.Group)
	}
	if change.GetAdmit() != nil && l.node.Catalog().Level() < feature.Verifiers {
		return refused("admissions can't be stored yet: upgrade all members of %s first", l.node.cfg.Group)
	}
	if change.GetSetPullAccess() != nil && l.node.Catalog().Level() < feature.PullAccounts {
		return refused("pull accounts can't be stored yet: upgrade all members of %s first", l.node.cfg.Group)
	}

	isRecovery := change.GetSetRecovery() != nil || change.GetTakeBack() != nil || change.GetRestoreAccess() != nil
	if isRecovery && l.node.Catalog().Level() < feature.Recovery {
		return refused("a decision about a restore can't be stored yet: upgrade all members of %s first", l.node.cfg.Group)
	}

	if isAccessChange(change) && l.node.Catalog().Level() < feature.Access {
		return refused("a member of group %s is too old to store who may do what: upgrade all of its agents",
			l.node.cfg.Group)
	}
	return nil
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
