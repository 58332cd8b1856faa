package registry

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"

	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// Identity is what a registry reveals about itself without a login.
type Identity struct {
	// Type is TypeHarbor or TypeOCI.
	Type string
	// Login reports whether the registry wants credentials.
	Login bool
}

// errNoRegistry means that something else answers.
var errNoRegistry = errors.New("this is not the address of a registry")

// Identify asks the registry what it is. It sends no credentials.
func (c *Client) Identify(ctx context.Context) (Identity, error) {
	detector := &webPageDetector{inner: noRedirects{c.auth.outbound, &c.auth.creds.secrets}}
	challenge, err := transport.Ping(ctx, c.auth.registry, detector)
	refusal := new(transport.Error)
	switch {
	case err == nil && detector.sawWebPage.Load(), errors.As(err, &refusal) && refusal.StatusCode < http.StatusInternalServerError:
		return Identity{}, &Error{
			Op:      string(OpPing),
			Message: errNoRegistry.Error(),
			kind:    ErrInvalid,
			cause:   errNoRegistry,
		}
	case err != nil:
		return Identity{}, c.requestError(ctx, call{op: OpPing}, &requestTrace{}, err)
	}
	id := Identity{Type: TypeOCI, Login: challenge.Scheme != ""}
	if c.auth.isHarbor(challenge) {
		id.Type = TypeHarbor
	}
	return id, nil
}

// webPageDetector notes whether an answer is a web page. It is safe for concurrent use.
type webPageDetector struct {
	inner      http.RoundTripper
	sawWebPage atomic.Bool
}

func (d *webPageDetector) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := d.inner.RoundTrip(r)
	if err == nil && isHTML(resp.Header) {
		d.sawWebPage.Store(true)
	}
	return resp, err
}
