package registry

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// In a proxy-cache project, Harbor contacts its upstream registry whenever a client reads a tag or lists
// tags, and then downloads the image or deletes its copy. Nothing can be pushed there either. So this client
// reads no tags there, and returns ErrProxyCache instead. Reads by digest are answered by Harbor itself.

const (
	// ordinaryKindTTL is how long a project is known to be an ordinary one without a new request. proxyKindTTL
	// is the same for a proxy cache or a missing project, which may be replaced or created at any time.
	ordinaryKindTTL = 10 * time.Minute
	proxyKindTTL    = time.Second
	// maxProjectKinds bounds the cache.
	maxProjectKinds = 10_000
)

// projectKind is Harbor's last answer about a project.
type projectKind struct {
	isProxyCache bool
	expires      time.Time
}

// InProxyCache reports whether a repository was last found in a proxy-cache project of Harbor. It sends no
// request.
func (c *Client) InProxyCache(repo string) bool {
	project, _, err := c.splitProject(repo)
	c.mu.Lock()
	defer c.mu.Unlock()
	return err == nil && c.projectKinds[project].isProxyCache
}

// readsTags reports whether a request makes a proxy cache contact its upstream registry.
func (c *Client) readsTags(req call) bool {
	what, v2 := strings.CutPrefix(req.path, c.repoPath(req.repo))
	return v2 && req.repo != "" && (req.method == http.MethodGet || req.method == http.MethodHead) &&
		(strings.HasPrefix(what, "/tags/") || strings.HasPrefix(what, "/manifests/") && !ValidDigest(req.ref))
}

// checkProxyCache returns ErrProxyCache for a request that would read tags of a proxy cache. It asks Harbor
// from time to time for each project.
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
	if !time.Now().Before(kind.expires) {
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

// fetchProjectKind asks Harbor for the kind of a project. A project that this account may not read counts as an
// ordinary one.
func (c *Client) fetchProjectKind(ctx context.Context, original call, project string) (projectKind, error) {
	req := call{
		op:         original.op,
		repo:       original.repo,
		ref:        original.ref,
		method:     http.MethodGet,
		basicAuth:  true,
		path:       harborAPI + "/projects/" + url.PathEscape(project),
		header:     http.Header{"X-Is-Resource-Name": {"true"}},
		okStatuses: []int{http.StatusOK},
	}
	var answer struct {
		Upstream int64 `json:"registry_id"`
	}
	resp, err := c.do(ctx, req)
	if err == nil {
		err = c.decodeJSON(ctx, req, resp, &answer)
	}
	var e *Error
	switch {
	case answer.Upstream > 0:
		return projectKind{isProxyCache: true, expires: time.Now().Add(proxyKindTTL)}, nil
	case errors.Is(err, ErrNotFound):
		return projectKind{expires: time.Now().Add(proxyKindTTL)}, nil
	case err != nil && (!errors.As(err, &e) || errors.Is(err, ErrUnavailable) || errors.Is(err, ErrTooMany) ||
		!e.NextLogin.IsZero()):
		return projectKind{}, err
	}
	return projectKind{expires: time.Now().Add(ordinaryKindTTL)}, nil
}
