package registry

import "fmt"

// nameInRegistry returns the name that a repository has, or would have, in the registry: see checkName.
func (c *Client) nameInRegistry(repo string) string {
	if c.rename == nil || repo == "" {
		return repo
	}
	name, _ := c.rename(repo)
	return name
}

// nameIfRenamed returns the name of a repository in the registry if it differs.
func (c *Client) nameIfRenamed(repo string) string {
	if name := c.nameInRegistry(repo); name != repo {
		return name
	}
	return ""
}

// checkName returns an error for a repository that the registry can't have.
func (c *Client) checkName(req call) error {
	if c.rename == nil || req.repo == "" {
		return nil
	}
	name, err := c.rename(req.repo)
	if err == nil && !ValidRepository(name) {
		err = fmt.Errorf("%q, which %s would be in the registry, is not a repository name: %w", name, req.repo,
			ErrInvalid)
	}
	if err != nil {
		return &Error{
			Op:         string(req.op),
			Repository: req.repo,
			Reference:  req.ref,
			Message:    err.Error(),
			kind:       ErrName,
			cause:      err,
		}
	}
	return nil
}

// repoPath returns the path of a repository, without a trailing slash.
func (c *Client) repoPath(repo string) string { return "/v2/" + c.nameInRegistry(repo) }

// pullScopes and push return the token scopes for a repository.
func (c *Client) pullScopes(repo string) []string {
	return []string{"repository:" + c.nameInRegistry(repo) + ":pull"}
}
func (c *Client) pushScopes(repo string) []string {
	return []string{"repository:" + c.nameInRegistry(repo) + ":pull,push"}
}
func (c *Client) deleteScopes(repo string) []string {
	return []string{"repository:" + c.nameInRegistry(repo) + ":delete,pull"}
}
