package harbor

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
)

// Right is a permission that an agent needs, and what for.
type Right struct {
	// System: it is about Harbor as a whole. Otherwise it is about every project.
	System           bool
	Resource, Action string
	// For says what the agent does with it.
	For string
}

// String returns the right as Harbor's web page names it.
func (r Right) String() string { return r.Resource + " " + r.Action }

// AgentRights returns all that the robot account of an agent needs in the newest Harbor. Webhooks are only for
// headquarters.
func AgentRights(webhooks bool) []Right {
	rights := []Right{
		{true, "project", "create", "create projects that are missing here"},
		{true, "catalog", "read", "list the repositories"},
		{true, "robot", "list", "warn before this account expires"}, // an account has no other way to learn it
		{false, "project", "read", "leave out proxy caches, and give new projects below the same settings"},
		{false, "quota", "read", "say before a delivery that a quota is too small, and give new projects below the same one"},
		{false, "repository", "pull", "read images"},
		{false, "repository", "push", "deliver images"},
		// Harbor requires this right for every DELETE below /v2/, also for that of an upload.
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

// Missing returns which of the rights the account lacks in a project. Rights about Harbor as a whole are left out:
// Harbor does not tell a robot account whether it has them.
func (c *Client) Missing(ctx context.Context, p Project, rights []Right) ([]Right, error) {
	scope := fmt.Sprintf("/project/%d", p.ID)
	var granted []Access
	path := "/users/current/permissions?" + url.Values{"scope": {scope}, "relative": {"true"}}.Encode()
	if _, err := c.call(ctx, http.MethodGet, path, nil, &granted); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(rights), func(r Right) bool {
		return r.System || slices.ContainsFunc(granted, func(a Access) bool {
			return a.Action == r.Action && (a.Resource == r.Resource || a.Resource == "." && r.Resource == "project")
		})
	}), nil
}
