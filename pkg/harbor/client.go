// Package harbor is a client for Harbor's own API, with which administrators manage projects, accounts and
// replication rules. Images are read and pushed with pkg/registry.
package harbor

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/transport/redial"
)

const (
	// pageSize is the largest number of items that Harbor returns in one page.
	pageSize = 100
	// maxPages is the largest number of pages that the client reads for one list.
	maxPages = 10_000
	// maxResponseBytes is how much of a response body the client reads at most.
	maxResponseBytes = 32 << 20
	// requestTimeout is how long a request may take.
	requestTimeout = time.Minute
)

// Config is the configuration of a Client.
type Config struct {
	// URL is the address of Harbor, as http(s)://HOST[:PORT].
	URL string
	// Username and Password are the login of an account. Without a Username, requests are anonymous.
	Username, Password string
	// CAFile is a file with PEM certificates to trust in addition to the system's.
	CAFile string
	// Transport replaces the default HTTP transport. If it is set, CAFile is ignored.
	Transport http.RoundTripper
}

// Client sends requests to one Harbor.
type Client struct {
	base     string
	username string
	password string
	http     http.Client
}

// New checks the configuration and returns a client. It sends no request.
func New(cfg Config) (*Client, error) {
	base, err := CleanURL(cfg.URL)
	if err != nil {
		return nil, err
	}

	c := &Client{base: base, username: cfg.Username, password: cfg.Password}
	c.http.Timeout = requestTimeout
	// The client follows no redirects, because a redirected POST or PUT would become a GET.
	c.http.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	c.http.Transport = cfg.Transport
	if cfg.Transport != nil {
		return c, nil
	}

	tlsConfig := &tls.Config{MinVersion: tls.VersionTLS12}
	if cfg.CAFile != "" {
		pool, err := files.ReadCertPool(cfg.CAFile)
		if err != nil {
			return nil, err
		}
		tlsConfig.RootCAs = pool
	}
	c.http.Transport = redial.New(nil /* env */, tlsConfig)
	return c, nil
}

// URL returns the address of the Harbor, in the form that CleanURL returns.
func (c *Client) URL() string { return c.base }

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// CleanURL returns the address of a Harbor or another registry in a canonical form, so that two addresses can
// be compared. That form is in lower case, and has neither a path nor the default port.
func CleanURL(address string) (string, error) {
	u, err := url.Parse(strings.TrimSpace(address))
	if err != nil || u.Host == "" || !isHTTPScheme(u.Scheme) {
		return "", fmt.Errorf("%q is not the address of a Harbor; write https://HOST[:PORT]", address)
	}
	if u.User != nil {
		return "", fmt.Errorf("the address of %s contains a user; set the user and the password by themselves", u.Host)
	}

	host := strings.ToLower(u.Host)
	if u.Scheme == "https" {
		host = strings.TrimSuffix(host, ":443")
	} else {
		host = strings.TrimSuffix(host, ":80")
	}
	return u.Scheme + "://" + host, nil
}

func isHTTPScheme(scheme string) bool { return scheme == "http" || scheme == "https" }

// Error describes a response of Harbor whose status is not 2xx.
type Error struct {
	// Method and URL identify the request.
	Method, URL string
	// Status is the HTTP status code of the response.
	Status int
	// Code and Message are from the first error in the response body. They are empty if the body has none.
	Code, Message string
	// Username is the account that sent the request. It is empty if the request was anonymous.
	Username string
}

// Error describes the request and the response. After a refused login, a missing right or a redirect, it adds
// what to do.
func (e *Error) Error() string {
	text := fmt.Sprintf("%s %s: %d %s", e.Method, e.URL, e.Status, http.StatusText(e.Status))
	if e.Message != "" {
		text += ": " + e.Message
	}

	switch e.Status {
	case http.StatusUnauthorized:
		text += fmt.Sprintf("; Harbor does not accept the login of %q: check the name and the password", e.Username)
		if mayUseOIDC(e.Username) {
			text += "; if Harbor's users log in with OIDC, use its local account admin, since a CLI secret does not work here"
		}
		return text
	case http.StatusForbidden:
		return text + fmt.Sprintf("; %q lacks a right: use an administrator of Harbor", e.Username)
	case http.StatusMovedPermanently, http.StatusFound, http.StatusTemporaryRedirect, http.StatusPermanentRedirect:
		return text + "; use the address to which it redirects"
	}
	return text
}

// mayUseOIDC reports whether username may be a person's account at an identity provider. It is false for
// Harbor's local admin and for robots (their names contain "$"), which always log in with a password.
//
// An account at an identity provider has no password in Harbor, only a CLI secret. Harbor accepts that secret just
// for pulls, pushes and a few lists.
func mayUseOIDC(username string) bool {
	return username != "" && username != "admin" && !strings.Contains(username, "$")
}

// IsNotFound reports whether err is a 404 response, which means that Harbor does not have the requested
// object.
func IsNotFound(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.Status == http.StatusNotFound
}

// IsForbidden reports whether err is a 403 response, which means that the account lacks the right for the
// request.
func IsForbidden(err error) bool {
	var e *Error
	return errors.As(err, &e) && e.Status == http.StatusForbidden
}

// call sends a request to path, which is relative to /api/v2.0, and returns the header of the response. It sends
// the value in as a JSON body, and decodes the response body into out. Either may be nil. A status other than 2xx
// results in an *Error.
func (c *Client) call(ctx context.Context, method, path string, in, out any) (http.Header, error) {
	req, err := c.newRequest(ctx, method, path, in)
	if err != nil {
		return nil, err
	}

	resp, err := c.http.Do(req)
	if err != nil {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if errors.As(err, new(x509.UnknownAuthorityError)) {
			err = fmt.Errorf("%w; set the certificate of that authority with --ca-file, or in registry.caFile", err)
		}
		return nil, err
	}
	defer resp.Body.Close()

	respBody, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	if err != nil {
		return nil, fmt.Errorf("%s %s: reading the answer: %w", method, req.URL, err)
	}
	if resp.StatusCode/100 != 2 {
		return nil, c.responseError(req, resp.StatusCode, respBody)
	}

	if out == nil {
		return resp.Header, nil
	}
	if err := json.Unmarshal(respBody, out); err != nil {
		return nil, fmt.Errorf("%s %s: the answer is not Harbor's: %w; check the address", method, req.URL, err)
	}
	return resp.Header, nil
}

// newRequest returns a request with the client's login. If in is not nil, it is the JSON body.
func (c *Client) newRequest(ctx context.Context, method, path string, in any) (*http.Request, error) {
	var body io.Reader
	if in != nil {
		encoded, err := json.Marshal(in)
		if err != nil {
			return nil, err
		}
		body = bytes.NewReader(encoded)
	}

	req, err := http.NewRequestWithContext(ctx, method, c.base+"/api/v2.0"+path, body)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", "application/json")
	if in != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if c.username != "" {
		req.SetBasicAuth(c.username, c.password)
	}
	return req, nil
}

// responseError returns the *Error for a failed request, with Harbor's code and message if the body contains
// them.
func (c *Client) responseError(req *http.Request, status int, body []byte) error {
	e := &Error{Method: req.Method, URL: req.URL.String(), Status: status, Username: c.username}
	var decoded struct {
		Errors []struct{ Code, Message string }
	}
	if json.Unmarshal(body, &decoded) == nil && len(decoded.Errors) > 0 {
		e.Code = decoded.Errors[0].Code
		e.Message = decoded.Errors[0].Message
	}
	return e
}

// list yields the items of a paginated list, and requests each page when it is needed. The sequence ends after
// the first error.
func list[T any](ctx context.Context, c *Client, path string, query url.Values) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var zero T
		pageQuery := url.Values{"page_size": {strconv.Itoa(pageSize)}}
		for key, values := range query {
			pageQuery[key] = values
		}

		for page := 1; page <= maxPages; page++ {
			pageQuery.Set("page", strconv.Itoa(page))
			var items []T
			if _, err := c.call(ctx, http.MethodGet, path+"?"+pageQuery.Encode(), nil /* in */, &items); err != nil {
				yield(zero, err)
				return
			}

			for _, item := range items {
				if !yield(item, nil) {
					return
				}
			}
			if len(items) < pageSize {
				return
			}
		}

		yield(zero, fmt.Errorf("the list %s has more than %d pages: check whether a proxy drops the query", path, maxPages))
	}
}

// collect returns all items of a list as a slice, or the first error.
func collect[T any](items iter.Seq2[T, error]) (out []T, err error) {
	for item, err := range items {
		if err != nil {
			return nil, err
		}
		out = append(out, item)
	}
	return out, nil
}
