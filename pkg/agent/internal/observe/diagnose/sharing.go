package diagnose

import (
	"strings"
)

// checkSharing lists the other members that use this site's registry. If that can't be determined for some
// members, it warns and explains why. It returns nil if the registry is not shared.
func (d *Doctor) checkSharing() []Check {
	const name = "shared registry"
	const orSetShared = ", or set registry.shared: to the same name at members with one registry, and else to different names"

	// unknown lists the members for which it can't be determined. err is why this agent can't write to
	// fanout/marker.
	unknown, err := d.Sharing.Unknown()
	detail := "it is not known whether other members use this registry (" + strings.Join(unknown, ", ") + "), because "
	members := d.Desired.SharingMembers()
	switch {
	case len(unknown) > 0 && err != nil:
		detail += "the agent can't write to fanout/marker: " + d.Explainer.Summarize(err)
		return []Check{Warn(name, detail, "let the agent push there"+orSetShared).withError(err)}
	case len(unknown) > 0:
		detail += "their agents are too old or can't read their registries; if they do use it, they can overwrite newer pushes"
		return []Check{Warn(name, detail, "upgrade those agents and give them accounts"+orSetShared)}
	case len(members) > 0:
		return []Check{pass(name, "also used by "+strings.Join(members, ", "))}
	}
	return nil
}
