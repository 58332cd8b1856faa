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
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/text/wording"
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
// Four functions build the error of a failed request: responseError for an error status of the registry, storageError
// for one of the storage to which it redirects, invalidResponse for a successful response that can't be used, and
// requestError for everything else.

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

// do sends a request, and returns a response that has one of req.okStatuses, or an error. The caller must
// close the response's body. do logs in if necessary, follows the redirects of reads, and repeats the request
// a few times if the connection breaks.
func (c *Client) do(ctx context.Context, req call) (*http.Response, error) {
	if err := c.checkName(req); err != nil {
		return nil, err
	}
	// Harbor requires a name of the form PROJECT/NAME.
	if c.isHarbor && req.repo != "" {
		if _, _, err := c.splitProject(req.repo); err != nil {
			return nil, err
		}
	}
	// Reading tags in a proxy-cache project would make Harbor contact its upstream registry.
	if err := c.checkProxyCache(ctx, req); err != nil {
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
			// The cancellation may have prevented a refusal from being read or examined completely. In Harbor,
			// a missing project would then look like a wrong password.
			return nil, canceledError(req.op, ctx)
		}

		var e *Error
		hasNoResponse := errors.As(err, &e) && e.Status == 0 && e.cause != nil
		if !hasNoResponse || !isBrokenConnection(e) {
			return nil, err
		}
		if req.noRetry || try == connectionTries {
			return nil, err
		}

		c.log.Debug("registry connection broke; trying again", "op", req.op, "error", err)
		if err := wait.For(ctx, retryPause(try)); err != nil {
			return nil, canceledError(req.op, ctx)
		}
	}
}

// retryPause returns how long to wait after the given attempt of a request, counted from 1.
func retryPause(try int) time.Duration {
	return time.Duration(try*try) * 100 * time.Millisecond
}

// isBrokenConnection reports whether a request without a response has failed because its connection broke, so
// that an immediate retry may help. A request that hung is not retried, because it has already taken long
// enough.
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

	for hop := 0; ; hop++ {
		resp, err := transport.RoundTrip(req.request(ctx, target))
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
			// The error comes from the storage if the request went to another host, or to a signed URL. A
			// signed URL is a blob request with a query, which the registry's own proxy may pass on to the
			// storage.
			isBlobRead := req.op == OpGetBlob || req.op == OpStatBlob
			isSignedURL := isBlobRead && target.RawQuery != ""
			if target.Host != c.baseURL.Host || isSignedURL {
				return nil, c.storageError(req, resp, target.Host)
			}
			return nil, c.responseError(req, resp)
		}

		resp.Body.Close()
		if req.method != http.MethodGet && req.method != http.MethodHead {
			return nil, c.requestError(ctx, req, trace, c.auth.creds.secrets.redirectError(resp))
		}
		if hop == maxRedirects {
			return nil, c.requestError(ctx, req, trace,
				fmt.Errorf("more than %d redirects: %w", maxRedirects, ErrInvalid))
		}
		if target, transport, err = c.redirectTarget(target, resp, transport); err != nil {
			return nil, c.requestError(ctx, req, trace, err)
		}
	}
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
	isRead := req.method == http.MethodGet || req.method == http.MethodHead
	if c.mayWrite == nil || ctx.Value(cleanupKey{}) != nil || isRead {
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

	// Another host must use https, unless the registry itself uses plain http.
	isSecure := location.Scheme == "https"
	staysPlain := location.Scheme == "http" && c.baseURL.Scheme == "http"
	if !isSecure && !staysPlain {
		return nil, nil, fmt.Errorf("redirect from https to %s://%s is not followed: %w",
			c.clean(location.Scheme), c.clean(location.Host), ErrInvalid)
	}
	if addr, err := netip.ParseAddr(location.Hostname()); err == nil && isForbiddenAddr(addr) {
		return nil, nil, fmt.Errorf("redirect to %s is not followed: %w", addr, ErrInvalid)
	}

	location.User = nil
	return location, c.auth.outbound, nil
}

// request builds the HTTP request that sends the call to target.
func (req call) request(ctx context.Context, target *url.URL) *http.Request {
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

// requestError converts err into the error of req, for a failure other than an error response to req itself.
// Examples are a broken connection, a failed login and a body that can't be read.
//
// trace provides the Retry-After of a response of the token service. Callers without a trace pass an empty
// one.
func (c *Client) requestError(ctx context.Context, req call, trace *requestTrace, err error) error {
	if ctx.Err() != nil {
		return canceledError(req.op, ctx)
	}

	// If err is already an *Error, it comes from the login for this request. Return a copy that names this
	// request. Only the error of a refused password, which has a NextLogin, stays the same for all requests.
	var loginErr *Error
	if errors.As(err, &loginErr) {
		regErr := *loginErr
		if regErr.NextLogin.IsZero() {
			regErr.Op = string(req.op)
			regErr.Repository = req.repo
			regErr.Reference = req.ref
		}
		return &regErr
	}

	regErr := &Error{
		Op:         string(req.op),
		Repository: req.repo,
		Reference:  req.ref,
		Message:    c.clean(c.describeNoResponse(err)),
		cause:      err,
	}

	c.addTokenServiceDetails(regErr, err)
	if regErr.Status != 0 {
		regErr.RetryAfter = trace.retryAfter
	}

	for _, kind := range []error{ErrInvalid, ErrUnauthorized} {
		if errors.Is(err, kind) {
			regErr.kind = kind
		}
	}
	return regErr
}

// describeNoResponse returns the message for a request that got no response. To find out how to log in,
// go-containerregistry tries both https and http, and joins the two errors into one text. outbound sends both
// requests to the configured URL, so the first error is enough. Its URL is corrected to the configured scheme.
func (c *Client) describeNoResponse(err error) string {
	var urlErr *url.Error
	if !errors.As(err, &urlErr) || urlErr.Op == "parse" {
		return wording.Of(err)
	}

	first := *urlErr
	if path, ok := strings.CutPrefix(first.URL, "https://"+c.baseURL.Host+"/"); ok {
		first.URL = c.baseURL.Scheme + "://" + c.baseURL.Host + "/" + path
	}
	return wording.Of(&first)
}

// canceledError returns the error of an operation whose context has ended. It wraps the context's error and
// its cause.
func canceledError(op Operation, ctx context.Context) error {
	if cause := context.Cause(ctx); cause != ctx.Err() {
		return fmt.Errorf("%s: %w: %w", op, ctx.Err(), cause)
	}
	return fmt.Errorf("%s: %w", op, ctx.Err())
}

// digestInText matches a digest within a message.
var digestInText = regexp.MustCompile(`sha512:[a-f0-9]{128}|sha256:[a-f0-9]{64}`)

// responseError returns the error for a response that does not have one of req.okStatuses. It closes the body.
func (c *Client) responseError(req call, resp *http.Response) *Error {
	defer resp.Body.Close()
	regErr := &Error{
		Op:           string(req.op),
		Repository:   req.repo,
		registryName: c.nameIfRenamed(req.repo),
		Reference:    req.ref,
		Status:       resp.StatusCode,
		RetryAfter:   retryAfter(resp.Header),
		hasChallenge: resp.Header.Get("WWW-Authenticate") != "",
		isRead:       req.method == http.MethodGet || req.method == http.MethodHead,
		sentPassword: strings.HasPrefix(resp.Request.Header.Get("Authorization"), "Basic "),
	}
	if req.method == http.MethodPost && !req.basicAuth && regErr.Status == http.StatusNotFound {
		// A 404 for the start of an upload means that the registry does not create the repository. For a read,
		// the same status only means that nothing was pushed yet.
		regErr.kind = ErrNoRepository
	}

	body, err := io.ReadAll(io.LimitReader(resp.Body, maxErrorBytes))
	if err != nil && len(body) == 0 {
		return regErr
	}

	var payload struct {
		Errors []struct {
			Code    string          `json:"code"`
			Message string          `json:"message"`
			Detail  json.RawMessage `json:"detail"`
		} `json:"errors"`
	}
	if json.Unmarshal(body, &payload) != nil || len(payload.Errors) == 0 {
		regErr.Message = c.plainMessage(resp, body)
		return regErr
	}

	regErr.Code = c.clean(payload.Errors[0].Code)
	regErr.Message = c.registryMessage(regErr.Code, payload.Errors[0].Message, payload.Errors[0].Detail)
	// Harbor says that the project is a proxy cache. The cached kind of the project may be out of date, so
	// drop it.
	if c.isHarbor && req.repo != "" && errors.Is(regErr, ErrProxyCache) {
		c.forgetProjectKind(req.repo)
	}

	// If any entry reports missing content, that becomes the error, and the digests of all such entries are
	// collected.
	for _, entry := range payload.Errors {
		if entry.Code != codeManifestBlobUnknown {
			continue
		}
		if regErr.Code != entry.Code {
			regErr.Code = entry.Code
			regErr.Message = c.registryMessage(entry.Code, entry.Message, entry.Detail)
		}
		for _, digest := range digestInText.FindAllString(string(entry.Detail)+" "+entry.Message, -1) {
			if !slices.Contains(regErr.Missing, digest) {
				regErr.Missing = append(regErr.Missing, digest)
			}
		}
	}
	return regErr
}

// storageCode matches the error code in a response of S3 and of similar services.
var storageCode = regexp.MustCompile(`<Code>([A-Za-z]{1,64})</Code>`)

// storageError is like responseError, for a response from the storage to which the registry has redirected. It
// keeps only the error code from the body, because the rest may repeat the signed URL.
func (c *Client) storageError(req call, resp *http.Response, host string) *Error {
	defer resp.Body.Close()

	summary := fmt.Sprintf("status %d", resp.StatusCode)
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxErrorBytes)) // If the read fails, the status is enough.
	if m := storageCode.FindSubmatch(body); m != nil {
		summary += " " + string(m[1])
	}

	cause := &RedirectError{Host: clean(host), Err: errors.New(summary)}
	e := &Error{
		Op:           string(req.op),
		Repository:   req.repo,
		registryName: c.nameIfRenamed(req.repo),
		Reference:    req.ref,
		Status:       resp.StatusCode,
		Message:      cause.Error(),
		RetryAfter:   retryAfter(resp.Header),
		cause:        cause,
		isRead:       true,
	}

	// These statuses mean the same as when the registry itself returns them.
	ordinaryStatuses := []int{http.StatusNotFound, http.StatusPreconditionFailed, http.StatusTooManyRequests}
	if !slices.Contains(ordinaryStatuses, e.Status) {
		e.kind = ErrStorage
	}
	return e
}

// plainMessage returns the message for an error response whose body is not in the registry API's JSON format.
func (c *Client) plainMessage(resp *http.Response, body []byte) string {
	if isHTML(resp.Header) {
		return "the answer is a web page, not a registry's"
	}
	return c.clean(string(body))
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

// invalidResponse returns an ErrInvalid for a response that has a successful status but can't be used. If the
// response is a web page, a fixed explanation replaces message. resp may be nil.
func (req call) invalidResponse(resp *http.Response, message string) *Error {
	if resp != nil && isHTML(resp.Header) {
		message = "the answer is a web page, not a registry's; is the registry's url right, or does a login " +
			"page stand before it?"
	}
	e := &Error{Op: string(req.op), Repository: req.repo, Reference: req.ref, Message: message, kind: ErrInvalid}
	if resp != nil {
		e.Status = resp.StatusCode
	}
	return e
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
