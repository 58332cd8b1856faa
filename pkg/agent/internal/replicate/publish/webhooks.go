package publish

import (
	"context"
	"net"
	"sync"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
)

const (
	// WebhookWarnEvery is the least time between two warnings in the log for the same reason.
	WebhookWarnEvery = time.Hour
	// WebhookRecent is how long a refusal is reported after another webhook was accepted.
	WebhookRecent = 10 * time.Minute
)

// Webhooks has the results of the registries' notifications. Safe for concurrent use.
type Webhooks struct {
	mu       sync.Mutex
	accepted time.Time // the last one
	refused  time.Time // the last one
	since    time.Time // the first one of those that are reported
	count    int       // of those
	kind     string    // of the last one, as fanout_webhooks_refused_total counts it
	why      string    // of the last one, in words
	warned   map[string]time.Time
	Stored   time.Time // the last acceptance that the store knows of
	missed   time.Time // when the last push was published of which no notification had come
	next     chan struct{}
}

const (
	acceptedKey = "webhook accepted"
	// storeAcceptedEvery is how often the store is told that webhooks come.
	storeAcceptedEvery = time.Hour
	// FirstSweepTime is how long after the first sweep its pushes are published.
	FirstSweepTime = time.Minute
)

// WebhookAccepted notes an accepted webhook.
func (p *Publisher) WebhookAccepted() {
	if now := time.Now(); p.Webhooks.Accept(now) {
		if err := p.Store.WriteValue(acceptedKey, now); err != nil {
			p.Logger.Warn("storing the time of the last webhook failed", "error", err)
		}
	}
}

// pushMissed notes that a push was found without a notification. It does not count pushes that the first
// sweep finds: they may have been announced while the agent was stopped.
func (p *Publisher) pushMissed() {
	swept := p.Checks.State().SweptSince
	if !swept.IsZero() && time.Since(swept) > FirstSweepTime {
		p.Webhooks.miss()
	}
}

// PolledAt returns when the registry was last compared with the catalog, if headquarters' registry sends no
// notifications. Newer pushes are then unknown. Otherwise it returns the zero time.
func (p *Publisher) PolledAt() time.Time {
	if p.Registry == nil || !p.Config.Headquarters() || p.Config.Registry.Type == "embedded" || p.Webhooks.come() {
		return time.Time{}
	}
	return p.Checks.State().Compared
}

// Accept notes an accepted webhook, and reports whether the store should be updated.
func (w *Webhooks) Accept(now time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.accepted = now
	if w.next != nil {
		close(w.next)
		w.next = nil
	}
	if now.Sub(w.Stored) < storeAcceptedEvery {
		return false
	}
	w.Stored = now
	return true
}

// AcceptedSince reports whether a webhook was accepted after a time.
func (w *Webhooks) AcceptedSince(t time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.accepted.After(t)
}

// Arrive waits until a webhook is accepted after a time, and reports whether that happened before ctx ended.
func (w *Webhooks) Arrive(ctx context.Context, since time.Time) bool {
	for {
		w.mu.Lock()
		if w.accepted.After(since) {
			w.mu.Unlock()
			return true
		}
		if w.next == nil {
			w.next = make(chan struct{}) // closed when the next one is accepted
		}
		next := w.next
		w.mu.Unlock()
		select {
		case <-ctx.Done():
			return false
		case <-next:
		}
	}
}

// miss notes that the sweep found a push without a notification.
func (w *Webhooks) miss() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.missed = time.Now()
}

// come reports whether the registry sends notifications: one came since the sweep last found a push without
// one.
func (w *Webhooks) come() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.accepted.After(w.missed)
}

// refuse notes a refusal, and reports whether it should be logged.
func (w *Webhooks) refuse(reason, why string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	if !w.currentLocked(now) {
		w.since = now
		w.count = 0
	}
	w.refused = now
	w.kind = reason
	w.why = why
	w.count++
	if last, ok := w.warned[reason]; ok && now.Sub(last) < WebhookWarnEvery {
		return false
	}
	if w.warned == nil {
		w.warned = map[string]time.Time{}
	}
	w.warned[reason] = now
	return true
}

// currentLocked reports whether the last refusal is still reported. The caller holds mu.
func (w *Webhooks) currentLocked(now time.Time) bool {
	return !w.refused.IsZero() && (w.refused.After(w.accepted) || now.Sub(w.refused) < WebhookRecent)
}

// Refusal describes the webhooks that are refused now.
type Refusal struct {
	Since time.Time
	Count int    // 0: none are refused
	Kind  string // of the last one, as fanout_webhooks_refused_total counts it
	Why   string // the last one was refused
}

// Refusal returns the webhooks that are refused now.
func (w *Webhooks) Refusal() Refusal {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.currentLocked(time.Now()) {
		return Refusal{}
	}
	return Refusal{Since: w.since, Count: w.count, Kind: w.kind, Why: w.why}
}

// WebhookRefused notes a webhook that was refused. from is the sender's address.
func (p *Publisher) WebhookRefused(reason, why, from string) {
	if host, _, err := net.SplitHostPort(from); err == nil {
		why += "; it came from " + host
	}
	p.Counts.Webhooks.WithLabelValues(reason).Inc()
	if p.Webhooks.refuse(reason, why) {
		p.Logger.Warn("refused a registry's webhook; the sweep will find its pushes", "reason", why)
	}
}

// CompareSecret is the advice for a webhook with a wrong secret.
const CompareSecret = "have the registry send the whole text of the file webhook.secretFile as the header Authorization" +
	" (distribution: notifications.endpoints.headers; Harbor: Auth Header)"

// ReportWebhooks adds refused webhooks to this site's health. The text does not change with each one, so that
// it is not sent again and again.
func (p *Publisher) ReportWebhooks(h *treev1.SiteHealth) {
	if r := p.Webhooks.Refusal(); r.Count > 0 {
		h.WebhooksRefusedSince = wording.Timestamp(r.Since)
		h.WebhookRefusal = r.Why
		h.WebhookRefusalKind = r.Kind
	}
}
