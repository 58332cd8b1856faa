package diagnose

import (
	"strings"
)

// checkSharing names the members that use this site's registry, or says why that is not known.
func (d *Doctor) checkSharing() []Check {
	const name = "shared registry"
	if members := d.Desired.SharingMembers(); len(members) > 0 {
		return []Check{ok(name, "also used by "+strings.Join(members, ", "))}
	}
	err := d.Sharing.Problem()
	if err == nil {
		return nil
	}
	detail := "it is not known whether other members use this registry, because the agent can't write to fanout/marker: " +
		d.Explainer.Summarize(err)
	fix := "let the agent push there, or set registry.shared: to the same name at members with one registry, and else to different names"
	return []Check{Warn(name, detail, fix).with(err)}
}
