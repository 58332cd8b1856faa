package agent

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"net/http"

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

// maxWebhookBody bounds the body of a webhook, in bytes.
const maxWebhookBody = 4 << 20

// webhookHandler accepts the notifications of a registry. A notification only says where to look: the agent asks the
// registry what has changed. Its time orders the pushes of one tag at several registries, unless it is in the future.
func (a *Agent) webhookHandler(parse func([]byte) ([]registry.Event, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if a.webhookSecret != "" && subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")),
			[]byte(a.webhookSecret)) != 1 {
			why := "the header Authorization is not the text of webhook.secretFile"
			if r.Header.Get("Authorization") == "" {
				why = "there is no header Authorization with the text of webhook.secretFile"
			}
			a.publisher.WebhookRefused(telemetry.RefusedSecret, why, r.RemoteAddr)
			http.Error(w, "the header Authorization does not carry the webhook secret", http.StatusUnauthorized)
			return
		}
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxWebhookBody))
		if tooLarge := new(http.MaxBytesError); errors.As(err, &tooLarge) {
			a.publisher.WebhookRefused(telemetry.RefusedSize, fmt.Sprintf("the body has more than %d bytes",
				tooLarge.Limit), r.RemoteAddr)
			http.Error(w, fmt.Sprintf("the body has more than %d bytes", tooLarge.Limit),
				http.StatusRequestEntityTooLarge)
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
				status = http.StatusAccepted // otherwise distribution repeats it, which blocks all later events
			}
			http.Error(w, err.Error(), status)
			return
		}
		a.publisher.WebhookAccepted()
		w.WriteHeader(http.StatusOK)
	}
}

// handleWebhook processes one notification. It skips invalid events, and then returns an error.
func (a *Agent) handleWebhook(ctx context.Context, parse func([]byte) ([]registry.Event, error), body []byte) error {
	events, err := parse(body)
	known := false
	for _, ev := range events {
		ev.Repository, known = a.Names.CatalogName(ev.Repository)
		if !known {
			continue
		}
		a.handleEvent(ctx, ev)
	}
	return err
}

// handleEvent queues the tag or the digest that an event names.
func (a *Agent) handleEvent(ctx context.Context, ev registry.Event) {
	if a.Registry == nil || registry.IsHoldTag(ev.Tag) || desired.OwnRepository(ev.Repository) ||
		registry.IsPlaceholder(ev.Repository, ev.Tag, ev.Digest) || ev.UserAgent == userAgent(a.Version) ||
		a.Registry.InProxyCache(ev.Repository) {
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
	switch key := (queue.Key{Repository: ev.Repository, Tag: ev.Tag}); {
	case isFallbackTag:
		if !a.publisher.ExpectChange(key, change, 0) {
			a.publisher.QueueChanged(ctx, key)
		}
	case ev.Tag != "":
		if ev.Action == registry.ActionPush {
			ref := catalog.Ref{Repository: ev.Repository, Tag: ev.Tag}
			byAgent := a.isByAgent(ref, ev)
			isOwnPut := byAgent && a.refs.HasJustPut(ref, ev.Digest) // before the push is noted
			a.refs.NotePush(ref, refs.Push{At: eventTime, Digest: ev.Digest, Actor: ev.Actor, ByAgent: byAgent})
			a.history.StorePush(ref, ev.Digest, eventTime)
			if isOwnPut {
				return // the delivery has read the tag already
			}
		}
		a.Logger.Debug("the registry reported a change", "ref", ev.Repository+":"+ev.Tag, "action", ev.Action)
		a.publisher.ExpectChange(key, change, publish.FirstCheck)
		a.queue.Add(key)
	case ev.Digest != "" && a.Config.Headquarters() && ev.Action == registry.ActionPush:
		key.Digest = ev.Digest
		a.publisher.ExpectChange(key, change, publish.FirstCheck)
		a.queue.Add(key)
	case ev.Digest != "" && ev.Action == registry.ActionDelete:
		key.Digest = ev.Digest
		a.queue.Later(key, reconciler.DeletionTime) // its tags may be deleted next
	}
}

// isByAgent reports whether the notification of a push is taken for that of the agent's own put. Call it once for each. Those
// with the agent's user agent have been dropped before. Harbor names only the account, and some registries name nobody.
func (a *Agent) isByAgent(ref catalog.Ref, ev registry.Event) bool {
	if a.Config.Registry.Type == registry.TypeHarbor {
		return ev.Actor == a.Config.Registry.Username
	}
	return ev.UserAgent == "" && a.refs.TakeOwnPut(ref, ev.Digest)
}
