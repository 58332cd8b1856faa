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
	inner         http.RoundTripper
	userAgent     string
	host, scheme  string
	header, stall time.Duration
}

// trace carries what the auth transport doesn't pass on.
type trace struct {
	// extra is the additional time that the response may take.
	extra time.Duration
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

func (o *outbound) RoundTrip(in *http.Request) (*http.Response, error) {
	tr, _ := in.Context().Value(traceKey{}).(*trace)
	header := o.header
	if tr != nil {
		header += tr.extra
	}
	ctx, cancel := context.WithCancelCause(in.Context())
	w := &watch{cancel: cancel, stall: o.stall, header: header}
	req := in.Clone(ctx)
	req.Header.Set("User-Agent", o.userAgent)
	req.Header.Del("Expect")
	if req.URL.Host == o.host {
		// The auth transport's handshake always tries https first.
		req.URL.Scheme = o.scheme
	}
	if in.GetBody != nil && in.ContentLength > 0 {
		body, err := in.GetBody()
		if err != nil {
			cancel(nil)
			return nil, err
		}
		req.Body = &sentBody{ReadCloser: body, watch: w}
	}
	w.timer = time.AfterFunc(header, w.fire)
	resp, err := o.inner.RoundTrip(req)
	w.answer()
	if err != nil {
		cancel(nil)
		return nil, w.explainError(err)
	}
	if tr != nil && resp.StatusCode >= 400 {
		tr.retryAfter = retryAfter(resp.Header)
	}
	resp.Request = req
	resp.Body = &gotBody{ReadCloser: resp.Body, watch: w}
	return resp, nil
}

// watch cancels a request that makes no progress: for the stall time while a body is sent or read, and for
// the header time after it was sent. There is no limit on the whole request, since a blob may have any size.
type watch struct {
	cancel        context.CancelCauseFunc
	stall, header time.Duration
	fired         atomic.Bool

	mu       sync.Mutex
	timer    *time.Timer
	answered bool
}

func (w *watch) fire() {
	w.fired.Store(true)
	w.cancel(context.DeadlineExceeded)
}

// answer stops the timer for sending; a body that is still being sent has no effect on it afterwards.
func (w *watch) answer() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.answered = true
	w.timer.Stop()
}

func (w *watch) sending(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.answered {
		w.timer.Reset(d)
	}
}

func (w *watch) explainError(err error) error {
	if err != nil && err != io.EOF && w.fired.Load() {
		return ErrHangs
	}
	return err
}

// sentBody is the body of a request.
type sentBody struct {
	io.ReadCloser
	watch *watch
}

func (b *sentBody) Read(p []byte) (int, error) {
	b.watch.sending(b.watch.stall)
	n, err := b.ReadCloser.Read(p)
	if err == io.EOF {
		b.watch.sending(b.watch.header)
	}
	return n, err
}

func (b *sentBody) Close() error {
	b.watch.sending(b.watch.header)
	return b.ReadCloser.Close()
}

// gotBody is the body of a response.
type gotBody struct {
	io.ReadCloser
	watch *watch
}

func (b *gotBody) Read(p []byte) (int, error) {
	// Between reads the reader is slow, not the registry.
	b.watch.timer.Reset(b.watch.stall)
	n, err := b.ReadCloser.Read(p)
	b.watch.timer.Stop()
	return n, b.watch.explainError(err)
}

func (b *gotBody) Close() error {
	b.watch.timer.Stop()
	b.watch.cancel(nil)
	return b.ReadCloser.Close()
}
