package harbor

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
)

// Right is a permission that an agent needs in Harbor, together with its purpose.
type Right struct {
	// System is true if the right applies to Harbor as a whole. Otherwise the right applies to every project.
	System           bool
	Resource, Action string
	// For describes what the agent uses the right for.
	For string
}

// String returns the right as Harbor's web page names it.
func (r Right) String() string { return r.Resource + " " + r.Action }

// AgentRights returns all rights that the robot account of an agent needs in the newest Harbor. If webhooks is
// true, it includes the rights to manage webhooks, which only headquarters needs.
//
// In the texts, "projects below" are the projects at the sites below this one.
func AgentRights(webhooks bool) []Right {
	rights := []Right{
		{true, "project", "create", "create projects that are missing here"},
		{true, "catalog", "read", "list the repositories"},
		// An account can learn its own expiry only from the list of robots.
		{true, "robot", "list", "warn before this account expires"},
		{false, "project", "read", "leave out proxy caches, and give new projects below the same settings"},
		{false, "quota", "read", "say before a delivery that a quota is too small, and give new projects below the same one"},
		{false, "repository", "pull", "read images"},
		{false, "repository", "push", "deliver images"},
		// Harbor requires this right for every DELETE below /v2/, including the DELETE that cancels an upload.
		{false, "repository", "delete", "remove purged images, and cancel uploads, whose files would stay for a week"},
		{false, "artifact", "list", "compare a whole repository with one request, and see when its tags were pushed"},
		{false, "artifact", "read", "see what a tag shows if Harbor forbids to pull the image"},
		{false, "scan", "create", "scan an image that Harbor forbids to pull until it is scanned"},
		{false, "tag", "delete", "delete what headquarters deletes"},
		{false, "tag-retention", "read", "name retention rules that work against fanout"},
		{false, "immutable-tag", "list", "name rules for immutable tags that work against fanout"},
	}

	if webhooks {
		rights = append(rights,
			Right{false, "notification-policy", "list", "see which projects have the webhook"},
			Right{false, "notification-policy", "create", "add it to new projects"},
			Right{false, "notification-policy", "update", "correct it after its address or secret has changed"})
	}
	return rights
}

// Missing returns the given rights that the client's account lacks in a project. It never returns system
// rights, because Harbor does not report to a robot account whether it has them.
func (c *Client) Missing(ctx context.Context, p Project, rights []Right) ([]Right, error) {
	scope := fmt.Sprintf("/project/%d", p.ID)
	var granted []Access
	path := "/users/current/permissions?" + url.Values{"scope": {scope}, "relative": {"true"}}.Encode()
	if _, err := c.call(ctx, http.MethodGet, path, nil, &granted); err != nil {
		return nil, err
	}

	return slices.DeleteFunc(slices.Clone(rights), func(r Right) bool {
		return r.System || slices.ContainsFunc(granted, r.isGrantedBy)
	}), nil
}

// isGrantedBy reports whether a permission within a project grants the right. The resource of the permission is
// relative to the project, so "." is the project itself.
func (r Right) isGrantedBy(a Access) bool {
	if a.Action != r.Action {
		return false
	}
	isAboutProject := a.Resource == "." && r.Resource == "project"
	return a.Resource == r.Resource || isAboutProject
}
