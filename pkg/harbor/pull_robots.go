package harbor

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
)

// AllProjects stands for every project in a permission, also for later ones.
const AllProjects = "*"

var pullAccess = Access{Resource: "repository", Action: "pull"}

// Robots lists the robot accounts of the whole Harbor.
func (c *Client) Robots(ctx context.Context) ([]Robot, error) {
	return collect(list[Robot](ctx, c, "/robots", nil))
}

// ProjectRobots lists the robot accounts of a project. Their names are PREFIX + PROJECT + "+" + NAME.
func (c *Client) ProjectRobots(ctx context.Context, p Project) ([]Robot, error) {
	return collect(list[Robot](ctx, c, "/robots", url.Values{"q": {fmt.Sprintf("Level=project,ProjectID=%d", p.ID)}}))
}

// CreatePullRobot creates an account that may only pull from some projects, and does not expire. Nobody knows its secret
// yet. name has no prefix. With ofProject, the account belongs to its only project.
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

// SetSecret replaces the secret of an account by a given one. The earlier one is no longer valid.
func (c *Client) SetSecret(ctx context.Context, r *Robot, secret string) error {
	_, err := c.call(ctx, http.MethodPatch, fmt.Sprintf("/robots/%d", r.ID), map[string]string{"secret": secret}, nil)
	return err
}

// LimitToPulls replaces all rights of the account by that to pull from some projects.
func (r *Robot) LimitToPulls(projects []string) {
	r.Permissions = nil
	for _, p := range projects {
		r.Permissions = append(r.Permissions, Permission{Kind: projectLevel, Namespace: p, Access: []Access{pullAccess}})
	}
}

// Pulls returns the sorted projects from which the account may pull, and whether it may do nothing else.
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

// Enable lets the account log in, without an expiry.
func (r *Robot) Enable() {
	r.Disable = false
	r.Duration = forever
	r.ExpiresAt = forever
}
