package registry

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
)

const publicKey = "public"

// projectMetadata are the settings of a project in Harbor that mean the same in every Harbor.
var projectMetadata = []string{
	publicKey, "auto_scan", "auto_sbom_generation", "enable_content_trust", "enable_content_trust_cosign",
	"prevent_vul", "severity", "reuse_sys_cve_allowlist",
}

var metadataValue = regexp.MustCompile(`^[a-z]{1,16}$`)

// ProjectSettings are the settings of a Harbor project.
type ProjectSettings struct {
	// Metadata has settings by their names in Harbor's API. A project is private unless public is "true".
	Metadata map[string]string
	// StorageLimit is the quota in bytes; negative: none; 0: Harbor's default, or not known.
	StorageLimit int64
}

// ProjectSettings returns the settings of a repository's project. It returns ErrUnsupported if the registry
// has no projects, and ErrNotFound if the project does not exist or is a proxy cache.
func (c *Client) ProjectSettings(ctx context.Context, repo string) (ProjectSettings, error) {
	var out ProjectSettings
	if err := checkRepository(repo); err != nil {
		return out, err
	}
	if !c.harbor {
		return out, fmt.Errorf("settings of the project of %s: %w", repo, ErrUnsupported)
	}
	project, _, err := c.harborProject(repo)
	if err != nil {
		return out, err
	}
	in := call{
		op:     OpFindProject,
		repo:   repo,
		method: http.MethodGet,
		api:    true,
		path:   harborAPI + "/projects/" + url.PathEscape(project),
		header: http.Header{"X-Is-Resource-Name": {"true"}},
		want:   []int{http.StatusOK},
	}
	resp, err := c.do(ctx, in)
	if err != nil {
		return out, err
	}
	var answer struct {
		Upstream int64             `json:"registry_id"`
		Metadata map[string]string `json:"metadata"`
	}
	if err := c.decode(ctx, in, resp, &answer); err != nil {
		return out, err
	}
	if answer.Upstream > 0 {
		return out, fmt.Errorf("project %s is a proxy cache: %w", project, ErrNotFound)
	}
	out.Metadata = cleanMetadata(answer.Metadata)
	if out.Metadata["reuse_sys_cve_allowlist"] == "false" {
		// Its own list of accepted vulnerabilities can't be set with a new project. Without it, Harbor would refuse
		// pulls that it allows here.
		delete(out.Metadata, "prevent_vul")
	}
	quota, err := c.Quota(ctx, repo)
	if err != nil && !errors.Is(err, ErrDenied) {
		return out, err
	}
	out.StorageLimit = quota.Limit
	return out, nil
}

// cleanMetadata returns the settings that a new project may get.
func cleanMetadata(in map[string]string) map[string]string {
	out := map[string]string{}
	for _, key := range projectMetadata {
		if v := in[key]; metadataValue.MatchString(v) {
			out[key] = v
		}
	}
	return out
}

// newProjectBody returns what Harbor needs to create a project for a repository.
func (c *Client) newProjectBody(ctx context.Context, repo, project string) (map[string]any, error) {
	var s ProjectSettings
	if c.newProject != nil {
		var err error
		if s, err = c.newProject(ctx, repo); err != nil {
			return nil, fmt.Errorf("how to create project %s: %w", project, err)
		}
	}
	metadata := cleanMetadata(s.Metadata)
	if metadata[publicKey] != "true" {
		metadata[publicKey] = "false"
	}
	body := map[string]any{"project_name": project, "metadata": metadata}
	if s.StorageLimit != 0 {
		body["storage_limit"] = max(s.StorageLimit, -1)
	}
	return body, nil
}
