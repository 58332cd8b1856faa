package diagnose

import "slices"

// checkNotify finds the targets of notify that get nothing.
func (d *Doctor) checkNotify() (checks []Check) {
	const name = "notifications"
	if len(d.Config.Notify) == 0 {
		return nil
	}
	for _, err := range d.Notify.Failures() {
		checks = append(checks, Warn(name, err.Error(), "check the address and the secret in notify, and the network to that address"))
	}
	for _, group := range d.unknownNotifyGroups() {
		checks = append(checks, Warn(name, "a target is limited to the group "+group+", which is not in the tree, so it gets nothing",
			"write the path that fanoutctl tree shows into notify, and restart the agent"))
	}
	return checks
}

// unknownNotifyGroups returns the groups in notify that the tree lacks. Only the leader knows the tree.
func (d *Doctor) unknownNotifyGroups() (unknown []string) {
	for _, n := range d.Config.Notify {
		if n.Group != "" {
			unknown = append(unknown, n.Group)
		}
	}
	if len(unknown) == 0 || !d.Node.IsRoot() {
		return nil
	}
	for _, g := range d.Node.Health().Groups {
		unknown = slices.DeleteFunc(unknown, func(group string) bool { return group == g.GetGroup() })
	}
	return unknown
}
