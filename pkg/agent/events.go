package agent

import (
	"fmt"
)

// parentChanged records an event when the group attaches to a parent group or loses its parent. It is the
// callback tree.Config.OnParent. If the group has attached, peer is the site of the parent that serves it. If
// the group is detached, parent is empty and why contains the reason.
func (a *Agent) parentChanged(parent, peer string, fallback bool, why string) {
	// These events concern no ref, so their second argument is empty.
	switch {
	case parent == "":
		a.Events.Warning("Detached", "", "the group is attached to no parent: "+why)
	case fallback:
		a.Events.Warning("Attached", "", fmt.Sprintf("to the fallback parent %s, by %s", parent, peer))
	default:
		a.Events.Normal("Attached", "", fmt.Sprintf("to %s, by %s", parent, peer))
	}
}
