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
	// ordinaryMemory is how long a project is known to be an ordinary one without a new request. proxyMemory
	// is the same for a proxy cache or a missing project, which may be replaced or created at any time.
	ordinaryMemory = 10 * time.Minute
	proxyMemory    = time.Second
	// maxProjectKinds bounds the cache.
	maxProjectKinds = 10_000
)

// projectKind is Harbor's last answer about a project.
type projectKind struct {
	proxy bool
	until time.Time
}

// InProxyCache reports whether a repository was last found in a proxy-cache project of Harbor. It sends no
// request.
func (c *Client) InProxyCache(repo string) bool {
	project, _, err := c.harborProject(repo)
	c.mu.Lock()
	defer c.mu.Unlock()
	return err == nil && c.kinds[project].proxy
}

// readsTags reports whether a request makes a proxy cache contact its upstream registry.
func (c *Client) readsTags(in call) bool {
	what, v2 := strings.CutPrefix(in.path, c.path(in.repo))
	return v2 && in.repo != "" && (in.method == http.MethodGet || in.method == http.MethodHead) &&
		(strings.HasPrefix(what, "/tags/") || strings.HasPrefix(what, "/manifests/") && !ValidDigest(in.ref))
}

// checkProxyCache returns ErrProxyCache for a request that would read tags of a proxy cache. It asks Harbor
// from time to time for each project.
func (c *Client) checkProxyCache(ctx context.Context, in call) error {
	if !c.harbor || !c.readsTags(in) {
		return nil
	}
	project, _, err := c.harborProject(in.repo)
	if err != nil {
		return err
	}
	c.mu.Lock()
	kind := c.kinds[project]
	c.mu.Unlock()
	if !time.Now().Before(kind.until) {
		if kind, err = c.projectKind(ctx, in, project); err != nil {
			return err
		}
		c.mu.Lock()
		if len(c.kinds) >= maxProjectKinds {
			clear(c.kinds)
		}
		c.kinds[project] = kind
		c.mu.Unlock()
	}
	if !kind.proxy {
		return nil
	}
	return &Error{
		Op:         string(in.op),
		Repository: in.repo,
		Reference:  in.ref,
		Message:    "project " + project + " is a proxy cache",
		kind:       ErrProxyCache,
	}
}

// forgetKind drops the cached kind of a repository's project.
func (c *Client) forgetKind(repo string) {
	if project, _, err := c.harborProject(repo); err == nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.kinds, project)
	}
}

// projectKind asks Harbor for the kind of a project. A project that this account may not read counts as an
// ordinary one.
func (c *Client) projectKind(ctx context.Context, about call, project string) (projectKind, error) {
	in := call{
		op:     about.op,
		repo:   about.repo,
		ref:    about.ref,
		method: http.MethodGet,
		api:    true,
		path:   harborAPI + "/projects/" + url.PathEscape(project),
		header: http.Header{"X-Is-Resource-Name": {"true"}},
		want:   []int{http.StatusOK},
	}
	var answer struct {
		Upstream int64 `json:"registry_id"`
	}
	resp, err := c.do(ctx, in)
	if err == nil {
		err = c.decode(ctx, in, resp, &answer)
	}
	var e *Error
	switch {
	case answer.Upstream > 0:
		return projectKind{proxy: true, until: time.Now().Add(proxyMemory)}, nil
	case errors.Is(err, ErrNotFound):
		return projectKind{until: time.Now().Add(proxyMemory)}, nil
	case err != nil && (!errors.As(err, &e) || errors.Is(err, ErrUnavailable) || errors.Is(err, ErrTooMany) ||
		!e.NextLogin.IsZero()):
		return projectKind{}, err
	}
	return projectKind{until: time.Now().Add(ordinaryMemory)}, nil
}
