package registry

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// A proxy-cache project of Harbor caches the images of an upstream registry. Whenever a client reads a tag or
// lists tags in such a project, Harbor contacts the upstream registry, and then downloads the image or deletes
// its own copy. Nothing can be pushed into the project either. So this client never reads tags there, and
// returns ErrProxyCache instead. Reads by digest are allowed, because Harbor answers them itself.

const (
	// ordinaryKindTTL is how long the client remembers that a project is not a proxy cache.
	ordinaryKindTTL = 10 * time.Minute
	// proxyOrMissingKindTTL is how long the client remembers that a project is a proxy cache or is missing. That time
	// is short, because such a project may be replaced or created at any time.
	proxyOrMissingKindTTL = time.Second
	// maxProjectKinds limits the size of the cache. When the cache is full, it is emptied.
	maxProjectKinds = 10_000
)

// projectKind is a cache entry that records whether a Harbor project is a proxy cache.
type projectKind struct {
	isProxyCache bool
	expires      time.Time
}

// InProxyCache reports whether a repository's Harbor project was a proxy cache when the client last checked.
// It sends no request.
func (c *Client) InProxyCache(repo string) bool {
	project, _, err := c.splitProject(repo)
	c.mu.Lock()
	defer c.mu.Unlock()
	return err == nil && c.projectKinds[project].isProxyCache
}

// readsTags reports whether a request lists tags or reads a manifest by tag. Such a request makes a proxy
// cache contact its upstream registry.
func (c *Client) readsTags(req call) bool {
	subpath, isRegistryAPI := strings.CutPrefix(req.path, c.repoPath(req.repo))
	isRead := req.method == http.MethodGet || req.method == http.MethodHead
	if !isRegistryAPI || req.repo == "" || !isRead {
		return false
	}

	if strings.HasPrefix(subpath, "/tags/") {
		return true
	}
	return strings.HasPrefix(subpath, "/manifests/") && !ValidDigest(req.ref)
}

// checkProxyCache returns ErrProxyCache for a request that would read tags in a proxy-cache project. It asks
// Harbor for the kind of the project if that is not cached, or if the cache entry has expired.
func (c *Client) checkProxyCache(ctx context.Context, req call) error {
	if !c.isHarbor || !c.readsTags(req) {
		return nil
	}
	project, _, err := c.splitProject(req.repo)
	if err != nil {
		return err
	}

	c.mu.Lock()
	kind := c.projectKinds[project]
	c.mu.Unlock()
	if !time.Now().Before(kind.expires) { // a missing entry has the zero time, so it counts as expired
		if kind, err = c.fetchProjectKind(ctx, req, project); err != nil {
			return err
		}
		c.mu.Lock()
		if len(c.projectKinds) >= maxProjectKinds {
			clear(c.projectKinds)
		}
		c.projectKinds[project] = kind
		c.mu.Unlock()
	}

	if !kind.isProxyCache {
		return nil
	}
	return &Error{
		Op:         string(req.op),
		Repository: req.repo,
		Reference:  req.ref,
		Message:    "project " + project + " is a proxy cache",
		kind:       ErrProxyCache,
	}
}

// forgetProjectKind drops the cached kind of a repository's project.
func (c *Client) forgetProjectKind(repo string) {
	if project, _, err := c.splitProject(repo); err == nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.projectKinds, project)
	}
}

// fetchProjectKind asks Harbor whether a project is a proxy cache. A project that the account may not read
// counts as an ordinary project. original is the request that needs the answer, and is named in errors.
func (c *Client) fetchProjectKind(ctx context.Context, original call, project string) (projectKind, error) {
	req := call{
		op:         original.op,
		repo:       original.repo,
		ref:        original.ref,
		method:     http.MethodGet,
		basicAuth:  true,
		path:       harborAPI + "/projects/" + url.PathEscape(project),
		header:     http.Header{"X-Is-Resource-Name": {"true"}}, // a name of digits is not a project's ID
		okStatuses: []int{http.StatusOK},
	}
	var answer struct {
		Upstream int64 `json:"registry_id"` // Only a proxy cache has an upstream registry.
	}
	resp, err := c.do(ctx, req)
	if err == nil {
		err = c.decodeJSON(ctx, req, resp, &answer)
	}

	switch {
	case answer.Upstream > 0:
		return projectKind{isProxyCache: true, expires: time.Now().Add(proxyOrMissingKindTTL)}, nil
	case errors.Is(err, ErrNotFound):
		return projectKind{expires: time.Now().Add(proxyOrMissingKindTTL)}, nil // The project is missing, so check again soon.
	case err != nil && isTransientError(err):
		return projectKind{}, err
	}

	// The project is ordinary, or counts as ordinary because it can't be read.
	return projectKind{expires: time.Now().Add(ordinaryKindTTL)}, nil
}

// isTransientError reports whether a request for a project has failed for a reason that is unrelated to the project,
// such as an outage, a rate limit or a refused login. err must not be nil.
func isTransientError(err error) bool {
	var e *Error
	if !errors.As(err, &e) {
		return true
	}
	isLoginRefused := !e.NextLogin.IsZero()
	return errors.Is(err, ErrUnavailable) || errors.Is(err, ErrTooMany) || isLoginRefused
}
