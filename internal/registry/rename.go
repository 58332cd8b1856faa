package registry

import "fmt"

// name returns the name that a repository has, or would have, in the registry: see checkName.
func (c *Client) name(repo string) string {
	if c.rename == nil || repo == "" {
		return repo
	}
	name, _ := c.rename(repo)
	return name
}

// otherName returns the name of a repository in the registry if it differs.
func (c *Client) otherName(repo string) string {
	if name := c.name(repo); name != repo {
		return name
	}
	return ""
}

// checkName returns an error for a repository that the registry can't have.
func (c *Client) checkName(in call) error {
	if c.rename == nil || in.repo == "" {
		return nil
	}
	name, err := c.rename(in.repo)
	if err == nil && !ValidRepository(name) {
		err = fmt.Errorf("%q, which %s would be in the registry, is not a repository name: %w", name, in.repo,
			ErrInvalid)
	}
	if err != nil {
		return &Error{
			Op:         string(in.op),
			Repository: in.repo,
			Reference:  in.ref,
			Message:    err.Error(),
			kind:       ErrName,
			cause:      err,
		}
	}
	return nil
}

// path returns the path of a repository, without a trailing slash.
func (c *Client) path(repo string) string { return "/v2/" + c.name(repo) }

// pull and push return the token scopes for a repository.
func (c *Client) pull(repo string) []string { return []string{"repository:" + c.name(repo) + ":pull"} }
func (c *Client) push(repo string) []string {
	return []string{"repository:" + c.name(repo) + ":pull,push"}
}
func (c *Client) remove(repo string) []string {
	return []string{"repository:" + c.name(repo) + ":delete,pull"}
}
