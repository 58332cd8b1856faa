package notify

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/text/chinese"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// signatureHeader carries "sha256=" and the HMAC-SHA256 of the body in hex.
	signatureHeader = "Fanout-Signature"

	// maxNotices is the maximum length of one target's queue. If there are more notices, the oldest are
	// dropped.
	maxNotices = 1000
	// StepAge is how long the notice about a step of a rollout is retried. A new leader sends the steps of the
	// past StepAge again. For a web service, StepAge also limits the retries of a problem.
	StepAge = time.Hour
	// maxProblemAge is how long a problem is retried if the target is a chat. This time is longer, since the
	// outage that the message reports may also prevent the message from being sent.
	maxProblemAge = 24 * time.Hour

	// maxRedirects bounds the redirects that one attempt follows.
	maxRedirects = 5
	// noticeTimeout bounds one attempt.
	noticeTimeout = 10 * time.Second
	// maxAnswer is the number of bytes that are read from a response.
	maxAnswer = 4 << 10
	// noticeBackoffMax bounds the wait between two attempts.
	noticeBackoffMax = time.Minute

	// maxRefusals is how often a chat may refuse a message before later messages are tried.
	maxRefusals = 3
	// maxProbes is how many later messages one attempt tries after maxRefusals.
	maxProbes = 4
	// lateAfter is how long a message may wait before it gets a line that reports the delay.
	lateAfter = time.Minute
)

// Event is a CloudEvent 1.0 in its structured form.
type Event struct {
	SpecVersion     string    `json:"specversion"`
	ID              string    `json:"id"`
	Source          string    `json:"source"`
	Type            string    `json:"type"`
	Subject         string    `json:"subject,omitempty"`
	Time            time.Time `json:"time"`
	DataContentType string    `json:"datacontenttype"`
	Data            any       `json:"data"`
	// URL is an extension attribute with the link to the web page. A chat gets this link, too.
	URL string `json:"url,omitempty"`
}

// notice is a notification in the queue of a target.
type notice struct {
	event Event
	// message is the text for a chat. A web service gets the event instead.
	message  string
	queuedAt time.Time
	// isProblem is true for a problem, and false for the step of a rollout.
	isProblem bool
}

// isTooOld reports whether a notice has waited so long that it is given up. Only a problem for a chat gets the long
// time. For a web service the time stays short, since a refused event blocks all later events.
func (n *notifier) isTooOld(item notice) bool {
	if item.isProblem && n.isChat() {
		return time.Since(item.queuedAt) > maxProblemAge
	}
	return time.Since(item.queuedAt) > StepAge
}

// notifier sends notices to one target, which is an entry under the configuration key notify. A target is
// either a chat, which gets texts for people, or a web service, which gets CloudEvents.
//
// Notices are sent in order. The first notice of the queue is retried, and the others wait, until one of these
// happens:
//
//   - The target accepts it.
//   - It is too old, or the queue overflows. It is then dropped.
//   - A chat has refused it maxRefusals times, but accepts a later message. It is then dropped, too.
//
// A notifier is safe for concurrent use.
type notifier struct {
	target config.Notify
	env    *env.Env
	// readSecret returns the secret that signs requests, or "" if the target has none.
	readSecret func() (string, error)
	Client     *http.Client
	Logger     *slog.Logger
	// Outcomes counts the notifications by outcome.
	Outcomes *prometheus.CounterVec

	// writeStored stores the queued problems and chat messages, so that they survive a restart. Steps for a
	// web service are not stored, since the next leader sends them again. The field is nil until loadQueue has
	// run.
	writeStored func([]storedNotice) error
	// requestTimes has the end times of the last requests, if the chat has a rate limit. Only Run uses it.
	requestTimes []time.Time
	// lastFailure is nil unless the last attempt has failed.
	lastFailure atomic.Pointer[failure]
	// translations is nil if the messages are in English.
	translations *chinese.Table

	// mu guards queue.
	mu    sync.Mutex
	queue []notice
	// wake signals to Run that the queue may have new notices.
	wake chan struct{}
}

// newNotifiers registers the counter of notifications, and returns a notifier for each target.
func newNotifiers(
	environment *env.Env, targets []config.Notify, logger *slog.Logger, metrics prometheus.Registerer,
) ([]*notifier, error) {
	count := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fanout_notifications_total",
		Help: "Notifications about rollouts and problems, by outcome: sent, again (to be retried), dropped.",
	}, []string{"outcome"})
	if err := metrics.Register(count); err != nil {
		return nil, err
	}
	for _, outcome := range []string{"sent", "again", "dropped"} {
		count.WithLabelValues(outcome) // starts the series at 0, so that the first notification is an increase
	}

	var notifiers []*notifier
	for _, target := range targets {
		notifiers = append(notifiers, &notifier{
			target:     target,
			env:        environment,
			Client:     newClient(environment),
			Logger:     logger,
			Outcomes:   count,
			wake:       make(chan struct{}, 1),
			readSecret: func() (string, error) { return readSecretFile(target.SecretFile) },
		})
	}
	return notifiers, nil
}

// readSecretFile returns the secret in a file, or "" if path is empty.
func readSecretFile(path string) (string, error) {
	if path == "" {
		return "", nil
	}

	content, err := files.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("reading notify.secretFile: %w", err)
	}
	secret := textfile.Value(content)
	if secret == "" { // this happens while the file is being replaced
		return "", fmt.Errorf("notify.secretFile is empty")
	}
	return secret, nil
}

// newClient returns an HTTP client that refuses redirects that change the scheme or drop the body. It keeps no
// connection open, since a connection may die unnoticed in the hours between two requests.
func newClient(e *env.Env) *http.Client {
	transport := e.Transport()
	transport.DialContext = e.DialWithin(noticeTimeout)
	transport.DisableKeepAlives = true

	return &http.Client{
		Transport: transport,
		CheckRedirect: func(req *http.Request, via []*http.Request) error {
			switch {
			case req.URL.Scheme != via[0].URL.Scheme:
				return fmt.Errorf("redirected from %s to %s", via[0].URL.Scheme, req.URL.Scheme)
			case req.Method != http.MethodPost:
				return fmt.Errorf("status %d: the address redirects to a page, which would not get the message",
					req.Response.StatusCode)
			case len(via) > maxRedirects:
				return fmt.Errorf("more than %d redirects", maxRedirects)
			}
			return nil
		},
	}
}

// add appends notices to the queue. It skips a notice that is already queued. For a chat, it also skips a
// notice without a message.
func (n *notifier) add(list ...notice) {
	n.mu.Lock()
	defer n.mu.Unlock()

	mustStore := false // see writeStored for the notices that are stored
	for _, item := range list {
		isQueued := slices.ContainsFunc(n.queue, func(queued notice) bool { return queued.event.ID == item.event.ID })
		lacksMessage := n.isChat() && item.message == ""
		if isQueued || lacksMessage {
			continue
		}
		item.queuedAt = time.Now()
		n.queue = append(n.queue, item)
		mustStore = mustStore || !n.isResentByNextLeader(item)
	}

	if excess := len(n.queue) - maxNotices; excess > 0 {
		n.queue = n.queue[excess:]
		n.Outcomes.WithLabelValues("dropped").Add(float64(excess))
	}
	if mustStore {
		n.storeQueue()
	}

	select {
	case n.wake <- struct{}{}:
	default:
	}
}

// peek returns the first notices of the queue, at most limit, without removing them.
func (n *notifier) peek(limit int) []notice {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.queue[:min(limit, len(n.queue))])
}

// removeFirst removes the first notice of the queue if its event has the given ID. It does nothing if that
// notice was dropped in the meantime.
func (n *notifier) removeFirst(id string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.queue) == 0 || n.queue[0].event.ID != id {
		return
	}

	wasStored := !n.isResentByNextLeader(n.queue[0])
	n.queue = n.queue[1:]
	if wasStored {
		n.storeQueue()
	}
}

// drop gives up the first notice of the queue, and logs the reason.
func (n *notifier) drop(id string, reason error) {
	n.Outcomes.WithLabelValues("dropped").Inc()
	n.Logger.Warn("dropped a notification that could not be sent",
		"address", loggableAddress(n.target), "id", id, "error", reason)
	n.removeFirst(id)
}

// Run sends the queued notices until ctx ends. After a failure it retries with a growing pause.
func (n *notifier) Run(ctx context.Context) {
	failures, refusals := 0, 0 // since the last success
	for {
		next := n.nextToTry(refusals)
		if len(next) == 0 {
			select {
			case <-ctx.Done():
				return
			case <-n.wake:
			}
			continue
		}

		// Drop an old problem without trying to send it, since another leader may have reported that the
		// problem has ended.
		oldest := next[0]
		if oldest.isProblem && n.isTooOld(oldest) {
			n.drop(oldest.event.ID, errors.New("it is too old"))
			continue
		}

		err := n.sendOneOf(ctx, next)
		n.recordResult(err)
		if err == nil {
			failures = 0
			refusals = 0
			continue
		}
		if ctx.Err() != nil {
			return
		}

		pause := n.retryPause(failures, err)
		failures++
		if errors.As(err, new(refusalError)) {
			refusals++
		}

		n.keepOrDrop(oldest, err, pause)
		if !wait.Sleep(ctx, pause) {
			return
		}
	}
}

// nextToTry returns the notices for the next attempt, which is usually only the first of the queue. If a chat
// keeps refusing that one, its text may be the cause. So some later notices are tried, too.
func (n *notifier) nextToTry(refusals int) []notice {
	if refusals >= maxRefusals {
		return n.peek(1 + maxProbes)
	}
	return n.peek(1)
}

// retryPause returns the pause after an attempt that has failed with err. It grows with the number of earlier
// failures, and is at least as long as the target has requested.
func (n *notifier) retryPause(failures int, err error) time.Duration {
	pause := queue.Delay(n.env, failures, noticeBackoffMax, 0 /* minDelay */)
	if asked, ok := errors.AsType[retryAfterError](err); ok {
		return max(pause, time.Duration(asked))
	}
	return pause
}

// keepOrDrop handles a notice that could not be sent. It stays queued for a retry, unless it is too old.
func (n *notifier) keepOrDrop(item notice, err error, retryIn time.Duration) {
	if n.isTooOld(item) {
		n.drop(item.event.ID, err)
		return
	}
	n.Outcomes.WithLabelValues("again").Inc()
	n.Logger.Info("failed to send a notification",
		"address", loggableAddress(n.target), "id", item.event.ID, "error", err, "retry_in", retryIn)
}

// sendOneOf tries the notices in order, until one is not refused. list must not be empty. If all are refused,
// it returns the first refusal.
//
// If a chat accepts a message right after it has refused others, the texts of the refused messages were the cause.
// These messages are then dropped, since they must not arrive after the later one.
func (n *notifier) sendOneOf(ctx context.Context, list []notice) error {
	var refused []error
	for _, item := range list {
		err := n.sendPaced(ctx, item)
		if errors.As(err, new(refusalError)) {
			refused = append(refused, err)
			continue
		}
		if err != nil {
			return err
		}

		for i, reason := range refused {
			n.drop(list[i].event.ID, reason)
		}
		n.Outcomes.WithLabelValues("sent").Inc()
		n.removeFirst(item.event.ID)
		return nil
	}
	return refused[0]
}

// sendPaced sends a notice as soon as the rate limit of the chat allows it.
func (n *notifier) sendPaced(ctx context.Context, next notice) error {
	limit := chats[n.target.Format].perMinute
	if limit == 0 {
		return n.send(ctx, next)
	}

	if len(n.requestTimes) == limit {
		// Wait until the oldest request has left the chat's window of one minute. The extra second is a
		// margin.
		allowedAt := n.requestTimes[0].Add(time.Minute + time.Second)
		if !wait.Sleep(ctx, time.Until(allowedAt)) {
			return ctx.Err()
		}
		n.requestTimes = n.requestTimes[1:]
	}

	err := n.send(ctx, next)
	n.requestTimes = append(n.requestTimes, time.Now())
	return err
}

// send makes one attempt to send a notice: its message to a chat, or its event to a web service.
func (n *notifier) send(ctx context.Context, next notice) error {
	secret, err := n.readSecret()
	if err != nil {
		return err
	}
	address, err := n.target.Address()
	if err != nil {
		return err
	}

	out := n.payloadFor(next, address, secret)
	body, err := json.Marshal(out.content)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, noticeTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, out.address, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", out.contentType)
	req.Header.Set("User-Agent", "fanoutd")
	if !n.isChat() {
		req.Header.Set(signatureHeader, signature(secret, body))
	}

	resp, err := n.Client.Do(req)
	if err != nil {
		return wording.WithoutURL(err)
	}
	defer resp.Body.Close()
	return n.checkResponse(resp)
}

// payload is a notice in the form that its target expects.
type payload struct {
	address     string
	contentType string
	// content is sent as JSON.
	content any
}

// payloadFor returns what to send to the target for a notice.
func (n *notifier) payloadFor(item notice, address, secret string) payload {
	c, isChat := chats[n.target.Format]
	if !isChat {
		return payload{address: address, contentType: "application/cloudevents+json; charset=UTF-8", content: item.event}
	}

	now := n.env.Now()
	text := item.message
	if time.Since(item.queuedAt) > lateAfter {
		// A new leader may have sent later messages in the meantime, so show the time of this one.
		delayed := Message{sentence.New("chat-delayed", "Delayed since %s", localTime(item.queuedAt))}
		text += "\n" + delayed.render(n.translations)
	}

	label := Message{sentence.New("chat-open", "Open in fanout")}
	page := link{address: item.event.URL, label: label.render(n.translations)}

	out := payload{address: address, contentType: "application/json; charset=UTF-8", content: c.body(text, page, secret, now)}
	if c.sign != nil && secret != "" {
		out.address = c.sign(address, secret, now)
	}
	return out
}

// checkResponse returns an error if a response shows that the target has not accepted a notice.
func (n *notifier) checkResponse(resp *http.Response) error {
	// The status explains a failure better than an error of this read, so it is examined first.
	answer, readErr := io.ReadAll(io.LimitReader(resp.Body, maxAnswer))
	switch {
	case resp.StatusCode == http.StatusTooManyRequests:
		return tooManyRequests(resp.Header)
	case resp.StatusCode == http.StatusBadRequest && n.isChat():
		// Slack and Teams refuse a message with status 400. So count it as a refusal, unless the answer says
		// that the chat is only busy.
		if err := n.checkAnswer(answer); errors.Is(err, errBusy) {
			return err
		}
		return refusalError("status 400")
	case resp.StatusCode < 200 || resp.StatusCode > 299:
		return fmt.Errorf("status %d", resp.StatusCode)
	case readErr != nil:
		return wording.WithoutURL(readErr)
	}
	return n.checkAnswer(answer)
}

// checkAnswer checks the body of a chat's response. For a web service, only the status counts.
func (n *notifier) checkAnswer(answer []byte) error {
	if c, isChat := chats[n.target.Format]; isChat {
		return c.check(answer)
	}
	return nil
}

// loggableAddress returns the part of a target's address that is not secret: its host, or the name of the file
// that contains the address.
func loggableAddress(n config.Notify) string {
	if u, err := url.Parse(n.URL); err == nil && n.URLFile == "" {
		return u.Host
	}
	return n.URLFile
}

// signature returns the value of the signature header for a body.
func signature(secret string, body []byte) string {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write(body)
	return "sha256=" + hex.EncodeToString(mac.Sum(nil))
}
