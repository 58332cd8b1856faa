package publish

import (
	"strings"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Actor returns the actor under which a change of a ref is entered in the catalog. The actor names how this
// site has learned of the change: "webhook" if the registry has reported a push, or else "sweep".
func (p *Publisher) Actor(ref catalog.Ref) string {
	if p.Refs.LastPush(ref).At.IsZero() {
		return "sweep"
	}
	return actorWebhook
}

// actorWebhook is the actor of a push that the registry reported.
const actorWebhook = "webhook"

// ActorOf is like Actor, for the push of a particular digest. If the registry has reported the user who pushed
// it, the result includes that name, as in "webhook (alice)".
func (p *Publisher) ActorOf(ref catalog.Ref, digest string) string {
	if user := p.Refs.LastPush(ref).ActorOf(digest); user != "" {
		return webhookActor(user)
	}
	return p.Actor(ref)
}

// webhookActor returns the actor of a push that the registry has reported. user is empty if it is not known.
func webhookActor(user string) string {
	if user == "" {
		return actorWebhook
	}
	return actorWebhook + " (" + user + ")"
}

// PushedBy returns the name of the user in an actor that ActorOf has made. It returns "" if the actor has no
// name.
func PushedBy(actor string) string {
	if user, ok := strings.CutPrefix(actor, actorWebhook+" ("); ok && strings.HasSuffix(user, ")") {
		return strings.TrimSuffix(user, ")")
	}
	return ""
}
