package harbor

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
)

// AllProjects is the namespace of a permission that applies to every project, including projects that are
// created later.
const AllProjects = "*"

// pullAccess is the right to pull images.
var pullAccess = Access{Resource: "repository", Action: "pull"}

// Robots lists the system-level robot accounts, which belong to no single project.
func (c *Client) Robots(ctx context.Context) ([]Robot, error) {
	return collect(list[Robot](ctx, c, "/robots", nil))
}

// ProjectRobots lists the robot accounts of a project. Their names are PREFIX + PROJECT + "+" + NAME.
func (c *Client) ProjectRobots(ctx context.Context, p Project) ([]Robot, error) {
	return collect(list[Robot](ctx, c, "/robots", url.Values{"q": {fmt.Sprintf("Level=project,ProjectID=%d", p.ID)}}))
}

// CreatePullRobot creates a robot account that may only pull from the given projects, and does not expire. Its
// secret is not returned, so the caller sets one with SetSecret.
//
// name is without Harbor's prefix. If ofProject is true, projects must have one element, and the account
// belongs to that project. Otherwise it is a system-level account.
func (c *Client) CreatePullRobot(ctx context.Context, name, description string, projects []string, ofProject bool) (*Robot, error) {
	r := &Robot{Name: name, Description: description, Level: systemLevel, Duration: forever}
	if ofProject {
		r.Level = projectLevel
	}
	r.LimitToPulls(projects)

	var created struct {
		ID   int64
		Name string
	}
	if _, err := c.call(ctx, http.MethodPost, "/robots", r, &created); err != nil {
		return nil, err
	}

	r.ID = created.ID
	r.Name = created.Name
	return r, nil
}

// SetSecret sets the secret of an account. The previous secret is no longer valid.
func (c *Client) SetSecret(ctx context.Context, r *Robot, secret string) error {
	_, err := c.call(ctx, http.MethodPatch, fmt.Sprintf("/robots/%d", r.ID), map[string]string{"secret": secret}, nil)
	return err
}

// LimitToPulls replaces all rights in r by the right to pull from the given projects. It sends no request.
func (r *Robot) LimitToPulls(projects []string) {
	r.Permissions = nil
	for _, p := range projects {
		r.Permissions = append(r.Permissions, Permission{Kind: projectLevel, Namespace: p, Access: []Access{pullAccess}})
	}
}

// Pulls returns the sorted projects from which the account may pull. pullOnly is true if it has no other
// rights.
func (r *Robot) Pulls() (projects []string, pullOnly bool) {
	pullOnly = true
	for _, p := range r.Permissions {
		for _, a := range p.Access {
			if p.Kind == projectLevel && a.Resource == pullAccess.Resource && a.Action == pullAccess.Action {
				projects = append(projects, p.Namespace)
			} else {
				pullOnly = false
			}
		}
	}

	slices.Sort(projects)
	return projects, pullOnly
}

// Enable marks the account as enabled and removes its expiry. It sends no request: see [Client.StoreRobot].
func (r *Robot) Enable() {
	r.Disable = false
	r.Duration = forever
	r.ExpiresAt = forever
}
