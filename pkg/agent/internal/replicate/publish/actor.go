package publish

import (
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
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

// actorOfReferrers returns the actor under which new referrers are added to rec. A record has only one actor. If that
// names who has pushed the image, it stays, so that a later signature does not erase the name.
func actorOfReferrers(rec *catalogv1.Record, actor string) string {
	if PushedBy(rec.GetPublishedBy()) != "" {
		return rec.GetPublishedBy()
	}
	return actor
}

// ReportPusher adds an event that names the user who has pushed a digest to the embedded registry. The catalog has no
// trace of a push that is replaced at once or is never published, and that registry has no log of its own. user is
// empty if the push needed no login.
func (p *Publisher) ReportPusher(ref catalog.Ref, digest, user string) {
	if user == "" || p.Config.Registry.Type != "embedded" {
		return
	}
	message := sentence.New("pushed-by", "%s, by %s", digest, user)
	p.Events.AddSentence("Normal", "Pushed", []string{ref.String()}, message, "" /* errorText */)
	p.Logger.Info("a user has pushed an image", "ref", ref.String(), "digest", digest, "actor", user)
}
