package registry

import "fmt"

// A repository may have another name in the registry than the caller uses for it (see Config.Rename). This file has
// the functions that translate the caller's name for requests.

// nameInRegistry returns the name that a repository has, or would have, in the registry. It ignores an error
// of Config.Rename, which checkName reports before a request is sent.
func (c *Client) nameInRegistry(repo string) string {
	if c.rename == nil || repo == "" {
		return repo
	}
	name, _ := c.rename(repo)
	return name
}

// nameIfRenamed returns the name of a repository in the registry, or "" if that is the same as repo.
func (c *Client) nameIfRenamed(repo string) string {
	if name := c.nameInRegistry(repo); name != repo {
		return name
	}
	return ""
}

// checkName returns ErrName if Config.Rename refuses the repository of req, or maps it to an invalid name.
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

// repoPath returns the path of a repository in the registry API, without a trailing slash.
func (c *Client) repoPath(repo string) string { return "/v2/" + c.nameInRegistry(repo) }

// pullScopes returns the token scopes for reading a repository. A scope names a repository and the rights that
// a token must grant there.
func (c *Client) pullScopes(repo string) []string {
	return []string{"repository:" + c.nameInRegistry(repo) + ":pull"}
}

// pushScopes returns the token scopes for reading a repository and pushing to it.
func (c *Client) pushScopes(repo string) []string {
	return []string{"repository:" + c.nameInRegistry(repo) + ":pull,push"}
}

// deleteScopes returns the token scopes for reading a repository and deleting from it.
func (c *Client) deleteScopes(repo string) []string {
	return []string{"repository:" + c.nameInRegistry(repo) + ":delete,pull"}
}
