package registry

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
)

// metadataPublic is the key of the setting that makes a Harbor project public.
const metadataPublic = "public"

// portableMetadataKeys are the keys of the project settings that mean the same in every Harbor, and can
// therefore be copied from one Harbor to another.
var portableMetadataKeys = []string{
	metadataPublic, "auto_scan", "auto_sbom_generation", "enable_content_trust", "enable_content_trust_cosign",
	"prevent_vul", "severity", "reuse_sys_cve_allowlist",
}

// metadataValuePattern matches the values that these settings may have, such as "true" or "high".
var metadataValuePattern = regexp.MustCompile(`^[a-z]{1,16}$`)

// ProjectSettings are the settings of a Harbor project.
type ProjectSettings struct {
	// Metadata contains the settings by their names in Harbor's API. A project is private unless "public" is
	// "true".
	Metadata map[string]string
	// StorageLimit is the quota in bytes. A negative value means that there is no limit. Zero stands for
	// Harbor's default, or for a quota that is not known.
	StorageLimit int64
}

// ProjectSettings returns those settings of a repository's project that can be copied to another Harbor. It
// returns ErrUnsupported if the registry has no projects, and ErrNotFound if the project does not exist or
// only caches another registry (a proxy cache).
func (c *Client) ProjectSettings(ctx context.Context, repo string) (ProjectSettings, error) {
	var settings ProjectSettings
	if err := checkRepository(repo); err != nil {
		return settings, err
	}
	if !c.isHarbor {
		return settings, fmt.Errorf("settings of the project of %s: %w", repo, ErrUnsupported)
	}
	project, _, err := c.splitProject(repo)
	if err != nil {
		return settings, err
	}

	metadata, err := c.projectMetadata(ctx, repo, project)
	if err != nil {
		return settings, err
	}
	settings.Metadata = cleanMetadata(metadata)
	if settings.Metadata["reuse_sys_cve_allowlist"] == "false" {
		// The project has its own list of accepted vulnerabilities, which can't be copied when a project is
		// created. Without that list, the setting "prevent_vul" would make the new project refuse pulls that
		// this project allows. So leave the setting out.
		delete(settings.Metadata, "prevent_vul")
	}

	// If the account may not read the quota, the limit stays 0, which means unknown.
	quota, err := c.Quota(ctx, repo)
	if err != nil && !errors.Is(err, ErrDenied) {
		return settings, err
	}
	settings.StorageLimit = quota.Limit
	return settings, nil
}

// projectMetadata reads all settings of the project of repo. It returns ErrNotFound for a proxy cache.
func (c *Client) projectMetadata(ctx context.Context, repo, project string) (map[string]string, error) {
	req := call{
		op:         OpFindProject,
		repo:       repo,
		method:     http.MethodGet,
		basicAuth:  true,
		path:       harborAPI + "/projects/" + url.PathEscape(project),
		header:     http.Header{"X-Is-Resource-Name": {"true"}}, // Harbor would take a name of digits for an ID.
		okStatuses: []int{http.StatusOK},
	}
	resp, err := c.do(ctx, req)
	if err != nil {
		return nil, err
	}

	var answer struct {
		Upstream int64             `json:"registry_id"` // Only a proxy cache has an upstream registry.
		Metadata map[string]string `json:"metadata"`
	}
	if err := c.decodeJSON(ctx, req, resp, &answer); err != nil {
		return nil, err
	}
	if answer.Upstream > 0 {
		return nil, fmt.Errorf("project %s is a proxy cache: %w", project, ErrNotFound)
	}
	return answer.Metadata, nil
}

// cleanMetadata returns the settings that may be copied to a new project. It drops other keys and invalid
// values.
func cleanMetadata(in map[string]string) map[string]string {
	out := map[string]string{}
	for _, key := range portableMetadataKeys {
		if v := in[key]; metadataValuePattern.MatchString(v) {
			out[key] = v
		}
	}
	return out
}

// newProjectBody returns the body of the request that creates the Harbor project for repo, with the settings
// from Config.NewProject.
func (c *Client) newProjectBody(ctx context.Context, repo, project string) (map[string]any, error) {
	var settings ProjectSettings
	if c.newProject != nil {
		var err error
		if settings, err = c.newProject(ctx, repo); err != nil {
			return nil, fmt.Errorf("how to create project %s: %w", project, err)
		}
	}

	metadata := cleanMetadata(settings.Metadata)
	if metadata[metadataPublic] != "true" {
		metadata[metadataPublic] = "false"
	}

	body := map[string]any{"project_name": project, "metadata": metadata}
	if settings.StorageLimit != 0 {
		body["storage_limit"] = max(settings.StorageLimit, -1) // Harbor's value for no limit is -1
	}
	return body, nil
}
