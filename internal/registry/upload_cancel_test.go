package registry_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// canceling is a transport that cancels a context between the header and the body of one response.
type canceling struct {
	inner  http.RoundTripper
	left   int // responses up to that one
	cancel func()
}

func (c *canceling) RoundTrip(req *http.Request) (*http.Response, error) {
	if err := context.Cause(req.Context()); err != nil {
		return nil, err
	}
	resp, err := c.inner.RoundTrip(req)
	c.left--
	if err == nil && c.left == 0 {
		c.cancel()
		resp.Body = io.NopCloser(iotest.ErrReader(context.Cause(req.Context())))
	}
	return resp, err
}

// TestPushBlob_CanceledAtEachResponse: a cancelled push returns the cause, leaves no session, and does not affect
// the next push. That also holds while it logs in or creates the project.
func TestPushBlob_CanceledAtEachResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := registrytest.Bytes(1, 2500)
		why := errors.New("enough")
		for n := 1; ; n++ {
			h := harbortest.New(harbortest.Config{Knobs: harbortest.Knobs{DeleteRight: true}})
			t.Cleanup(h.Close)
			ctx, cancel := context.WithCancelCause(t.Context())
			defer cancel(nil)
			c := client(t, registry.Config{
				Type: registry.TypeHarbor, URL: "http://registry.example", ChunkBytes: 1000,
				Username: h.Username(), Password: secret(h.Password()),
				Transport: &canceling{inner: handled{h}, left: n, cancel: func() { cancel(why) }},
			})
			_, err := c.PushBlob(ctx, repo, registry.DigestOf(b), registrytest.Whole(b))
			synctest.Wait()
			if ctx.Err() == nil { // a push has fewer than n responses
				must(t, err)
				return
			}
			if err != nil && !errors.Is(err, why) {
				t.Errorf("response %d: error %v, want the cause", n, err)
			}
			if left := h.Sessions(); left != 0 {
				t.Errorf("response %d: %d sessions are left", n, left)
			}
			pushBlob(t, c, repo, b)
		}
	})
}
