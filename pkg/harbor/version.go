package harbor

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/harborversion"
)

// Version of a Harbor, such as v2.15.2. One without numbers counts as the newest.
type Version string

// Version asks for the version. It is empty if Harbor does not accept the login.
func (c *Client) Version(ctx context.Context) (Version, error) {
	var info struct {
		Version string `json:"harbor_version"`
	}
	_, err := c.call(ctx, http.MethodGet, "/systeminfo", nil, &info)
	release, _, _ := strings.Cut(info.Version, "-")
	return Version(release), err
}

func (v Version) before(minor, patch int) bool {
	return harborversion.Before(string(v), 2, minor, patch)
}

// Check returns an error if the version is too old for an agent.
func (v Version) Check() error {
	if v.before(5, 0) {
		return fmt.Errorf("this Harbor has version %s, and fanout needs v2.5.0 or later; upgrade Harbor", v)
	}
	return nil
}

// AgentRights returns the rights that an agent needs and that a robot account can have in this version.
func (v Version) AgentRights(webhooks bool) []Right {
	return slices.DeleteFunc(AgentRights(webhooks), func(r Right) bool {
		return v.harmedBy(r) ||
			r == listRobots && v.before(12, 0) || // it is refused
			(r.Resource == "project" || r.Resource == "quota") && v.before(8, 0) // it has no effect
	})
}

// harmedBy reports whether a right does harm in this version. Before 2.10, an account with a system right loses all its
// rights in projects. Version 2.10.0 refuses to store an account with a right to quotas.
func (v Version) harmedBy(r Right) bool {
	if v.before(10, 0) {
		return r.System
	}
	return r.Resource == "quota" && v.before(10, 1)
}
