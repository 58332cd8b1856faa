package agent

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// maxWebhookBody is the maximum size of a webhook's body, in bytes.
const maxWebhookBody = 4 << 20

// webhookHandler returns the handler for the notifications of a registry. parse reads the format of that
// registry.
//
// A notification is only a hint: the agent asks the registry what has really changed. The time in a
// notification is used to order pushes of the same tag at several registries, unless that time is in the
// future.
func (a *Agent) webhookHandler(parse func([]byte) ([]registry.Event, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		authorization := r.Header.Get("Authorization")
		if a.webhookSecret != "" && subtle.ConstantTimeCompare([]byte(authorization), []byte(a.webhookSecret)) != 1 {
			why := "the header Authorization is not the text of webhook.secretFile"
			if authorization == "" {
				why = "there is no header Authorization with the text of webhook.secretFile"
			}
			a.publisher.WebhookRefused(telemetry.RefusedSecret, why, r.RemoteAddr)
			http.Error(w, "the header Authorization does not carry the webhook secret", http.StatusUnauthorized)
			return
		}

		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxWebhookBody))
		if tooLarge := new(http.MaxBytesError); errors.As(err, &tooLarge) {
			why := fmt.Sprintf("the body has more than %d bytes", tooLarge.Limit)
			a.publisher.WebhookRefused(telemetry.RefusedSize, why, r.RemoteAddr)
			http.Error(w, why, http.StatusRequestEntityTooLarge)
			return
		}
		if err != nil {
			a.publisher.WebhookRefused(telemetry.RefusedBody, "the body did not come whole", r.RemoteAddr)
			http.Error(w, "reading the body: "+err.Error(), http.StatusBadRequest)
			return
		}

		if err := a.handleWebhook(r.Context(), parse, body); err != nil {
			a.publisher.WebhookRefused(telemetry.RefusedInvalid, "it can't be read: "+wording.Error(err), r.RemoteAddr)
			status := http.StatusBadRequest
			if errors.Is(err, registry.ErrEvent) {
				// Report success. After an error status, the distribution registry would send the invalid
				// event again and again, which would block all later events.
				status = http.StatusAccepted
			}
			http.Error(w, err.Error(), status)
			return
		}

		a.publisher.WebhookAccepted()
		w.WriteHeader(http.StatusOK)
	}
}

// handleWebhook processes the events of one notification. If some events are invalid, it processes the valid
// ones and then returns an error. A registry may store a repository under another name than the catalog does.
// Events about a repository that maps to no name of the catalog are ignored.
func (a *Agent) handleWebhook(ctx context.Context, parse func([]byte) ([]registry.Event, error), body []byte) error {
	events, err := parse(body) // the valid events are returned even with an error
	for _, ev := range events {
		catalogName, ok := a.Names.CatalogName(ev.Repository)
		if !ok {
			continue
		}
		ev.Repository = catalogName
		a.handleEvent(ctx, ev)
	}
	return err
}

// isIgnoredEvent reports whether an event needs no action. These events are ignored:
//   - all events at a site without a registry
//   - events about the agent's own tags and repositories
//   - events that the agent's own requests have caused
//   - events about a proxy cache
func (a *Agent) isIgnoredEvent(ev registry.Event) bool {
	if a.Registry == nil {
		return true
	}

	isOwnContent := registry.IsHoldTag(ev.Tag) ||
		desired.IsOwnRepository(ev.Repository) ||
		registry.IsPlaceholder(ev.Repository, ev.Tag, ev.Digest)
	return isOwnContent || ev.UserAgent == userAgent(a.Version) || a.Registry.InProxyCache(ev.Repository)
}

// handleEvent makes the agent examine the tag or the digest of an event, unless the event is ignored.
//
// A registry may send a notification before it serves the change. So the handlers below call ExpectChange,
// which polls the registry, and queues the key once the change is visible. Its last argument is the delay
// before the first poll.
func (a *Agent) handleEvent(ctx context.Context, ev registry.Event) {
	if a.isIgnoredEvent(ev) {
		return
	}
	a.pins.RecordPush(ev)

	eventTime := ev.Time
	if now := a.env.Now(); eventTime.IsZero() || eventTime.After(now) {
		eventTime = now
	}
	change := publish.Announcement{Deleted: ev.Action == registry.ActionDelete, Digest: ev.Digest, At: eventTime}
	if change.Deleted && a.Config.Headquarters() {
		a.history.NoteDeleted(ev)
	}

	_, isFallbackTag := registry.IsFallbackTag(ev.Tag)
	switch {
	case isFallbackTag:
		a.handleFallbackTagEvent(ctx, ev, change)
	case ev.Tag != "":
		a.handleTagEvent(ev, change)
	case ev.Digest != "":
		a.handleDigestEvent(ev, change)
	}
}

// handleFallbackTagEvent handles the change of a fallback tag, which lists the referrers of a manifest, such as
// its signatures.
func (a *Agent) handleFallbackTagEvent(ctx context.Context, ev registry.Event, change publish.Announcement) {
	key := queue.Key{Repository: ev.Repository, Tag: ev.Tag}
	if isPolled := a.publisher.ExpectChange(key, change, 0 /* firstCheck */); !isPolled {
		a.publisher.QueueChanged(ctx, key)
	}
}

// handleTagEvent handles the push or the deletion of an ordinary tag.
func (a *Agent) handleTagEvent(ev registry.Event, change publish.Announcement) {
	if ev.Action == registry.ActionPush {
		if isOwnPut := a.notePushEvent(ev, change.At); isOwnPut {
			// The agent's own delivery wrote the tag and has already read it, so the tag needs no check.
			return
		}
	}

	a.Logger.Debug("the registry reported a change", "ref", ev.Repository+":"+ev.Tag, "action", ev.Action)
	key := queue.Key{Repository: ev.Repository, Tag: ev.Tag}
	a.publisher.ExpectChange(key, change, publish.FirstCheck)
	a.queue.NoteProgress()
	a.queue.Add(key)
}

// handleDigestEvent handles the push or the deletion of a manifest by its digest, without a tag.
func (a *Agent) handleDigestEvent(ev registry.Event, change publish.Announcement) {
	key := queue.Key{Repository: ev.Repository, Digest: ev.Digest}
	switch {
	case a.Config.Headquarters() && ev.Action == registry.ActionPush:
		a.publisher.ExpectChange(key, change, publish.FirstCheck)
		a.queue.Add(key)
	case ev.Action == registry.ActionDelete:
		// The registry may delete the tags of this manifest next, so the check is delayed.
		a.queue.Later(key, reconciler.DeletionTime)
	}
}

// notePushEvent records the push of a tag. It reports whether the push is a put that the agent has just made.
func (a *Agent) notePushEvent(ev registry.Event, eventTime time.Time) (isOwnPut bool) {
	ref := catalog.Ref{Repository: ev.Repository, Tag: ev.Tag}
	byAgent := a.attributeToAgent(ref, ev)

	// HasJustPut must be called before NotePush, which changes its result.
	isOwnPut = byAgent && a.refs.HasJustPut(ref, ev.Digest)
	a.refs.NotePush(ref, refs.Push{At: eventTime, Digest: ev.Digest, Actor: ev.Actor, ByAgent: byAgent})
	a.history.StorePush(ref, ev.Digest, eventTime)
	a.publisher.ReportPusher(ref, ev.Digest, ev.Actor)
	return isOwnPut
}

// attributeToAgent reports whether the notification of a push counts as the result of the agent's own put. A put is
// the write of a tag during a delivery. Call attributeToAgent only once for each notification, because a match uses
// up the recorded put.
//
// The caller has already dropped the notifications that carry the agent's user agent. Two cases remain:
//   - Harbor reports only the account, which is compared with the agent's account.
//   - Some registries report no sender. The push is then compared with the agent's recent puts.
func (a *Agent) attributeToAgent(ref catalog.Ref, ev registry.Event) bool {
	if a.Config.Registry.Type == registry.TypeHarbor {
		return ev.Actor == a.Config.Registry.Username
	}
	return ev.UserAgent == "" && a.refs.TakeOwnPut(ref, ev.Digest)
}
