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
	mu           sync.Mutex
	acceptedAt   time.Time // the last one
	refusedAt    time.Time // the last one
	refusedSince time.Time // the first one of those that are reported
	refusedCount int       // of those
	refusalKind  string    // of the last one, as fanout_webhooks_refused_total counts it
	refusalText  string    // of the last one, in words
	warnedAt     map[string]time.Time
	Stored       time.Time // the last acceptance that the store knows of
	missedAt     time.Time // when the last push was published of which no notification had come
	nextAccepted chan struct{}
}

const (
	acceptedKey = "webhook accepted"
	// storeAcceptedInterval is how often the store is told that webhooks come.
	storeAcceptedInterval = time.Hour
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

// noteMissedPush notes that a push was found without a notification. It does not count pushes that the first
// sweep finds: they may have been announced while the agent was stopped.
func (p *Publisher) noteMissedPush() {
	swept := p.Checks.State().SweptSince
	if !swept.IsZero() && time.Since(swept) > FirstSweepTime {
		p.Webhooks.noteMissed()
	}
}

// PolledAt returns when the registry was last compared with the catalog, if headquarters' registry sends no
// notifications. Newer pushes are then unknown. Otherwise it returns the zero time.
func (p *Publisher) PolledAt() time.Time {
	if p.Registry == nil || !p.Config.Headquarters() || p.Config.Registry.Type == "embedded" || p.Webhooks.areArriving() {
		return time.Time{}
	}
	return p.Checks.State().Compared
}

// Accept notes an accepted webhook, and reports whether the store should be updated.
func (w *Webhooks) Accept(now time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.acceptedAt = now
	if w.nextAccepted != nil {
		close(w.nextAccepted)
		w.nextAccepted = nil
	}
	if now.Sub(w.Stored) < storeAcceptedInterval {
		return false
	}
	w.Stored = now
	return true
}

// AcceptedSince reports whether a webhook was accepted after a time.
func (w *Webhooks) AcceptedSince(t time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.acceptedAt.After(t)
}

// AwaitAccepted waits until a webhook is accepted after a time, and reports whether that happened before ctx ended.
func (w *Webhooks) AwaitAccepted(ctx context.Context, since time.Time) bool {
	for {
		w.mu.Lock()
		if w.acceptedAt.After(since) {
			w.mu.Unlock()
			return true
		}
		if w.nextAccepted == nil {
			w.nextAccepted = make(chan struct{}) // closed when the next one is accepted
		}
		next := w.nextAccepted
		w.mu.Unlock()
		select {
		case <-ctx.Done():
			return false
		case <-next:
		}
	}
}

// noteMissed notes that the sweep found a push without a notification.
func (w *Webhooks) noteMissed() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.missedAt = time.Now()
}

// areArriving reports whether the registry sends notifications: one came since the sweep last found a push without
// one.
func (w *Webhooks) areArriving() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.acceptedAt.After(w.missedAt)
}

// noteRefused notes a refusal, and reports whether it should be logged.
func (w *Webhooks) noteRefused(kind, why string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	if !w.isRefusingLocked(now) {
		w.refusedSince = now
		w.refusedCount = 0
	}
	w.refusedAt = now
	w.refusalKind = kind
	w.refusalText = why
	w.refusedCount++
	if last, ok := w.warnedAt[kind]; ok && now.Sub(last) < WebhookWarnEvery {
		return false
	}
	if w.warnedAt == nil {
		w.warnedAt = map[string]time.Time{}
	}
	w.warnedAt[kind] = now
	return true
}

// isRefusingLocked reports whether the last refusal is still reported. The caller holds mu.
func (w *Webhooks) isRefusingLocked(now time.Time) bool {
	return !w.refusedAt.IsZero() && (w.refusedAt.After(w.acceptedAt) || now.Sub(w.refusedAt) < WebhookRecent)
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
	if !w.isRefusingLocked(time.Now()) {
		return Refusal{}
	}
	return Refusal{Since: w.refusedSince, Count: w.refusedCount, Kind: w.refusalKind, Why: w.refusalText}
}

// WebhookRefused notes a webhook that was refused. from is the sender's address.
func (p *Publisher) WebhookRefused(kind, why, from string) {
	if host, _, err := net.SplitHostPort(from); err == nil {
		why += "; it came from " + host
	}
	p.Counts.Webhooks.WithLabelValues(kind).Inc()
	if p.Webhooks.noteRefused(kind, why) {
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
