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

// outbound is the innermost transport: every request to the registry, its token service and the targets of
// its redirects passes through it. It sets the exact User-Agent, never sends Expect, restores the body of a
// repeated request, and cancels requests that make no progress.
type outbound struct {
	inner                       http.RoundTripper
	userAgent                   string
	host, scheme                string
	headerTimeout, stallTimeout time.Duration
}

// requestTrace carries what the auth transport doesn't pass on.
type requestTrace struct {
	// extraTimeout is the additional time that the response may take.
	extraTimeout time.Duration
	// retryAfter of the last response other than success.
	retryAfter time.Duration
}

type traceKey struct{}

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

// ForBlobs sets up connections for many requests at once.
func ForBlobs(t *http.Transport) {
	// A fill has hundreds of small requests at once. Their connections must be kept, or most requests open one. Large
	// buffers would not help: a body bypasses them.
	t.MaxIdleConns = 512
	t.MaxIdleConnsPerHost = 512
	// A blob is stored as received; a compressed response would have another digest.
	t.DisableCompression = true
}

func (o *outbound) RoundTrip(original *http.Request) (*http.Response, error) {
	trace, _ := original.Context().Value(traceKey{}).(*requestTrace)
	headerTimeout := o.headerTimeout
	if trace != nil {
		headerTimeout += trace.extraTimeout
	}
	ctx, cancel := context.WithCancelCause(original.Context())
	dog := &watchdog{cancel: cancel, stallTimeout: o.stallTimeout, headerTimeout: headerTimeout}
	req := original.Clone(ctx)
	req.Header.Set("User-Agent", o.userAgent)
	req.Header.Del("Expect")
	if req.URL.Host == o.host {
		// The auth transport's handshake always tries https first.
		req.URL.Scheme = o.scheme
	}
	if original.GetBody != nil && original.ContentLength > 0 {
		body, err := original.GetBody()
		if err != nil {
			cancel(nil)
			return nil, err
		}
		req.Body = &requestBody{ReadCloser: body, watchdog: dog}
	}
	dog.timer = time.AfterFunc(headerTimeout, dog.fire)
	resp, err := o.inner.RoundTrip(req)
	dog.stopSendTimer()
	if err != nil {
		cancel(nil)
		return nil, dog.explainError(err)
	}
	if trace != nil && resp.StatusCode >= 400 {
		trace.retryAfter = retryAfter(resp.Header)
	}
	resp.Request = req
	resp.Body = &responseBody{ReadCloser: resp.Body, watchdog: dog}
	return resp, nil
}

// watchdog cancels a request that makes no progress: for the stall time while a body is sent or read, and for
// the header time after it was sent. There is no limit on the whole request, since a blob may have any size.
type watchdog struct {
	cancel                      context.CancelCauseFunc
	stallTimeout, headerTimeout time.Duration
	fired                       atomic.Bool

	mu       sync.Mutex
	timer    *time.Timer
	answered bool
}

func (w *watchdog) fire() {
	w.fired.Store(true)
	w.cancel(context.DeadlineExceeded)
}

// stopSendTimer stops the timer for sending; a body that is still being sent has no effect on it afterwards.
func (w *watchdog) stopSendTimer() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.answered = true
	w.timer.Stop()
}

func (w *watchdog) resetSendTimer(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.answered {
		w.timer.Reset(d)
	}
}

func (w *watchdog) explainError(err error) error {
	if err != nil && err != io.EOF && w.fired.Load() {
		return ErrHangs
	}
	return err
}

// requestBody is the body of a request.
type requestBody struct {
	io.ReadCloser
	watchdog *watchdog
}

func (b *requestBody) Read(p []byte) (int, error) {
	b.watchdog.resetSendTimer(b.watchdog.stallTimeout)
	n, err := b.ReadCloser.Read(p)
	if err == io.EOF {
		b.watchdog.resetSendTimer(b.watchdog.headerTimeout)
	}
	return n, err
}

func (b *requestBody) Close() error {
	b.watchdog.resetSendTimer(b.watchdog.headerTimeout)
	return b.ReadCloser.Close()
}

// responseBody is the body of a response.
type responseBody struct {
	io.ReadCloser
	watchdog *watchdog
}

func (b *responseBody) Read(p []byte) (int, error) {
	// Between reads the reader is slow, not the registry.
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
