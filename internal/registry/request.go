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

const (
	maxErrorBytes   = 64 << 10
	maxListBytes    = 8 << 20
	maxRedirects    = 5
	connectionTries = 3
	maxRetryAfter   = 24 * time.Hour
)

// call is one request to the registry.
type call struct {
	op        Operation
	repo, ref string
	method    string
	// path and query, as they go on the wire.
	path   string
	header http.Header
	// body returns the body, again for each attempt; length is its size.
	body   func() io.Reader
	length int64
	// scopes of the token; ignored with api.
	scopes []string
	// api requests are sent with the credentials themselves.
	api bool
	// want are the statuses that mean success.
	want []int
	// fresh requests need a new login: an older token proves nothing about the current credentials.
	fresh bool
	// single requests are not repeated when the connection breaks.
	single bool
	// extra is the additional time that the response may take.
	extra time.Duration
}

// do sends a request until there is a response, follows redirects of reads, and returns a response with a
// wanted status or an error.
func (c *Client) do(ctx context.Context, in call) (*http.Response, error) {
	if err := c.checkName(in); err != nil {
		return nil, err
	}
	if c.harbor && in.repo != "" {
		if _, _, err := c.harborProject(in.repo); err != nil {
			return nil, err
		}
	}
	if err := c.checkProxyCache(ctx, in); err != nil {
		return nil, err
	}
	for try := 1; ; try++ {
		if err := c.limit.check(in, c.otherName(in.repo)); err != nil {
			return nil, err
		}
		resp, err := c.attempt(ctx, in)
		c.limit.note(in, err)
		if err == nil {
			return resp, nil
		}
		if ctx.Err() != nil {
			// A refusal may not have been read or examined to its end. In Harbor, a missing project would then
			// look like a wrong password.
			return nil, canceled(in.op, ctx)
		}
		var e *Error
		if !errors.As(err, &e) || e.Status != 0 || e.cause == nil || in.single || try == connectionTries ||
			!brokenConnection(e) {
			return nil, err
		}
		c.log.Debug("registry connection broke; trying again", "op", in.op, "error", err)
		if err := wait.For(ctx, time.Duration(try*try)*100*time.Millisecond); err != nil {
			return nil, canceled(in.op, ctx)
		}
	}
}

// brokenConnection reports whether an immediate retry may help. After a hang it doesn't, since that took long
// enough.
func brokenConnection(e *Error) bool {
	return e.kind == nil && !errors.Is(e.cause, ErrHangs)
}

func (c *Client) send(ctx context.Context, in call) (*http.Response, error) {
	done, err := c.beginWrite(ctx, in)
	if err != nil {
		return nil, err
	}
	defer done()
	tr := &trace{extra: min(in.extra, c.commitTimeout)}
	ctx = context.WithValue(ctx, traceKey{}, tr)
	rt, err := c.transportFor(ctx, in)
	if err != nil {
		return nil, c.requestError(ctx, in, tr, err)
	}
	target, err := c.resolve(in.path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", in.op, err)
	}
	for hop := 0; ; hop++ {
		resp, err := rt.RoundTrip(in.request(ctx, target))
		if err != nil {
			if target.Host != c.base.Host {
				err = &RedirectError{Host: target.Host, Err: err}
			}
			return nil, c.requestError(ctx, in, tr, err)
		}
		if slices.Contains(in.want, resp.StatusCode) {
			return resp, nil
		}
		if !redirects(resp) {
			// The registry's own proxy may pass a signed URL on to the storage.
			if blob := in.op == OpGetBlob || in.op == OpStatBlob; target.Host != c.base.Host || blob && target.RawQuery != "" {
				return nil, c.storageError(in, resp, target.Host)
			}
			return nil, c.responseError(in, resp)
		}
		resp.Body.Close()
		if in.method != http.MethodGet && in.method != http.MethodHead {
			return nil, c.requestError(ctx, in, tr, c.auth.creds.secrets.redirectError(resp))
		}
		if hop == maxRedirects {
			return nil, c.requestError(ctx, in, tr,
				fmt.Errorf("more than %d redirects: %w", maxRedirects, ErrInvalid))
		}
		if target, rt, err = c.redirected(target, resp, rt); err != nil {
			return nil, c.requestError(ctx, in, tr, err)
		}
	}
}

type cleanupKey struct{}

// ForCleanup returns a context whose requests skip the check of Config.MayWrite. An agent uses it to remove
// its own tags from a repository that it may no longer change.
func ForCleanup(ctx context.Context) context.Context {
	return context.WithValue(ctx, cleanupKey{}, true)
}

// beginWrite asks Config.MayWrite before a request that changes something. All requests pass here, except for those
// that log in, and those to clean up.
func (c *Client) beginWrite(ctx context.Context, in call) (done func(), err error) {
	if c.mayWrite == nil || ctx.Value(cleanupKey{}) != nil || in.method == http.MethodGet || in.method == http.MethodHead {
		return func() {}, nil
	}
	done, ok := c.mayWrite(in.repo)
	if !ok {
		return nil, &Error{
			Op:         string(in.op),
			Repository: in.repo,
			Reference:  in.ref,
			kind:       ErrShadow,
			Message:    "the agent is in shadow mode or waits for a restore, and does not change this",
		}
	}
	return done, nil
}

func (c *Client) transportFor(ctx context.Context, in call) (http.RoundTripper, error) {
	if in.api {
		return c.auth.basic()
	}
	return c.auth.transport(ctx, in.scopes)
}

func redirects(resp *http.Response) bool {
	switch resp.StatusCode {
	case http.StatusMovedPermanently, http.StatusFound, http.StatusSeeOther, http.StatusTemporaryRedirect,
		http.StatusPermanentRedirect:
		return true
	}
	return false
}

// redirected returns the target of a redirected read. Another host (object storage) gets no credentials, for
// this request and all that follow.
func (c *Client) redirected(from *url.URL, resp *http.Response,
	rt http.RoundTripper) (*url.URL, http.RoundTripper, error) {
	location, err := from.Parse(resp.Header.Get("Location"))
	if err != nil || location.Host == "" {
		return nil, nil, fmt.Errorf("redirect to %q: %w", c.clean(destination(resp.Header.Get("Location"))),
			ErrInvalid)
	}
	if location.Host == c.base.Host {
		if location.Scheme != c.base.Scheme {
			return nil, nil, c.auth.creds.secrets.redirectError(resp)
		}
		return location, rt, nil
	}
	if location.Scheme != "https" && (location.Scheme != "http" || c.base.Scheme != "http") {
		return nil, nil, fmt.Errorf("redirect from https to %s://%s is not followed: %w",
			c.clean(location.Scheme), c.clean(location.Host), ErrInvalid)
	}
	if addr, err := netip.ParseAddr(location.Hostname()); err == nil && neverServes(addr) {
		return nil, nil, fmt.Errorf("redirect to %s is not followed: %w", addr, ErrInvalid)
	}
	location.User = nil
	return location, c.auth.out, nil
}

func (in call) request(ctx context.Context, target *url.URL) *http.Request {
	req := (&http.Request{
		Method:     in.method,
		URL:        target,
		Host:       target.Host,
		Header:     in.header.Clone(),
		Proto:      "HTTP/1.1",
		ProtoMajor: 1,
		ProtoMinor: 1,
		Body:       http.NoBody,
	}).WithContext(ctx)
	if req.Header == nil {
		req.Header = http.Header{}
	}
	if in.length > 0 {
		// The innermost transport gets a new body each time, since a request may be repeated with a renewed
		// token.
		req.ContentLength = in.length
		req.Body = io.NopCloser(strings.NewReader(""))
		req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(in.body()), nil }
	}
	return req
}

// resolve returns a URL at the configured registry, whatever host a Location had; see location.
func (c *Client) resolve(path string) (*url.URL, error) {
	u, err := url.Parse(path)
	if err != nil || u.Host != "" || u.Scheme != "" || !strings.HasPrefix(path, "/") {
		return nil, fmt.Errorf("request path %q: %w", c.clean(destination(path)), ErrInvalid)
	}
	u.Scheme = c.base.Scheme
	u.Host = c.base.Host
	return u, nil
}

// requestError returns the error of a request without a response.
func (c *Client) requestError(ctx context.Context, in call, tr *trace, err error) error {
	if ctx.Err() != nil {
		return canceled(in.op, ctx)
	}
	if known := new(Error); errors.As(err, &known) { // of a login for this request
		e := *known
		if e.NextLogin.IsZero() { // otherwise all requests return the same refusal
			e.Op = string(in.op)
			e.Repository = in.repo
			e.Reference = in.ref
		}
		return &e
	}
	e := &Error{
		Op:         string(in.op),
		Repository: in.repo,
		Reference:  in.ref,
		Message:    c.clean(c.noAnswer(err)),
		cause:      err,
	}
	c.transportError(e, err)
	if e.Status != 0 {
		e.RetryAfter = tr.retryAfter
	}
	for _, kind := range []error{ErrInvalid, ErrUnauthorized} {
		if errors.Is(err, kind) {
			e.kind = kind
		}
	}
	return e
}

// noAnswer describes why there is no response. To find out how to log in, the library tries https and http,
// and joins both errors as text. Both requests go to the configured URL, see outbound, so the first error with
// that URL says everything.
func (c *Client) noAnswer(err error) string {
	var request *url.Error
	if !errors.As(err, &request) || request.Op == "parse" {
		return wording.Of(err)
	}
	first := *request
	if path, ok := strings.CutPrefix(first.URL, "https://"+c.base.Host+"/"); ok {
		first.URL = c.base.Scheme + "://" + c.base.Host + "/" + path
	}
	return wording.Of(&first)
}

func canceled(op Operation, ctx context.Context) error {
	if cause := context.Cause(ctx); cause != ctx.Err() {
		return fmt.Errorf("%s: %w: %w", op, ctx.Err(), cause)
	}
	return fmt.Errorf("%s: %w", op, ctx.Err())
}

var digestInText = regexp.MustCompile(`sha512:[a-f0-9]{128}|sha256:[a-f0-9]{64}`)

// responseError returns the error of a response with an unwanted status. It closes the body.
func (c *Client) responseError(in call, resp *http.Response) *Error {
	defer resp.Body.Close()
	e := &Error{
		Op:           string(in.op),
		Repository:   in.repo,
		registryName: c.otherName(in.repo),
		Reference:    in.ref,
		Status:       resp.StatusCode,
		RetryAfter:   retryAfter(resp.Header),
		challenged:   resp.Header.Get("WWW-Authenticate") != "",
		read:         in.method == http.MethodGet || in.method == http.MethodHead,
		password:     strings.HasPrefix(resp.Request.Header.Get("Authorization"), "Basic "),
	}
	if in.method == http.MethodPost && !in.api && e.Status == http.StatusNotFound {
		e.kind = ErrNoRepository // for a read, the same response means that nothing was pushed yet
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxErrorBytes))
	if err != nil && len(body) == 0 {
		return e
	}
	var words struct {
		Errors []struct {
			Code    string          `json:"code"`
			Message string          `json:"message"`
			Detail  json.RawMessage `json:"detail"`
		} `json:"errors"`
	}
	if json.Unmarshal(body, &words) != nil || len(words.Errors) == 0 {
		e.Message = c.plainMessage(resp, body)
		return e
	}
	e.Code = c.clean(words.Errors[0].Code)
	e.Message = c.registryMessage(e.Code, words.Errors[0].Message, words.Errors[0].Detail)
	if c.harbor && in.repo != "" && errors.Is(e, ErrProxyCache) {
		c.forgetKind(in.repo)
	}
	for _, w := range words.Errors {
		if w.Code != codeManifestBlobUnknown {
			continue
		}
		if e.Code != w.Code {
			e.Code, e.Message = w.Code, c.registryMessage(w.Code, w.Message, w.Detail)
		}
		for _, d := range digestInText.FindAllString(string(w.Detail)+" "+w.Message, -1) {
			if !slices.Contains(e.Missing, d) {
				e.Missing = append(e.Missing, d)
			}
		}
	}
	return e
}

// storageCode matches the error code in a response of S3 and of similar services.
var storageCode = regexp.MustCompile(`<Code>([A-Za-z]{1,64})</Code>`)

// storageError is responseError for a host to which the registry has redirected. It keeps only the error code of the
// body, since the rest may repeat the signed URL.
func (c *Client) storageError(in call, resp *http.Response, host string) *Error {
	defer resp.Body.Close()
	said := fmt.Sprintf("status %d", resp.StatusCode)
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxErrorBytes)) // the status is enough
	if m := storageCode.FindSubmatch(body); m != nil {
		said += " " + string(m[1])
	}
	cause := &RedirectError{Host: clean(host), Err: errors.New(said)}
	e := &Error{
		Op:           string(in.op),
		Repository:   in.repo,
		registryName: c.otherName(in.repo),
		Reference:    in.ref,
		Status:       resp.StatusCode,
		Message:      cause.Error(),
		RetryAfter:   retryAfter(resp.Header),
		cause:        cause,
		read:         true,
	}
	// These answers mean the same as from the registry itself.
	if !slices.Contains([]int{http.StatusNotFound, http.StatusPreconditionFailed, http.StatusTooManyRequests}, e.Status) {
		e.kind = ErrStorage
	}
	return e
}

func (c *Client) plainMessage(resp *http.Response, body []byte) string {
	if isHTML(resp.Header) {
		return "the answer is a web page, not a registry's"
	}
	return c.clean(string(body))
}

// isHTML reports whether a response is a web page, such as a login page. Quay uses this content type for its
// own responses as well, but these have registry headers.
func isHTML(h http.Header) bool {
	for _, name := range []string{"Docker-Distribution-Api-Version", "Docker-Content-Digest",
		"Docker-Upload-Uuid"} {
		if h.Get(name) != "" {
			return false
		}
	}
	return strings.HasPrefix(strings.ToLower(h.Get("Content-Type")), "text/html")
}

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

// readAll reads a response of bounded size, and closes it.
func (c *Client) readAll(ctx context.Context, in call, resp *http.Response, limit int64) ([]byte, error) {
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, limit+1))
	if err != nil {
		return nil, c.requestError(ctx, in, &trace{}, err)
	}
	if int64(len(body)) > limit {
		return nil, in.invalidResponse(resp, fmt.Sprintf("the answer exceeds %d bytes", limit))
	}
	return body, nil
}

// invalidResponse returns the error of a successful but unusable response.
func (in call) invalidResponse(resp *http.Response, message string) *Error {
	if resp != nil && isHTML(resp.Header) {
		message = "the answer is a web page, not a registry's; is the registry's url right, or does a login " +
			"page stand before it?"
	}
	e := &Error{Op: string(in.op), Repository: in.repo, Reference: in.ref, Message: message, kind: ErrInvalid}
	if resp != nil {
		e.Status = resp.StatusCode
	}
	return e
}

// decode parses a JSON response.
func (c *Client) decode(ctx context.Context, in call, resp *http.Response, into any) error {
	body, err := c.readAll(ctx, in, resp, maxListBytes)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(body, into); err != nil {
		return in.invalidResponse(resp, "the answer is not valid JSON: "+c.clean(err.Error()))
	}
	return nil
}

func closeBody(resp *http.Response) {
	// Reading the rest allows the connection to be reused.
	_, _ = io.CopyN(io.Discard, resp.Body, 4<<10)
	resp.Body.Close()
}
