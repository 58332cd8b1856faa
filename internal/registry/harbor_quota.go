package registry

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
)

// Quota is the storage quota of a project, in bytes.
type Quota struct {
	Project string
	Used    int64
	// Limit is negative if the project's storage is unlimited.
	Limit int64
}

// Quota returns the quota of a repository's project. It returns ErrUnsupported if the registry has no quotas,
// ErrNotFound if the project doesn't exist yet, and ErrDenied if the account may not read the quota.
func (c *Client) Quota(ctx context.Context, repo string) (Quota, error) {
	if err := checkRepository(repo); err != nil {
		return Quota{}, err
	}
	if !c.isHarbor {
		return Quota{}, fmt.Errorf("quota of %s: %w", repo, ErrUnsupported)
	}
	project, _, err := c.splitProject(repo)
	if err != nil {
		return Quota{}, err
	}

	req := call{
		op:     OpReadQuota,
		repo:   repo,
		path:   harborAPI + "/projects/" + url.PathEscape(project) + "/summary",
		header: http.Header{"X-Is-Resource-Name": {"true"}},
	}
	var summary struct {
		Quota *struct{ Hard, Used map[string]int64 } `json:"quota"`
	}
	if err := c.getJSON(ctx, req, &summary); err != nil {
		return Quota{}, err
	}
	if summary.Quota == nil { // Harbor omits the quota if the account may not read it.
		return Quota{}, fmt.Errorf("quota of project %s: %w", project, ErrDenied)
	}

	quota := Quota{Project: project, Used: summary.Quota.Used["storage"], Limit: -1}
	if limit, limited := summary.Quota.Hard["storage"]; limited {
		quota.Limit = limit
	}
	return quota, nil
}
