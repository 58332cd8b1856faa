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
	readsRepository := isRegistryAPI && req.repo != "" && req.isRead()
	if !readsRepository {
		return false
	}

	if strings.HasPrefix(subpath, "/tags/") {
		return true
	}
	return strings.HasPrefix(subpath, "/manifests/") && !ValidDigest(req.ref)
}

// checkProxyCache returns ErrProxyCache for a request that would read tags in a proxy-cache project.
func (c *Client) checkProxyCache(ctx context.Context, req call) error {
	if !c.isHarbor || !c.readsTags(req) {
		return nil
	}
	project, _, err := c.splitProject(req.repo)
	if err != nil {
		return err
	}

	kind, err := c.kindOfProject(ctx, req, project)
	if err != nil {
		return err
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

// kindOfProject returns the cached kind of a project. If that is missing or has expired, it asks Harbor, and caches
// the answer. original is the request that needs the answer, and is named in errors.
func (c *Client) kindOfProject(ctx context.Context, original call, project string) (projectKind, error) {
	c.mu.Lock()
	cached, ok := c.projectKinds[project]
	c.mu.Unlock()
	if ok && time.Now().Before(cached.expires) {
		return cached, nil
	}

	kind, err := c.fetchProjectKind(ctx, original, project)
	if err != nil {
		return projectKind{}, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.projectKinds) >= maxProjectKinds {
		clear(c.projectKinds)
	}
	c.projectKinds[project] = kind
	return kind, nil
}

// forgetProjectKind drops the cached kind of a repository's project.
func (c *Client) forgetProjectKind(repo string) {
	if project, _, err := c.splitProject(repo); err == nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.projectKinds, project)
	}
}

// fetchProjectKind asks Harbor whether a project is a proxy cache, and decides how long the answer is valid.
func (c *Client) fetchProjectKind(ctx context.Context, original call, project string) (projectKind, error) {
	isProxyCache, err := c.hasUpstreamRegistry(ctx, original, project)
	isMissing := errors.Is(err, ErrNotFound)
	if isProxyCache || isMissing {
		return projectKind{isProxyCache: isProxyCache, expires: time.Now().Add(proxyOrMissingKindTTL)}, nil
	}
	if err != nil && isTransientError(err) {
		return projectKind{}, err
	}

	// The project is ordinary, or counts as ordinary because the account can't read it.
	return projectKind{expires: time.Now().Add(ordinaryKindTTL)}, nil
}

// hasUpstreamRegistry reads a project from Harbor's API, and reports whether it has an upstream registry. Only a
// proxy cache has one.
func (c *Client) hasUpstreamRegistry(ctx context.Context, original call, project string) (bool, error) {
	req := call{
		op:         original.op,
		repo:       original.repo,
		ref:        original.ref,
		method:     http.MethodGet,
		basicAuth:  true,
		path:       harborAPI + "/projects/" + url.PathEscape(project),
		header:     http.Header{"X-Is-Resource-Name": {"true"}}, // Harbor would take a name of digits for an ID.
		okStatuses: []int{http.StatusOK},
	}
	resp, err := c.do(ctx, req)
	if err != nil {
		return false, err
	}

	var answer struct {
		Upstream int64 `json:"registry_id"`
	}
	err = c.decodeJSON(ctx, req, resp, &answer)
	return answer.Upstream > 0, err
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
