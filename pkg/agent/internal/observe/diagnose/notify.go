package diagnose

import (
	"context"
	"slices"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
)

// checkNotify warns about each notification target that is limited to a group that does not exist. Such a
// target never receives a message about a problem or a rollout.
func (d *Doctor) checkNotify() (checks []Check) {
	const name = "notifications"
	for _, group := range d.unknownNotifyGroups() {
		checks = append(checks, Warn(name,
			"a target is limited to the group "+group+", which is not in the tree, so it gets nothing",
			"write the path that fanoutctl tree shows into notify, and restart the agent"))
	}
	return checks
}

// unknownNotifyGroups returns the groups to which the configured notification targets are limited, but that are
// not in the tree.
func (d *Doctor) unknownNotifyGroups() []string {
	var named []string
	for _, target := range d.Config.Notify {
		if target.Group != "" {
			named = append(named, target.Group)
		}
	}
	if len(named) == 0 {
		return nil
	}
	if !d.Node.IsRoot() {
		return nil // only the leader knows the whole tree
	}

	inTree := map[string]bool{}
	for _, g := range d.Node.Health().Groups {
		inTree[g.GetGroup()] = true
	}
	return slices.DeleteFunc(named, func(group string) bool { return inTree[group] })
}

// TestNotify sends a test message to each notification target, and returns a check for each of them. actor is
// the person who asked for the test.
func (d *Doctor) TestNotify(ctx context.Context, actor string) (checks []Check) {
	const name = "test message"
	if len(d.Config.Notify) == 0 {
		return []Check{Fail(name, "this agent has no target", "add notify to its configuration, and restart it")}
	}

	for _, r := range d.Notify.SendTest(ctx, d.Config.Site, actor) {
		c := pass(name, r.Target+" has taken it")
		if r.Err != nil {
			c = Fail(name, r.Target+" has not taken it: "+r.Err.Error(), notify.FailureFix.GetText())
		}
		checks = append(checks, c)
	}
	return checks
}
