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
	// WebhookWarnEvery is the minimum time between two warnings in the log about the same kind of refusal.
	WebhookWarnEvery = time.Hour
	// WebhookRecent is how long a refusal is still reported if a later webhook was accepted.
	WebhookRecent = 10 * time.Minute
)

// Webhooks tracks which webhooks (the registry's notifications) the agent has accepted and refused. The site
// uses that to report a wrongly configured webhook, and to find out whether notifications arrive at all. It is
// safe for concurrent use.
type Webhooks struct {
	// mu guards all fields.
	mu sync.Mutex

	// acceptedAt is when the last webhook was accepted.
	acceptedAt time.Time
	// Stored is the value of acceptedAt that was last written to the store.
	Stored time.Time
	// nextAccepted is closed when the next webhook is accepted. It is nil while nobody waits for that.
	nextAccepted chan struct{}
	// missedAt is when the agent last published a push for which no webhook had arrived.
	missedAt time.Time

	// refusedAt is when the last webhook was refused.
	refusedAt time.Time
	// refusedSince and refusedCount are the start and the length of the series of refusals that is reported.
	refusedSince time.Time
	refusedCount int
	// refusalKind is the kind of the last refusal, as the metric fanout_webhooks_refused_total labels it.
	refusalKind string
	// refusalText explains the last refusal to a person.
	refusalText string
	// warnedAt has the time of the last warning in the log for each kind of refusal.
	warnedAt map[string]time.Time
}

const (
	// acceptedKey is the store's key for the time of the last accepted webhook.
	acceptedKey = "webhook accepted"
	// storeAcceptedInterval is the minimum time between two writes of that time to the store.
	storeAcceptedInterval = time.Hour
	// FirstSweepTime is how long the pushes from the first sweep may take to be published, counted from the
	// end of that sweep.
	FirstSweepTime = time.Minute
)

// WebhookAccepted notes that a webhook was accepted. It writes the time to the store at most once in
// storeAcceptedInterval.
func (p *Publisher) WebhookAccepted() {
	now := time.Now()
	if !p.Webhooks.Accept(now) {
		return
	}
	if err := p.Store.WriteValue(acceptedKey, now); err != nil {
		p.Logger.Warn("storing the time of the last webhook failed", "error", err)
	}
}

// noteMissedPush notes that a push was found without a notification. It ignores the pushes that the first
// sweep has found, since their notifications may have been sent while the agent was stopped.
func (p *Publisher) noteMissedPush() {
	swept := p.Checks.State().SweptSince
	if !swept.IsZero() && time.Since(swept) > FirstSweepTime {
		p.Webhooks.noteMissed()
	}
}

// PolledAt returns when a polled registry was last compared with the catalog. Later pushes are not known yet.
// A registry is polled if it is at headquarters and sends no notifications, so that only sweeps find its
// pushes. For all other registries, PolledAt returns the zero time.
func (p *Publisher) PolledAt() time.Time {
	if p.Registry == nil || !p.Config.Headquarters() {
		return time.Time{}
	}
	if p.Config.Registry.Type == "embedded" || p.Webhooks.areArriving() {
		return time.Time{}
	}
	// Compared is the time since which every tag has been compared with the catalog.
	return p.Checks.State().Compared
}

// Accept notes that a webhook was accepted at now. It returns true if the caller should write that time to the
// store.
func (w *Webhooks) Accept(now time.Time) (shouldStore bool) {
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

// AwaitAccepted waits until a webhook has been accepted after since. It returns false if ctx ends first.
func (w *Webhooks) AwaitAccepted(ctx context.Context, since time.Time) (accepted bool) {
	for {
		w.mu.Lock()
		if w.acceptedAt.After(since) {
			w.mu.Unlock()
			return true
		}
		if w.nextAccepted == nil {
			w.nextAccepted = make(chan struct{})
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

// noteMissed notes that a sweep has found a push for which no webhook had arrived.
func (w *Webhooks) noteMissed() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.missedAt = time.Now()
}

// areArriving reports whether the registry sends webhooks. That is assumed if the last accepted webhook is newer
// than the last push that came without a webhook.
func (w *Webhooks) areArriving() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.acceptedAt.After(w.missedAt)
}

// noteRefused notes that a webhook was refused. It returns true if the caller should log a warning.
func (w *Webhooks) noteRefused(kind, why string) (shouldWarn bool) {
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

// isRefusingLocked reports whether the last refusal is still reported: no webhook was accepted after it, or it
// is recent. The caller must hold mu.
func (w *Webhooks) isRefusingLocked(now time.Time) bool {
	if w.refusedAt.IsZero() {
		return false
	}
	return w.refusedAt.After(w.acceptedAt) || now.Sub(w.refusedAt) < WebhookRecent
}

// Refusal describes the current series of refused webhooks.
type Refusal struct {
	// Since is when the first webhook of the series was refused.
	Since time.Time
	// Count is the number of refused webhooks. It is 0 if none are being refused.
	Count int
	// Kind is the kind of the last refusal, as the metric fanout_webhooks_refused_total labels it.
	Kind string
	// Why explains the last refusal to a person.
	Why string
}

// Refusal returns the current series of refused webhooks, or the zero value if there is none.
func (w *Webhooks) Refusal() Refusal {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.isRefusingLocked(time.Now()) {
		return Refusal{}
	}
	return Refusal{Since: w.refusedSince, Count: w.refusedCount, Kind: w.refusalKind, Why: w.refusalText}
}

// WebhookRefused counts and logs a refused webhook. kind is the label for the metric, why is the explanation
// for a person, and from is the sender's network address.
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

// ReportWebhooks adds the refusal of webhooks to this site's health. It leaves out their number, so that the
// report does not change, and is not sent again, with each refused webhook.
func (p *Publisher) ReportWebhooks(h *treev1.SiteHealth) {
	if r := p.Webhooks.Refusal(); r.Count > 0 {
		h.WebhooksRefusedSince = wording.Timestamp(r.Since)
		h.WebhookRefusal = r.Why
		h.WebhookRefusalKind = r.Kind
	}
}
