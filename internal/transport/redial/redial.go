// Package redial provides an HTTP transport for clients that keep their connections open.
//
// A connection can die without being closed, for example when a load balancer fails over. HTTP/2 then sends every
// later request on the dead connection, and HTTP/1.1 tries its idle connections one by one. So after a request has
// failed, this transport replaces its whole pool of connections, and later requests use new ones.
//
// Requests that are in progress keep their connection, and end by their own timeouts. So a connection that is only
// slow is never closed. The pings of HTTP/2 could not guarantee that, since they are queued behind the data.
package redial

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/env"
)

// Transport is an http.RoundTripper that replaces its pool of connections after a failed request. It is safe
// for concurrent use.
type Transport struct {
	newPool func() *http.Transport
	pool    atomic.Pointer[http.Transport]
}

// New returns a transport that uses the network and the proxy of e, and the TLS configuration conf. Both e and
// conf may be nil. The functions in changes adjust the settings of each new pool of connections.
func New(e *env.Env, conf *tls.Config, changes ...func(*http.Transport)) *Transport {
	newPool := func() *http.Transport {
		pool := e.Transport()
		pool.TLSClientConfig = e.TLS(conf)
		// This timeout and the idle timeout close the remaining connections of a replaced pool, even if the server
		// has stopped reading.
		pool.HTTP2 = &http.HTTP2Config{WriteByteTimeout: 10 * time.Minute}
		for _, change := range changes {
			change(pool)
		}
		return pool
	}

	t := &Transport{newPool: newPool}
	t.pool.Store(t.newPool())
	return t
}

// RoundTrip implements http.RoundTripper.
func (t *Transport) RoundTrip(req *http.Request) (*http.Response, error) {
	pool := t.pool.Load()
	began := time.Now()
	resp, err := pool.RoundTrip(req)
	if err != nil {
		// A request that the caller has canceled early is no sign of a dead connection.
		canceledEarly := time.Since(began) < minWaitForFailure && isCanceledByCaller(req.Context())
		if !canceledEarly {
			t.replacePool(pool)
		}
		return nil, err
	}

	resp.Body = &watchedBody{ReadCloser: resp.Body, transport: t, pool: pool}
	return resp, nil
}

// minWaitForFailure is how long a request must have waited for its cancellation to count as a failure.
const minWaitForFailure = 2 * time.Second

// isCanceledByCaller reports whether the context of a request was canceled for a reason other than a timeout.
func isCanceledByCaller(ctx context.Context) bool {
	if ctx.Err() == nil {
		return false
	}
	timedOut := errors.Is(context.Cause(ctx), context.DeadlineExceeded) || errors.Is(ctx.Err(), context.DeadlineExceeded)
	return !timedOut
}

// CloseIdleConnections closes the connections of the current pool that carry no request.
func (t *Transport) CloseIdleConnections() { t.pool.Load().CloseIdleConnections() }

// replacePool replaces a pool in which a request has failed, unless another request has already replaced it.
func (t *Transport) replacePool(pool *http.Transport) {
	t.pool.CompareAndSwap(pool, t.newPool())
	pool.CloseIdleConnections()
}

// watchedBody is the body of a response. It replaces the pool if the connection dies while the body is read.
type watchedBody struct {
	io.ReadCloser
	transport *Transport
	pool      *http.Transport
}

func (b *watchedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err != nil && err != io.EOF {
		b.transport.replacePool(b.pool)
	}
	return n, err
}
