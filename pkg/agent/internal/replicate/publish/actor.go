package publish

import (
	"strings"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Actor returns how this site learned of a push: by a webhook, or by a sweep.
func (p *Publisher) Actor(ref catalog.Ref) string {
	if p.Refs.LastPush(ref).At.IsZero() {
		return "sweep"
	}
	return actorWebhook
}

// actorWebhook is the actor of a push that the registry reported.
const actorWebhook = "webhook"

// ActorOf is Actor for the push of a digest, with the name of the user who pushed it if the registry reported
// one.
func (p *Publisher) ActorOf(ref catalog.Ref, digest string) string {
	if user := p.Refs.LastPush(ref).ActorOf(digest); user != "" {
		return webhookActor(user)
	}
	return p.Actor(ref)
}

// webhookActor returns the actor of a reported push. The user may be empty.
func webhookActor(user string) string {
	if user == "" {
		return actorWebhook
	}
	return actorWebhook + " (" + user + ")"
}

// PushedBy returns the name that ActorOf added; empty: none.
func PushedBy(actor string) string {
	if user, ok := strings.CutPrefix(actor, actorWebhook+" ("); ok && strings.HasSuffix(user, ")") {
		return strings.TrimSuffix(user, ")")
	}
	return ""
}
