package registry

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/transport/redial"
)

// outbound is the client's innermost transport. Every request to the registry, to its token service and to the
// targets of its redirects passes through it. It sets the exact User-Agent, removes the Expect header, gives a
// repeated request a fresh body, and cancels requests that make no progress.
type outbound struct {
	inner     http.RoundTripper
	userAgent string
	// host and scheme are the configured address of the registry.
	host, scheme                string
	headerTimeout, stallTimeout time.Duration
}

// requestTrace carries values between Client.send and outbound in the request's context, because the
// authenticating transport between them does not pass these values on.
type requestTrace struct {
	// extraTimeout is the time that the response may take in addition to the header timeout.
	extraTimeout time.Duration
	// retryAfter is the Retry-After of the last response with an error status.
	retryAfter time.Duration
}

// traceKey is the context key of a *requestTrace.
type traceKey struct{}

// newTransport returns cfg.Transport if that is set, and otherwise a transport with the TLS settings of cfg.
func newTransport(cfg Config) (http.RoundTripper, error) {
	if cfg.Transport != nil {
		return cfg.Transport, nil
	}

	conf := &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: cfg.InsecureSkipVerify}
	if cfg.CAFile != "" {
		pool, err := files.ReadCertPool(cfg.CAFile)
		if errors.Is(err, files.ErrNoCertificates) {
			err = fmt.Errorf("%w: %w", err, ErrInvalid)
		}
		if err != nil {
			return nil, fmt.Errorf("reading the registry's CA file: %w", err)
		}
		conf.RootCAs = pool
	}

	return redial.New(cfg.Env, conf, ForBlobs), nil
}

// maxIdleConns is the number of idle connections that ForBlobs lets a transport keep.
const maxIdleConns = 512

// ForBlobs configures a transport for transferring blobs with many concurrent requests.
func ForBlobs(t *http.Transport) {
	// Filling an empty registry takes hundreds of small requests at once. Their connections must be kept, or
	// most requests would open a new one. Larger buffers would not help, because a body bypasses them.
	t.MaxIdleConns = maxIdleConns
	t.MaxIdleConnsPerHost = maxIdleConns

	// A blob is stored as it is received, and a compressed response would have another digest.
	t.DisableCompression = true
}

// RoundTrip implements http.RoundTripper.
func (o *outbound) RoundTrip(original *http.Request) (*http.Response, error) {
	trace, _ := original.Context().Value(traceKey{}).(*requestTrace) // nil unless Client.send is the sender
	headerTimeout := o.headerTimeout
	if trace != nil {
		headerTimeout += trace.extraTimeout
	}

	// After a success, the context must live until the response's body is closed, so cancel is not deferred.
	ctx, cancel := context.WithCancelCause(original.Context())
	watch := &watchdog{cancel: cancel, stallTimeout: o.stallTimeout, headerTimeout: headerTimeout}
	req, err := o.prepareRequest(ctx, original, watch)
	if err != nil {
		cancel(nil)
		return nil, err
	}

	watch.startSendTimer()
	resp, err := o.inner.RoundTrip(req)
	watch.stopSendTimer()
	if err != nil {
		cancel(nil)
		return nil, watch.explainError(err)
	}

	if trace != nil && resp.StatusCode >= http.StatusBadRequest {
		trace.retryAfter = retryAfter(resp.Header)
	}
	resp.Request = req
	resp.Body = &responseBody{ReadCloser: resp.Body, watchdog: watch}
	return resp, nil
}

// prepareRequest returns the copy of original that is really sent. Its body reports its progress to watch.
func (o *outbound) prepareRequest(ctx context.Context, original *http.Request, watch *watchdog) (*http.Request, error) {
	req := original.Clone(ctx)
	req.Header.Set("User-Agent", o.userAgent)
	req.Header.Del("Expect")
	if req.URL.Host == o.host {
		// go-containerregistry always tries https first when it asks the registry how to log in. Use the
		// configured scheme instead.
		req.URL.Scheme = o.scheme
	}

	// The authenticating transport may send the same request again with a new token. So each attempt takes a
	// fresh body from GetBody, and original.Body is not used.
	if original.GetBody != nil && original.ContentLength > 0 {
		body, err := original.GetBody()
		if err != nil {
			return nil, err
		}
		req.Body = &requestBody{ReadCloser: body, watchdog: watch}
	}
	return req, nil
}

// watchdog cancels a request that makes no progress. There is no limit for the whole request, because a blob may
// have any size. Instead, one timer limits each of three phases:
//
//  1. While the request's body is sent, each step may take stallTimeout.
//  2. The response must then begin within headerTimeout.
//  3. Each read of the response's body may take stallTimeout.
//
// The methods named after the "send timer" serve the first two phases. responseBody serves the third.
type watchdog struct {
	cancel                      context.CancelCauseFunc
	stallTimeout, headerTimeout time.Duration
	// fired is true once the watchdog has cancelled the request.
	fired atomic.Bool

	// mu guards answered, and keeps the transport from restarting the timer once answered is true. From then on,
	// only responseBody uses the timer, so it needs no lock.
	mu    sync.Mutex
	timer *time.Timer
	// answered is true once the wait for the response has ended.
	answered bool
}

// fire cancels the request. The timer calls it.
func (w *watchdog) fire() {
	w.fired.Store(true)
	w.cancel(context.DeadlineExceeded)
}

// startSendTimer creates the timer. It must be called before the request is sent.
func (w *watchdog) startSendTimer() {
	w.timer = time.AfterFunc(w.headerTimeout, w.fire)
}

// stopSendTimer stops the timer when the wait for the response has ended. The transport may still be sending
// the request's body, but that no longer restarts the timer.
func (w *watchdog) stopSendTimer() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.answered = true
	w.timer.Stop()
}

// resetSendTimer restarts the timer with the duration d, unless the wait for the response has ended.
func (w *watchdog) resetSendTimer(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.answered {
		w.timer.Reset(d)
	}
}

// explainError returns ErrHangs in place of err if the watchdog has cancelled the request.
func (w *watchdog) explainError(err error) error {
	if err != nil && err != io.EOF && w.fired.Load() {
		return ErrHangs
	}
	return err
}

// requestBody is the body of a request. It restarts the watchdog's timer whenever the transport reads from it.
type requestBody struct {
	io.ReadCloser
	watchdog *watchdog
}

func (b *requestBody) Read(p []byte) (int, error) {
	b.watchdog.resetSendTimer(b.watchdog.stallTimeout)
	n, err := b.ReadCloser.Read(p)
	if err == io.EOF { // the body is sent, so the wait for the response begins
		b.watchdog.resetSendTimer(b.watchdog.headerTimeout)
	}
	return n, err
}

// Close also begins the wait for the response, because the transport need not read the body up to io.EOF.
func (b *requestBody) Close() error {
	b.watchdog.resetSendTimer(b.watchdog.headerTimeout)
	return b.ReadCloser.Close()
}

// responseBody is the body of a response. It lets the watchdog limit the duration of each read.
type responseBody struct {
	io.ReadCloser
	watchdog *watchdog
}

func (b *responseBody) Read(p []byte) (int, error) {
	// The timer runs only during a read. A delay between two reads is caused by the caller, not by the
	// registry.
	b.watchdog.timer.Reset(b.watchdog.stallTimeout)
	n, err := b.ReadCloser.Read(p)
	b.watchdog.timer.Stop()
	return n, b.watchdog.explainError(err)
}

func (b *responseBody) Close() error {
	b.watchdog.timer.Stop()
	b.watchdog.cancel(nil)
	return b.ReadCloser.Close()
}
