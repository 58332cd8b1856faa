// Package harborrights defines which rights an agent's robot account can have in each version of Harbor. A
// version string without numbers is treated as the newest version.
package harborrights

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/harborversion"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// AgentDescription is the start of the description of each robot account that "harbor setup" creates for an
// agent. It is the whole description of an account that several agents may share.
const AgentDescription = "agent of fanout"

// IsAgent reports whether a robot is the account of any agent: either it has the name login, which this agent
// uses, or its description marks it as an agent's account.
func IsAgent(r *harbor.Robot, login string) bool {
	return r.Name == login || strings.HasPrefix(r.Description, AgentDescription)
}

// These rights are optional. An agent gets them only where it needs them.
var (
	// MakePrivate is granted by "harbor setup --follow-private".
	MakePrivate = harbor.Right{Resource: "metadata", Action: "update", For: "make a project private when it needs a login"}
	// ListProjectRobots is granted if a pull account has the name of a project's robot.
	ListProjectRobots = harbor.Right{
		Resource: "robot",
		Action:   "list",
		For:      "notice a project's robot whose pull account is revoked",
	}
)

// CheckVersion returns an error if a version of Harbor is too old for an agent.
func CheckVersion(version string) error {
	if harborversion.Before(version, 2, 5, 0) {
		return fmt.Errorf("this Harbor has version %s, and fanout needs v2.5.0 or later; upgrade Harbor", version)
	}
	return nil
}

// For returns the rights that an agent needs, without those that the given version of Harbor refuses, ignores
// or mishandles. If webhooks is true, the result includes the rights to manage webhooks.
func For(version string, webhooks bool) []harbor.Right {
	return slices.DeleteFunc(harbor.AgentRights(webhooks), func(r harbor.Right) bool {
		return isUnsupported(r, version) || isHarmful(r, version)
	})
}

// isUnsupported reports whether a version of Harbor is too old to give a robot a right.
func isUnsupported(r harbor.Right, version string) bool {
	switch r.Resource {
	case "robot":
		return harborversion.Before(version, 2, 12, 0) // Older versions refuse the right.
	case "project", "quota":
		return harborversion.Before(version, 2, 8, 0) // Older versions ignore the right.
	}
	return false
}

// RevokeHarmful removes from r the rights that break an account in a version of Harbor, and returns them. It
// only changes r, so the caller must store the robot in Harbor.
func RevokeHarmful(r *harbor.Robot, version string) (revoked []harbor.Right) {
	for i := range r.Permissions {
		p := &r.Permissions[i]
		var kept []harbor.Access
		for _, a := range p.Access {
			right := harbor.Right{System: p.Kind == "system", Resource: a.Resource, Action: a.Action}
			if isHarmful(right, version) {
				revoked = append(revoked, right)
			} else {
				kept = append(kept, a)
			}
		}
		p.Access = kept
	}

	r.Permissions = slices.DeleteFunc(r.Permissions, func(p harbor.Permission) bool { return len(p.Access) == 0 })
	return revoked
}

// isHarmful reports whether a right breaks an account in a version of Harbor. Before 2.10, an account with a
// system right loses all its rights in projects. Version 2.10.0 refuses to store an account with a right to
// quotas.
func isHarmful(r harbor.Right, version string) bool {
	if harborversion.Before(version, 2, 10, 0) {
		return r.System
	}
	return r.Resource == "quota" && harborversion.Before(version, 2, 10, 1)
}
