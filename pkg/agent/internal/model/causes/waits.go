package causes

import (
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// This file has the explanations for a site that differs from the catalog although no operation has failed. See
// releases.go for rollouts, purges.go for purges, and conditions.go for the conditions of a whole site.

// ExplainDrift explains why the agent does not undo a change that somebody made in this site's registry.
// served is the digest that the tag points to now. It is empty if the tag was deleted.
func (x *Explainer) ExplainDrift(ref catalog.Ref, served string) *treev1.Trouble {
	// At headquarters, the setting publish.deletes decides about a deletion. In all other cases, the setting drift
	// decides.
	if x.Config.Headquarters() && served == "" {
		return New(cause.Drift,
			sentence.New("deletion-unpublished",
				"it was deleted in that registry, and by publish.deletes such a deletion is not published"),
			sentence.New("fix-deletion-unpublished", "run fanoutctl unpublish %s to delete it everywhere", ref))
	}

	summary := sentence.New("drift-changed", "the tag was changed there, and drift is set to report")
	if served == "" {
		summary = sentence.New("drift-deleted", "the tag was deleted there, and drift is set to report")
	}
	return New(cause.Drift, summary, sentence.New("fix-drift", "set drift to repair in the Group document for %s, or, if the "+
		"configuration of its agents sets it, change that and restart them", x.Config.Group))
}

// DifferenceAccepted explains that a tag was changed in a site's registry, and that the settings accept such
// changes.
func DifferenceAccepted() *treev1.Trouble {
	return New(cause.Accepted, sentence.New("drift-accepted", "the tag was changed there, and drift is set to accept"),
		sentence.New("fix-drift-accepted", "set drift to repair in the Group document for the group, or, if the "+
			"configuration of its agents sets it, change that and restart them"))
}

// NotSelected returns the reason for a tag that a group does not subscribe to.
func NotSelected(group, tag string) *sentence.Sentence {
	return sentence.New("not-selected", "subscribe.tags of %s does not select the tag %s", group, tag)
}

// Expired explains that a site does not need a tag, because a registry's retention has deleted it. everywhere
// is true if the tag has expired for all sites, and false if only the site's own registry has deleted it.
func Expired(ref catalog.Ref, everywhere bool) *treev1.Trouble {
	if everywhere {
		return New(cause.Expired,
			sentence.New("expired", "headquarters has deleted the tag, so only the sites that have the image keep it"),
			sentence.New("fix-expired", "to deliver it again, push it, or run fanoutctl undo %s", ref))
	}
	return New(cause.Expired,
		sentence.New("expired-there", "that registry has deleted the tag, and other sites still get the image"),
		sentence.New("fix-expired-there", "to get it back there, run fanoutctl deletions restore %s", ref))
}

// Upgrade returns the advice for a site whose agent is too old.
func Upgrade(site string) *sentence.Sentence {
	return sentence.New("fix-older-version", "upgrade the agent of %s", site)
}

// Shadow explains that a site leaves a tag unchanged because it is in shadow mode, in which the agent only
// compares and reports. action is what the site would do otherwise, as ShadowAction returns it, and why is the
// reason for that action.
func Shadow(action *sentence.Sentence, why string) *treev1.Trouble {
	return New(cause.Shadow,
		sentence.New("shadow-mode", "the site is in shadow mode; otherwise it %s: %s", action, sentence.Quote(why)),
		sentence.New("fix-shadow-mode", "when all is as you want it, take the repositories over with 'fanoutctl harbor cutover'"))
}

// ShadowAction describes what a site would do if it were not in shadow mode: deliver the image with the given
// digest, or delete the tag if digest is empty.
func ShadowAction(digest string) *sentence.Sentence {
	if digest == "" {
		return sentence.New("would-delete", "would delete the tag")
	}
	return sentence.New("would-deliver", "would deliver %s", digest)
}

// IsShadow reports whether an explanation means that a tag is left unchanged because of shadow mode.
func IsShadow(t *treev1.Trouble) bool { return t.GetExactCause() == cause.Shadow }

// SignatureHeld explains that a signature is missing because the registry has deleted it together with its
// image.
func SignatureHeld() *treev1.Trouble {
	return New(cause.Accepted,
		sentence.New("signature-held", "the signature was deleted with its image, and comes back with it"), nil)
}

// SignatureMissing returns the reason for an image whose signature is not delivered. The signature is stored
// under a tag of its own, and why explains why that tag is not delivered.
func SignatureMissing(tag string, why *sentence.Sentence) *sentence.Sentence {
	return sentence.New("signature-missing", "its signature %s is missing: %s", tag, why)
}

// Queued returns the reason for a ref that waits, if no more specific reason is known.
func Queued() *sentence.Sentence { return sentence.New("queued", "it is queued there") }

// SharedStorage explains that a site leaves a delivery to the site deliverer, because both use the same
// storage.
func SharedStorage(deliverer string) *treev1.Trouble {
	t := New(cause.SharedStorage,
		sentence.New("shared-storage", "%s delivers to the storage that this site shares with it", deliverer), nil)
	t.Deliverer = deliverer
	return t
}

// Witness explains why nothing is delivered to a witness.
func Witness() *treev1.Trouble {
	return New(cause.Witness, sentence.New("witness", "it is a witness: it has no registry"), nil)
}

// Stop returns the error with which a bandwidth budget stops transfers until the given time. The error can be
// sent over a link, and carries the explanation why: as plain texts, and as encoded sentences for translations.
// Stopped rebuilds the explanation from them.
func Stop(why *treev1.Trouble, until time.Time) transfer.StoppedError {
	sentences := &treev1.Trouble{SummarySentence: why.GetSummarySentence(), MendSentence: why.GetMendSentence()}
	// Encoding fails only for invalid text. The plain texts are enough in that case.
	encoded, _ := proto.Marshal(sentences)

	return transfer.StoppedError{
		Reason:    why.GetSummary(),
		Fix:       why.GetMend(),
		Sentences: string(encoded),
		Until:     until,
	}
}

// Stopped explains that a ref waits for a bandwidth budget. It rebuilds the explanation from an error that
// Stop has returned, possibly at another site.
func Stopped(stop transfer.StoppedError) *treev1.Trouble {
	sentences := &treev1.Trouble{}
	// The encoded sentences serve only for translations. If they can't be decoded, use the plain texts alone.
	if err := proto.Unmarshal([]byte(stop.Sentences), sentences); err != nil {
		sentences = nil
	}

	summary := sentence.Of(stop.Reason, sentences.GetSummarySentence())
	fix := sentence.Of(stop.Fix, sentences.GetMendSentence())
	return New(cause.Budget, summary, fix)
}

// DeletionWaits explains that a ref has disappeared from a registry of headquarters, but still exists
// elsewhere because its deletion waits for approval.
func DeletionWaits(ref catalog.Ref) *treev1.Trouble {
	return New(cause.DeletionWaits,
		sentence.New("deletion-waits",
			"it disappeared from that registry, and the deletion of many tags, or of one that a release "+
				"or its rollback needs, waits for approval"),
		sentence.New("fix-deletion-waits", "run fanoutctl deletions restore %s to get it back, or fanoutctl deletions "+
			"allow %s to delete it everywhere", ref, ref))
}

// SubscriptionWaits explains that a changed subscription waits for approval, because it would remove the tags
// that loss describes. It returns nil if loss is nil.
func SubscriptionWaits(loss *desired.Loss) *treev1.Trouble {
	var summary *sentence.Sentence
	switch {
	case loss == nil:
		return nil
	case len(loss.Emptied) > 0:
		summary = sentence.New("subscription-empties", "the changed subscription waits for approval, because it would "+
			"remove all tags of repositories such as %s", strings.Join(loss.Emptied, ", "))
	case loss.Tags > 0:
		summary = sentence.New("subscription-removes-tags", "the changed subscription waits for approval, because it "+
			"would remove %s tags, which is more than half of all", loss.Tags)
	default:
		summary = sentence.New("subscription-removes-live", "the changed subscription waits for approval, because it "+
			"would remove the live release %s", loss.Live)
	}

	// Central means that the change comes from headquarters' Group documents, and not from the group's own
	// configuration.
	if loss.Central {
		return New(cause.SubscriptionWaits, summary, sentence.New("fix-subscription-documents", "correct the Group documents and "+
			"apply them again, or allow the change with fanoutctl apply --allow-removals or with fanoutctl deletions "+
			"allow --group %s; until then the earlier values apply", loss.Group))
	}
	return New(cause.SubscriptionWaits, summary, sentence.New("fix-subscription-configuration", "correct subscribe.tags and "+
		"subscribe.keep at all members and restart them, or allow the change with fanoutctl deletions allow --group %s; "+
		"until then the earlier values apply", loss.Group))
}

// ContentDamaged explains that "fanoutctl verify" has found lost or damaged content in an image.
func ContentDamaged(site string) *treev1.Trouble {
	return New("registry-lacks", sentence.New("verify-found-loss", "the registry has lost or damaged a part of the image"),
		sentence.New("fix-verify-found-loss", "run fanoutctl verify %s --repair, or wait for the next sweep", site))
}
