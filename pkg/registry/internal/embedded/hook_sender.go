package embedded

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry/oci"
	"github.com/fanout-io/fanout/internal/transport/redial"
	"github.com/fanout-io/fanout/internal/wait"
)

const (
	// hookQueueSize is the number of notifications that may wait. Further ones are dropped.
	hookQueueSize   = 1024
	maxHookAttempts = 5
	// hookTimeout limits one attempt over HTTP.
	hookTimeout = 5 * time.Second
	// hookRetryDelay is the pause after the first failed attempt. It grows with the square of the attempts.
	hookRetryDelay = 200 * time.Millisecond
	// maxHookResponseBytes is how much of a response body is read before it is closed.
	maxHookResponseBytes = 4 << 10
)

// hookSender sends a notification when a manifest is pushed to the embedded registry, or when a tag, a
// manifest or a blob is deleted. The notifications have the format of the distribution registry.
//
// The distribution registry's own sender is not used, because it can't be stopped, and retries an event
// forever. hookSender drops a notification that it cannot deliver, since a webhook only makes the receiver
// notice a change sooner.
type hookSender struct {
	env         *env.Env
	url, secret string
	// notify, if set, receives the notifications instead of url.
	notify func(ctx context.Context, body []byte) error
	log    *slog.Logger
	queue  chan hookEvent
	client *http.Client
}

// hookEvent is one event in the notification format of the distribution registry.
type hookEvent struct {
	ID        string      `json:"id"`
	Timestamp time.Time   `json:"timestamp"`
	Action    string      `json:"action"`
	Target    hookTarget  `json:"target"`
	Request   hookRequest `json:"request"`
	Actor     hookActor   `json:"actor,omitzero"`
}

// hookActor is the user who has made a change.
type hookActor struct {
	Name string `json:"name"`
}

type hookTarget struct {
	MediaType  string `json:"mediaType,omitempty"`
	Digest     string `json:"digest,omitempty"`
	Repository string `json:"repository"`
	Tag        string `json:"tag,omitempty"`
}

type hookRequest struct {
	Addr      string `json:"addr"`
	Host      string `json:"host"`
	Method    string `json:"method"`
	UserAgent string `json:"useragent"`
}

func newHookSender(cfg Config, log *slog.Logger) *hookSender {
	transport := redial.New(cfg.Env, nil /* TLS configuration */, func(t *http.Transport) { t.Proxy = nil })
	return &hookSender{
		url:    cfg.HookURL,
		secret: cfg.HookSecret,
		notify: cfg.Notify,
		env:    cfg.Env,
		log:    log,
		queue:  make(chan hookEvent, hookQueueSize),
		client: &http.Client{Timeout: hookTimeout, Transport: transport},
	}
}

// run delivers the queued events one after another, until ctx ends.
func (s *hookSender) run(ctx context.Context) {
	defer s.client.CloseIdleConnections()
	for {
		select {
		case <-ctx.Done():
			return
		case e := <-s.queue:
			s.deliver(ctx, e)
		}
	}
}

// deliver sends one event. It gives up after maxHookAttempts.
func (s *hookSender) deliver(ctx context.Context, event hookEvent) {
	body, err := json.Marshal(map[string]any{"events": []hookEvent{event}})
	if err != nil {
		return
	}

	for attempt := 1; ; attempt++ {
		err = s.post(ctx, body)
		if err == nil || ctx.Err() != nil {
			return
		}

		pause := time.Duration(attempt*attempt) * hookRetryDelay
		if attempt == maxHookAttempts || wait.For(ctx, pause) != nil {
			s.log.Warn("notification of the embedded registry not delivered", "error", err)
			return
		}
	}
}

// post makes one attempt to deliver a notification.
func (s *hookSender) post(ctx context.Context, body []byte) error {
	if s.notify != nil {
		return s.notify(ctx, body)
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/vnd.docker.distribution.events.v2+json")
	if s.secret != "" {
		req.Header.Set("Authorization", s.secret)
	}

	resp, err := s.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	// Drain the body, so that the connection can be reused.
	_, _ = io.CopyN(io.Discard, resp.Body, maxHookResponseBytes)
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("the response is %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	return nil
}

// watch wraps a handler, and queues a notification after each successful put or deletion of a manifest or a
// tag, and after each deletion of a blob.
func (s *hookSender) watch(next http.Handler) http.Handler {
	if s.url == "" && s.notify == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		repo, reference, ok := changedBy(r)
		if !ok {
			next.ServeHTTP(w, r)
			return
		}

		recorder := &statusWriter{ResponseWriter: w}
		next.ServeHTTP(recorder, r)
		if recorder.status/100 != 2 {
			return
		}

		event := s.newEvent(r, w.Header(), repo, reference)
		select {
		case s.queue <- event:
		default:
			s.log.Warn("notification of the embedded registry dropped: the queue is full")
		}
	})
}

// newEvent describes the successful put or deletion r. response has the headers of its response, and reference
// is the tag or the digest in its path.
func (s *hookSender) newEvent(r *http.Request, response http.Header, repo, reference string) hookEvent {
	event := hookEvent{
		ID:        rand.Text(),
		Timestamp: s.env.Now().UTC(),
		Target:    hookTarget{Repository: repo},
		Request: hookRequest{
			Addr:      r.RemoteAddr,
			Host:      r.Host,
			Method:    r.Method,
			UserAgent: r.UserAgent(),
		},
		Actor: hookActor{Name: userOf(r.Context())},
	}
	if oci.ValidDigest(reference) {
		event.Target.Digest = reference
	} else {
		event.Target.Tag = reference
	}

	if r.Method == http.MethodDelete {
		event.Action = "delete"
		return event
	}

	// A push always names the digest, even if it was by tag. The response has that digest.
	event.Action = "push"
	event.Target.Digest = response.Get("Docker-Content-Digest")
	event.Target.MediaType = oci.MediaType(r.Header)
	return event
}

// changedBy returns the manifest that a request puts or deletes, or the blob that it deletes. ok is false for
// all other requests.
func changedBy(r *http.Request) (repo, reference string, ok bool) {
	if r.Method != http.MethodPut && r.Method != http.MethodDelete {
		return "", "", false
	}
	repo = rawRepositoryOf(r)
	// The path is /v2/REPO/KIND/REFERENCE.
	kind, reference, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/v2/"+repo+"/"), "/")
	deletesBlob := kind == "blobs" && r.Method == http.MethodDelete && oci.ValidDigest(reference)
	return repo, reference, kind == "manifests" || deletesBlob
}

// statusWriter records the status of a response.
type statusWriter struct {
	http.ResponseWriter
	status int
}

func (w *statusWriter) WriteHeader(status int) {
	if w.status == 0 {
		w.status = status
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *statusWriter) Write(p []byte) (int, error) {
	if w.status == 0 {
		w.status = http.StatusOK
	}
	return w.ResponseWriter.Write(p)
}

func (w *statusWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
