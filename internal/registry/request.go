package registry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
)

// A request is described by a call, and passes through these layers:
//
//   - Client.do checks the repository's name, obeys the rate limit, and tries again after a broken connection.
//   - Client.sendWithLogin makes sure that the registry accepts the credentials.
//   - Client.send asks Config.MayWrite, follows redirects, and turns an unexpected status into an *Error.
//   - A transport of the authenticator adds the token or the password.
//   - The transport outbound cancels a request that makes no progress.
//
// Four functions in request_errors.go build the error of a failed request:
//
//   - responseError, for an error status of the registry.
//   - storageError, for an error status of the storage to which the registry redirects.
//   - invalidResponse, for a successful response that can't be used.
//   - requestError, for everything else.

const (
	// maxErrorBytes limits how much of the body of an error response is read.
	maxErrorBytes = 64 << 10
	// maxListBytes limits the size of a JSON response that is read into memory at once.
	maxListBytes = 8 << 20
	// maxRedirects is the maximum number of redirects that one request follows.
	maxRedirects = 5
	// connectionTries is how often a request is sent if its connection keeps breaking.
	connectionTries = 3
	// maxRetryAfter is the longest Retry-After that is reported. Longer values are reduced to it.
	maxRetryAfter = 24 * time.Hour
	// maxDrainBytes limits how much of an unneeded body is read so that its connection can be reused.
	maxDrainBytes = 4 << 10
)

// call describes one request to the registry. Client.do sends it.
type call struct {
	// op, repo and ref describe the request in errors. repo is the caller's name of the repository, and ref is a tag
	// or a digest. Both may be empty.
	op        Operation
	repo, ref string

	method string
	// path is the escaped path, including the query.
	path   string
	header http.Header
	// body returns a new reader of the body for each attempt. bodySize is the size of the body.
	body     func() io.Reader
	bodySize int64

	// scopes are the rights that the token must grant, such as "repository:app/web:pull". They are ignored if
	// basicAuth is true.
	scopes []string
	// basicAuth sends the credentials themselves in place of a token, as Harbor's API requires.
	basicAuth bool

	// okStatuses are the statuses that mean success.
	okStatuses []int
	// needsNewLogin forces a new login before the request, because an older token does not prove that the
	// credentials are still valid.
	needsNewLogin bool
	// noRetry prevents the request from being repeated when the connection breaks.
	noRetry bool
	// extraTimeout is the time that the response may take in addition to the header timeout.
	extraTimeout time.Duration
}

// isRead reports whether the request changes nothing.
func (req call) isRead() bool { return req.method == http.MethodGet || req.method == http.MethodHead }

// do sends a request, and returns a response that has one of req.okStatuses, or an error. The caller must
// close the response's body. do logs in if necessary, follows the redirects of reads, and repeats the request
// a few times if the connection breaks.
func (c *Client) do(ctx context.Context, req call) (*http.Response, error) {
	if err := c.checkCall(ctx, req); err != nil {
		return nil, err
	}

	for try := 1; ; try++ {
		if err := c.rateLimit.check(req, c.nameIfRenamed(req.repo)); err != nil {
			return nil, err
		}

		resp, err := c.sendWithLogin(ctx, req)
		c.rateLimit.record(req, err)
		if err == nil {
			return resp, nil
		}

		// Report the cancellation instead of err, because err may be misleading: a refusal may not have been
		// examined completely. In Harbor, a missing project would then look like a wrong password.
		if ctx.Err() != nil {
			return nil, canceledError(req.op, ctx)
		}

		if !retryMayHelp(err) || req.noRetry || try == connectionTries {
			return nil, err
		}

		c.log.Debug("registry connection broke; trying again", "op", req.op, "error", err)
		if err := wait.For(ctx, retryPause(try)); err != nil {
			return nil, canceledError(req.op, ctx)
		}
	}
}

// checkCall returns an error if req must not be sent because of its repository.
func (c *Client) checkCall(ctx context.Context, req call) error {
	if err := c.checkName(req); err != nil {
		return err
	}
	// Harbor requires a name of the form PROJECT/NAME.
	if c.isHarbor && req.repo != "" {
		if _, _, err := c.splitProject(req.repo); err != nil {
			return err
		}
	}
	// Reading tags in a proxy-cache project would make Harbor contact its upstream registry.
	return c.checkProxyCache(ctx, req)
}

// retryMayHelp reports whether a request got no response because its connection broke.
func retryMayHelp(err error) bool {
	var e *Error
	if !errors.As(err, &e) {
		return false
	}
	hasNoResponse := e.Status == 0 && e.cause != nil
	return hasNoResponse && isBrokenConnection(e)
}

// retryPause returns how long to wait after the given attempt of a request, counted from 1.
func retryPause(try int) time.Duration {
	return time.Duration(try*try) * 100 * time.Millisecond
}

// isBrokenConnection reports whether a request without a response has failed because its connection broke, so
// that an immediate retry may help. An error with a kind has another known cause. A request that hung is not
// retried, because it has already taken long enough.
func isBrokenConnection(e *Error) bool {
	return e.kind == nil && !errors.Is(e.cause, ErrHangs)
}

// send sends a request once, and follows the redirects of a read. It returns a response that has one of
// req.okStatuses, or an error.
func (c *Client) send(ctx context.Context, req call) (*http.Response, error) {
	done, err := c.beginWrite(ctx, req)
	if err != nil {
		return nil, err
	}
	defer done()

	trace := &requestTrace{extraTimeout: min(req.extraTimeout, c.commitTimeout)}
	ctx = context.WithValue(ctx, traceKey{}, trace)
	transport, err := c.transportFor(ctx, req)
	if err != nil {
		return nil, c.requestError(ctx, req, trace, err)
	}
	target, err := c.registryURL(req.path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", req.op, err)
	}
	return c.followRedirects(ctx, req, trace, transport, target)
}

// followRedirects sends req to target, and then to the target of each redirect, until it gets another response.
func (c *Client) followRedirects(ctx context.Context, req call, trace *requestTrace, transport http.RoundTripper,
	target *url.URL) (*http.Response, error) {
	for hop := 0; ; hop++ {
		resp, err := transport.RoundTrip(req.httpRequest(ctx, target))
		if err != nil {
			if target.Host != c.baseURL.Host {
				err = &RedirectError{Host: target.Host, Err: err}
			}
			return nil, c.requestError(ctx, req, trace, err)
		}
		if slices.Contains(req.okStatuses, resp.StatusCode) {
			return resp, nil
		}

		if !isRedirect(resp) {
			if c.isStorageURL(req, target) {
				return nil, c.storageError(req, resp, target.Host)
			}
			return nil, c.responseError(req, resp)
		}

		resp.Body.Close()
		if !req.isRead() {
			// A redirect of a write shows that the configured URL is wrong.
			return nil, c.requestError(ctx, req, trace, c.auth.creds.secrets.redirectError(resp))
		}
		if hop == maxRedirects {
			return nil, c.requestError(ctx, req, trace,
				fmt.Errorf("more than %d redirects: %w", maxRedirects, ErrInvalid))
		}
		target, transport, err = c.redirectTarget(target, resp, transport)
		if err != nil {
			return nil, c.requestError(ctx, req, trace, err)
		}
	}
}

// isStorageURL reports whether target, to which req was sent, belongs to the registry's storage.
func (c *Client) isStorageURL(req call, target *url.URL) bool {
	if target.Host != c.baseURL.Host {
		return true
	}

	// The storage may also be behind the registry's own host. The client adds no query when it reads a blob, so a
	// query shows that a redirect has led to a signed URL of the storage.
	isBlobRead := req.op == OpGetBlob || req.op == OpStatBlob
	return isBlobRead && target.RawQuery != ""
}

// cleanupKey is the context key that ForCleanup sets.
type cleanupKey struct{}

// ForCleanup returns a context whose requests skip the check of Config.MayWrite. An agent uses it to remove
// its own tags from a repository that it may no longer change.
func ForCleanup(ctx context.Context) context.Context {
	return context.WithValue(ctx, cleanupKey{}, true)
}

// beginWrite asks Config.MayWrite for permission if req changes something, and returns ErrShadow if that is
// refused. The caller must call done after the request. Reads, and the requests of a context from ForCleanup,
// are always allowed.
func (c *Client) beginWrite(ctx context.Context, req call) (done func(), err error) {
	isCleanup := ctx.Value(cleanupKey{}) != nil
	if c.mayWrite == nil || isCleanup || req.isRead() {
		return func() {}, nil
	}

	done, ok := c.mayWrite(req.repo)
	if !ok {
		return nil, &Error{
			Op:         string(req.op),
			Repository: req.repo,
			Reference:  req.ref,
			kind:       ErrShadow,
			Message:    "the agent is in shadow mode or waits for a restore, and does not change this",
		}
	}
	return done, nil
}

// transportFor returns the transport that authenticates req, with the password or with a token.
func (c *Client) transportFor(ctx context.Context, req call) (http.RoundTripper, error) {
	if req.basicAuth {
		return c.auth.basicTransport()
	}
	return c.auth.sessionTransport(ctx, req.scopes)
}

func isRedirect(resp *http.Response) bool {
	switch resp.StatusCode {
	case http.StatusMovedPermanently, http.StatusFound, http.StatusSeeOther, http.StatusTemporaryRedirect,
		http.StatusPermanentRedirect:
		return true
	}
	return false
}

// redirectTarget returns the URL to which resp redirects a read, and the transport for the next request. If
// that URL is on another host, such as an object storage, the returned transport sends no credentials. That
// also applies to all further redirects of the request.
func (c *Client) redirectTarget(from *url.URL, resp *http.Response,
	transport http.RoundTripper) (*url.URL, http.RoundTripper, error) {
	location, err := from.Parse(resp.Header.Get("Location"))
	if err != nil || location.Host == "" {
		return nil, nil, fmt.Errorf("redirect to %q: %w", c.clean(redactURL(resp.Header.Get("Location"))),
			ErrInvalid)
	}

	if location.Host == c.baseURL.Host {
		if location.Scheme != c.baseURL.Scheme {
			return nil, nil, c.auth.creds.secrets.redirectError(resp)
		}
		return location, transport, nil
	}

	if err := c.checkOtherHost(location); err != nil {
		return nil, nil, err
	}
	// Drop any credentials in the URL, and use the transport that adds none.
	location.User = nil
	return location, c.auth.outbound, nil
}

// checkOtherHost returns an error if a redirect to location, which is not on the registry's host, is unsafe.
func (c *Client) checkOtherHost(location *url.URL) error {
	// Another host must use https, unless the registry itself uses plain http.
	isSecure := location.Scheme == "https"
	staysPlain := location.Scheme == "http" && c.baseURL.Scheme == "http"
	if !isSecure && !staysPlain {
		return fmt.Errorf("redirect from https to %s://%s is not followed: %w",
			c.clean(location.Scheme), c.clean(location.Host), ErrInvalid)
	}
	if addr, err := netip.ParseAddr(location.Hostname()); err == nil && isForbiddenAddr(addr) {
		return fmt.Errorf("redirect to %s is not followed: %w", addr, ErrInvalid)
	}
	return nil
}

// httpRequest builds the HTTP request that sends the call to target.
func (req call) httpRequest(ctx context.Context, target *url.URL) *http.Request {
	httpReq := (&http.Request{
		Method:     req.method,
		URL:        target,
		Host:       target.Host,
		Header:     req.header.Clone(),
		Proto:      "HTTP/1.1",
		ProtoMajor: 1,
		ProtoMinor: 1,
		Body:       http.NoBody,
	}).WithContext(ctx)

	if httpReq.Header == nil {
		httpReq.Header = http.Header{}
	}

	if req.bodySize > 0 {
		// Body is only a stand-in. The innermost transport takes a new body from GetBody for each attempt,
		// because a request may be repeated with a renewed token.
		httpReq.ContentLength = req.bodySize
		httpReq.Body = io.NopCloser(strings.NewReader(""))
		httpReq.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(req.body()), nil }
	}
	return httpReq
}

// registryURL returns the URL of a path at the configured registry. The path may come from a Location header
// (see upload.setLocation), so it is refused if it names a host or a scheme.
func (c *Client) registryURL(path string) (*url.URL, error) {
	u, err := url.Parse(path)
	isPath := err == nil && u.Host == "" && u.Scheme == "" && strings.HasPrefix(path, "/")
	if !isPath {
		return nil, fmt.Errorf("request path %q: %w", c.clean(redactURL(path)), ErrInvalid)
	}
	u.Scheme = c.baseURL.Scheme
	u.Host = c.baseURL.Host
	return u, nil
}

// isHTML reports whether the headers belong to a web page, such as a login page, and not to a registry's
// response. Quay also uses the HTML content type for its own responses, but these have the headers of a
// registry.
func isHTML(h http.Header) bool {
	registryHeaders := []string{"Docker-Distribution-Api-Version", "Docker-Content-Digest", "Docker-Upload-Uuid"}
	for _, name := range registryHeaders {
		if h.Get(name) != "" {
			return false
		}
	}
	return strings.HasPrefix(strings.ToLower(h.Get("Content-Type")), "text/html")
}

// retryAfter parses the Retry-After header, which contains seconds or a date. It returns 0 if the header is
// missing or invalid.
func retryAfter(h http.Header) time.Duration {
	value := h.Get("Retry-After")
	if value == "" {
		return 0
	}

	var d time.Duration
	if seconds, err := strconv.ParseInt(value, 10, 32); err == nil {
		d = time.Duration(seconds) * time.Second
	} else if when, err := http.ParseTime(value); err == nil {
		d = time.Until(when).Round(time.Second)
	}
	return min(max(d, 0), maxRetryAfter)
}

// readAll reads the body of a response and closes it. It returns ErrInvalid if the body has more than limit
// bytes.
func (c *Client) readAll(ctx context.Context, req call, resp *http.Response, limit int64) ([]byte, error) {
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, limit+1))
	if err != nil {
		return nil, c.requestError(ctx, req, &requestTrace{}, err)
	}
	if int64(len(body)) > limit {
		return nil, req.invalidResponse(resp, fmt.Sprintf("the answer exceeds %d bytes", limit))
	}
	return body, nil
}

// decodeJSON decodes the body of a response into the value that into points to, and closes the body.
func (c *Client) decodeJSON(ctx context.Context, req call, resp *http.Response, into any) error {
	body, err := c.readAll(ctx, req, resp, maxListBytes)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(body, into); err != nil {
		return req.invalidResponse(resp, "the answer is not valid JSON: "+c.clean(err.Error()))
	}
	return nil
}

// closeBody closes the body of a response. It first reads a short rest of the body, so that the connection can
// be reused.
func closeBody(resp *http.Response) {
	_, _ = io.CopyN(io.Discard, resp.Body, maxDrainBytes)
	resp.Body.Close()
}
