package harbor

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
)

// Project is a project in Harbor. Its name is the first part of the names of its repositories.
type Project struct {
	ID   int64  `json:"project_id"`
	Name string `json:"name"`
	// Upstream is the ID of the registry for which the project is a proxy cache. It is 0 for an ordinary
	// project.
	Upstream int64 `json:"registry_id"`
}

// Projects lists the projects that the account may see. It omits proxy caches, because nobody pushes to them.
func (c *Client) Projects(ctx context.Context) ([]Project, error) {
	var out []Project
	for p, err := range list[Project](ctx, c, "/projects", url.Values{"with_detail": {"false"}}) {
		if err != nil {
			return nil, err
		}
		if p.Upstream == 0 {
			out = append(out, p)
		}
	}
	return out, nil
}

// CreatePrivateProject creates a project that is private and has no quota.
func (c *Client) CreatePrivateProject(ctx context.Context, name string) error {
	// A storage limit of -1 means that there is none.
	body := map[string]any{"project_name": name, "storage_limit": -1, "metadata": map[string]string{"public": "false"}}
	_, err := c.call(ctx, http.MethodPost, "/projects", body, nil)
	return err
}

// MakePrivate makes a project private. A robot account needs the right "metadata update" for that.
func (c *Client) MakePrivate(ctx context.Context, p Project) error {
	body := map[string]string{"public": "false"}
	_, err := c.call(ctx, http.MethodPut, fmt.Sprintf("/projects/%d/metadatas/public", p.ID), body, nil)
	return err
}

// HasQuota reports whether the storage of a project is limited. It returns false if Harbor hides the quota
// from the account.
func (c *Client) HasQuota(ctx context.Context, p Project) (bool, error) {
	var summary struct {
		Quota struct{ Hard struct{ Storage int64 } }
	}
	_, err := c.call(ctx, http.MethodGet, fmt.Sprintf("/projects/%d/summary", p.ID), nil, &summary)
	return summary.Quota.Hard.Storage > 0, err
}

// RemoveQuota lets a project use any amount of storage.
func (c *Client) RemoveQuota(ctx context.Context, p Project) error {
	query := url.Values{"reference": {"project"}, "reference_id": {fmt.Sprint(p.ID)}}
	quotas, err := collect(list[struct{ ID int64 }](ctx, c, "/quotas", query))
	if err != nil || len(quotas) == 0 {
		return err
	}

	// A storage limit of -1 means that there is none.
	body := map[string]any{"hard": map[string]int{"storage": -1}}
	_, err = c.call(ctx, http.MethodPut, fmt.Sprintf("/quotas/%d", quotas[0].ID), body, nil)
	return err
}

// SomeRepositories returns the names of up to 100 repositories of a project. Each name begins with the
// project's name.
func (c *Client) SomeRepositories(ctx context.Context, p Project) (names []string, err error) {
	var page []struct{ Name string }
	path := fmt.Sprintf("/projects/%s/repositories?page_size=%d", url.PathEscape(p.Name), pageSize)
	_, err = c.call(ctx, http.MethodGet, path, nil, &page)
	for _, r := range page {
		names = append(names, r.Name)
	}
	return names, err
}

// PublicProject returns the project with the given name. It returns nil if the project is private or does not
// exist.
func (c *Client) PublicProject(ctx context.Context, name string) (*Project, error) {
	for p, err := range list[ProjectDetails](ctx, c, "/projects", url.Values{"q": {"name=" + name}}) {
		if err != nil {
			return nil, err
		}
		if p.Name == name && p.Metadata.Public == "true" {
			return &p.Project, nil
		}
	}
	return nil, nil
}
