package registry

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"

	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// Identity describes a registry, as far as that is possible without a login.
type Identity struct {
	// Type is TypeHarbor or TypeOCI.
	Type string
	// Login is true if the registry asks for credentials.
	Login bool
}

// errNoRegistry means that the server at the configured address is not a registry.
var errNoRegistry = errors.New("this is not the address of a registry")

// Identify finds out the type of the registry, and whether it asks for a login. It sends no credentials.
func (c *Client) Identify(ctx context.Context) (Identity, error) {
	// transport.Ping does not return the response, so the detector looks at it on the way.
	anonymous := noRedirects{inner: c.auth.outbound, secrets: &c.auth.creds.secrets}
	detector := &webPageDetector{inner: anonymous}

	// A registry answers the ping with success or with a challenge, which is a 401 that says how to log in.
	// transport.Ping returns an error for any other status. Only a server error can also come from a registry.
	challenge, err := transport.Ping(ctx, c.auth.registry, detector)
	var refusal *transport.Error
	if errors.As(err, &refusal) && refusal.StatusCode < http.StatusInternalServerError {
		return Identity{}, noRegistryError()
	}
	if err != nil {
		return Identity{}, c.requestError(ctx, call{op: OpPing}, &requestTrace{}, err)
	}
	if detector.sawWebPage.Load() {
		return Identity{}, noRegistryError()
	}

	id := Identity{Type: TypeOCI, Login: challenge.Scheme != ""}
	if c.auth.indicatesHarbor(challenge) {
		id.Type = TypeHarbor
	}
	return id, nil
}

// noRegistryError returns errNoRegistry as the error of a ping. It matches ErrInvalid.
func noRegistryError() error {
	return &Error{
		Op:      string(OpPing),
		Message: errNoRegistry.Error(),
		kind:    ErrInvalid,
		cause:   errNoRegistry,
	}
}

// webPageDetector is a transport that records whether any response was a web page. It is safe for concurrent
// use.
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
