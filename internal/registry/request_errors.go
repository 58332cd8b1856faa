package registry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/text/wording"
)

// requestError converts err into the error of req, for a failure other than an error response to req itself.
// Examples are a broken connection, a failed login and a body that can't be read.
//
// trace provides the Retry-After of a response of the token service. Callers without a trace pass an empty
// one.
func (c *Client) requestError(ctx context.Context, req call, trace *requestTrace, err error) error {
	if ctx.Err() != nil {
		return canceledError(req.op, ctx)
	}

	// If err is already an *Error, it comes from the login for this request.
	var loginErr *Error
	if errors.As(err, &loginErr) {
		return req.adoptLoginError(loginErr)
	}

	regErr := &Error{
		Op:         string(req.op),
		Repository: req.repo,
		Reference:  req.ref,
		Message:    c.clean(c.describeNoResponse(err)),
		cause:      err,
	}

	c.addTokenServiceDetails(regErr, err)
	if tokenServiceAnswered := regErr.Status != 0; tokenServiceAnswered {
		regErr.RetryAfter = trace.retryAfter
	}

	// Without a kind, an error that has no status counts as an outage. These two causes are none.
	switch {
	case errors.Is(err, ErrUnauthorized):
		regErr.kind = ErrUnauthorized
	case errors.Is(err, ErrInvalid):
		regErr.kind = ErrInvalid
	}
	return regErr
}

// adoptLoginError returns a copy of the error of a login, which several requests may share. The copy names req.
// Only the error of a refused password stays the same for all requests.
func (req call) adoptLoginError(loginErr *Error) *Error {
	e := *loginErr
	isRefusedPassword := !e.NextLogin.IsZero()
	if !isRefusedPassword {
		e.Op = string(req.op)
		e.Repository = req.repo
		e.Reference = req.ref
	}
	return &e
}

// describeNoResponse returns the message for a request that got no response.
//
// To find out how to log in, go-containerregistry tries first https and then http, and joins the two errors. The
// client's transport sends both requests with the configured scheme, so only the first error is reported, and the
// https in its URL is replaced by that scheme.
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
		isRead:       req.isRead(),
		sentPassword: strings.HasPrefix(resp.Request.Header.Get("Authorization"), "Basic "),
	}
	startsUpload := req.method == http.MethodPost && !req.basicAuth // A POST with basicAuth goes to Harbor's API.
	if startsUpload && regErr.Status == http.StatusNotFound {
		// The registry does not create the repository. For a read, the same status only means that nothing was
		// pushed yet.
		regErr.kind = ErrNoRepository
	}

	body, err := io.ReadAll(io.LimitReader(resp.Body, maxErrorBytes))
	if err != nil && len(body) == 0 {
		return regErr
	}

	var payload struct {
		Errors []errorEntry `json:"errors"`
	}
	if json.Unmarshal(body, &payload) != nil || len(payload.Errors) == 0 {
		regErr.Message = c.plainMessage(resp, body)
		return regErr
	}

	first := payload.Errors[0]
	regErr.Code = c.clean(first.Code)
	regErr.Message = c.registryMessage(regErr.Code, first.Message, first.Detail)

	// Harbor says that the project is a proxy cache. The cached kind of the project may be out of date, so
	// drop it.
	if c.isHarbor && req.repo != "" && errors.Is(regErr, ErrProxyCache) {
		c.forgetProjectKind(req.repo)
	}

	c.collectMissingContent(regErr, payload.Errors)
	return regErr
}

// errorEntry is one entry in the JSON body of a registry's error response.
type errorEntry struct {
	Code    string          `json:"code"`
	Message string          `json:"message"`
	Detail  json.RawMessage `json:"detail"`
}

// collectMissingContent adds the digests that the entries report as missing to regErr.Missing. The first such
// entry also provides the code and the message of regErr, in place of those of an unrelated entry before it.
func (c *Client) collectMissingContent(regErr *Error, entries []errorEntry) {
	for _, entry := range entries {
		if entry.Code != codeManifestBlobUnknown {
			continue
		}
		if regErr.Code != codeManifestBlobUnknown {
			regErr.Code = entry.Code
			regErr.Message = c.registryMessage(entry.Code, entry.Message, entry.Detail)
		}
		text := string(entry.Detail) + " " + entry.Message
		regErr.addMissing(digestInText.FindAllString(text, -1))
	}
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
