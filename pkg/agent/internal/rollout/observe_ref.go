package rollout

import (
	"cmp"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file translates the state of one ref at one site into a state for the rollout.

// confirmedRefState is like refState, but takes signed receipts into account. If receipts are required, a
// released ref counts as delivered only when the site itself has confirmed it. Headquarters' own sites need no
// receipts.
func (o *observer) confirmedRefState(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth, ref catalog.Ref,
) (state string, reason *sentence.Sentence) {
	verdict := o.verdict(site, ref)
	state, reason = o.refState(r, g, site, ref, verdict)
	if state != catalog.ObservedDelivered || o.missingReceipt == nil {
		return state, reason
	}
	if isUnreleased(g) || g.GetGroup() == o.ownGroup || verdict.State == states.Unsubscribed {
		return state, reason
	}

	rec, _ := o.snap.Get(ref)
	if why := o.missingReceipt(site, rec); why != "" {
		return catalog.ObservedPending, sentence.Quote(why)
	}
	return state, reason
}

// signatureState returns the state of a signature tag at a site. The site must have that tag before it gets
// the image.
//
// The rollout does not wait for a tag that the site leaves alone, for example because a person has changed it
// there. Such a tag counts as delivered.
func (o *observer) signatureState(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth, ref catalog.Ref,
) (state string, reason *sentence.Sentence) {
	verdict := o.verdict(site, ref)
	isLeftAlone := verdict.Received && states.Of(verdict.Pending).IsLeftAlone()
	if isLeftAlone || verdict.Cause == status.LeftUnlisted {
		return catalog.ObservedDelivered, nil
	}

	state, reason = o.refState(r, g, site, ref, verdict)
	if state != catalog.ObservedDelivered {
		reason = sentence.New("waits-for-signature", "waits for a signature: %s", reason)
	}
	return state, reason
}

// noReport is the reason for a site whose state is not known.
var noReport = sentence.New("no-report-since-election", "no report since the root of headquarters was elected")

// refState translates the verdict about a ref at a site into a state for the rollout, such as
// catalog.ObservedPending, and its reason. The order of the cases matters: the first one that applies decides.
func (o *observer) refState(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth, ref catalog.Ref,
	verdict status.Verdict,
) (state string, reason *sentence.Sentence) {
	pending := verdict.Pending

	// A wave does not wait for the source of the image that it replaces, either.
	outage := status.Outage(site, o.sites[site.GetGroup()])
	isStuck := isUnreleased(g) && o.isStuckAtReplacedImage(r, g.GetGroup(), ref, pending)
	if outage == nil && !isStuck {
		outage = o.sourceOutage(site, pending)
	}

	// failures counts the failed attempts since the group was last released or rolled back.
	// Failures during an outage of a registry are not caused by the release, so they do not count.
	var failures uint32
	key := failureKey{rollout: r.GetId(), site: site.GetSite(), ref: ref, movedVersion: g.GetMoved()}
	if outage != nil {
		o.failures.restart(key, pending.GetAttempts())
	} else if verdict.Received {
		failures = o.failures.countNew(key, pending.GetAttempts())
	}

	// The settings accept that the site differs from the record, so no wave waits for it.
	accepted := verdict.Received && verdict.State.Is(states.Accepted, states.Expired)

	switch {
	case accepted && causes.IsShadow(pending.GetTrouble()) && !OnlyWatches(o.takeovers, site, ref.Repository):
		// The site acts as in shadow mode, although fanout has taken over the repository there.
		return catalog.ObservedPending,
			sentence.New("takeover-unknown", "does not know yet that fanout took over %s", ref.Repository)
	case verdict.IsTagCorrect() && everReleased(g) && causes.IsPullRule(pending.GetTrouble()):
		// A rule of the registry forbids pulling the image. The site reports the ref as held, because it can't
		// distinguish a rollback from a wave that will replace the refused image. The tag is correct, but
		// nobody can pull it, so it does not count as delivered.
		return catalog.ObservedPending, sentence.Colon(ref, causes.ReasonField(pending))
	case verdict.State == states.Unsubscribed, verdict.IsTagCorrect(), accepted:
		return catalog.ObservedDelivered, nil
	}

	if state, reason := o.inconclusiveState(site, verdict, outage); state != "" {
		return state, reason
	}
	return o.differingTagState(r, g, ref, verdict, failures)
}

// inconclusiveState is refState for a site whose report is missing or not conclusive, or that can't work at the
// moment. The state is empty for any other site. outage describes a registry that is down, and may be nil.
func (o *observer) inconclusiveState(
	site *treev1.SiteHealth, verdict status.Verdict, outage *sentence.Sentence,
) (state string, reason *sentence.Sentence) {
	switch {
	case verdict.Cause == status.Cloned:
		return catalog.ObservedPending, causes.ReasonField(site)
	case states.OfSite(site) == states.SiteUnknown:
		return catalog.ObservedPending, noReport
	case verdict.Cause == status.OtherHistory:
		return catalog.ObservedPending,
			sentence.New("must-accept-history", "the group has the catalog of another history, and must accept this one first")
	case o.mayReconnect(site):
		return catalog.ObservedPending, o.whyOffline(site)
	case o.whyOffline(site) != nil:
		return catalog.ObservedOffline, o.whyOffline(site)
	case outage != nil:
		// Either the registry recovers soon, or its site will count as offline.
		return catalog.ObservedPending, outage
	case !verdict.Received:
		return catalog.ObservedPending, sentence.New("lacks-record", "has not received the record yet")
	case verdict.Cause == status.LeftUnlisted, verdict.Cause == status.Unread:
		// Nothing is left to fetch, but the tag's digest is not known: the site's report had no room for the
		// ref, or the tag was not read.
		return catalog.ObservedStaged, causes.ReasonField(verdict.SiteRef())
	case !verdict.Certain:
		return catalog.ObservedPending, causes.ReasonField(verdict.SiteRef())
	}
	return "", nil
}

// differingTagState is refState for a site that has the record, and whose report shows why the tag differs.
// failures is the number of failed attempts that count against the release.
func (o *observer) differingTagState(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, ref catalog.Ref, verdict status.Verdict, failures uint32,
) (state string, reason *sentence.Sentence) {
	pending := verdict.Pending
	isHeldPush := verdict.State == states.Held && pending.GetPushed()
	hasUserPush := isHeldPush || verdict.State == states.Unpublished
	wasReleased := everReleased(g)
	exactCause := causes.Exact(pending.GetTrouble())

	switch {
	case hasUserPush && wasReleased:
		// The registry had the release, and a user pushed something else over it. No agent reverts that during the
		// rollout.
		return catalog.ObservedFailed,
			sentence.New("pushed-over-release", "%s was changed there meanwhile, and shows %s: push the "+
				"release there again, or continue without it",
				ref, sentence.Quote(describeServed(pending)))
	case verdict.State.Is(states.Held, states.Unpublished),
		isUnreleased(g) && o.isStuckAtReplacedImage(r, g.GetGroup(), ref, pending):
		return catalog.ObservedStaged, causes.ReasonField(pending)
	case verdict.State == states.Drifted && !wasReleased && exactCause == cause.NewerThanBackup:
		// The group's wave will move the tag.
		return catalog.ObservedStaged, causes.ReasonField(pending)
	case verdict.State == states.Drifted:
		return catalog.ObservedFailed,
			sentence.New("changed-not-reverted", "%s was changed there, and that is not reverted: %s", ref,
				causes.ReasonField(pending))
	case verdict.State == states.Failed && failures >= states.FailedAttempts && exactCause == cause.Quota:
		// Harbor's own error is too long for a reason, and does not name the quota.
		return catalog.ObservedFailed, sentence.Colon(ref, causes.Reason(pending))
	case verdict.State == states.Failed && failures >= allowedFailures(pending):
		return catalog.ObservedFailed, sentence.Colon(ref, causes.ReasonField(pending))
	}

	detail := cmp.Or(causes.ReasonField(pending), sentence.State(pending.GetState()))
	return catalog.ObservedPending, sentence.Colon(ref, detail)
}

// sourceOutage returns why a site can't fetch a pending ref, if the cause may be that a source registry in its
// own group or above is down. Otherwise it returns nil.
func (o *observer) sourceOutage(site *treev1.SiteHealth, pending *treev1.PendingRef) *sentence.Sentence {
	if !causes.IsSourceProblem(pending.GetTrouble()) {
		return nil
	}

	for group := site.GetGroup(); group != ""; group = grouppath.Parent(group) {
		for _, source := range o.sites[group] {
			outage := status.Outage(source, o.sites[group])
			if outage != nil && source.GetRegistryFailingSince() != nil {
				return sentence.New("waits-for-source", "waits for the registry of %s: %s", source.GetSite(), outage)
			}
		}
	}
	return nil
}

// overloadedAttempts is the number of allowed failures, in place of states.FailedAttempts, if a failure looks like an
// outage that neither the site nor a source reports. That many attempts take several minutes. A failure that lasts so
// long is specific to the image, for example when a proxy times out on its largest layer.
const overloadedAttempts = 12

// allowedFailures returns the number of failed attempts after which a pending ref makes its group fail.
func allowedFailures(p *treev1.PendingRef) uint32 {
	if cause.IsOutage(causes.Exact(p.GetTrouble())) || p.GetTrouble().GetCause() == cause.SourcesUnreachable {
		return overloadedAttempts
	}
	return states.FailedAttempts
}

// isStuckAtReplacedImage reports whether a site can't get the image that its group must serve until its wave. The wave
// replaces that image, so it neither waits for it nor fails because of it. The site may then fetch the new image
// only after the release.
func (o *observer) isStuckAtReplacedImage(r *catalogv1.Rollout, group string, ref catalog.Ref, p *treev1.PendingRef) bool {
	rec, _ := o.snap.Get(ref)
	previous := catalog.ShownBy(rec, group)
	lacksPrevious := previous != "" && p.GetDigest() != previous
	if !lacksPrevious || !replaces(r, ref, previous) {
		return false
	}

	// After a restore, headquarters may need hours to get that image back, or may have lost it for good.
	isBeingRefilled := group == o.ownGroup || cause.IsContentLost(causes.Exact(p.GetTrouble()))
	if isBeingRefilled && recovery.HistoryOf(o.snap).IsSuperseded(rec, previous) {
		return true
	}

	// A report also has no digest if the attempt has failed before it read the tag. The site may then have the
	// previous image. But it asks a source for content, and meets a quota, only after that read.
	isOverQuota := causes.Exact(p.GetTrouble()) == cause.Quota
	hasReadTag := p.GetDigest() != "" || causes.IsSourceProblem(p.GetTrouble()) || isOverQuota
	return hasReadTag && p.GetAttempts() >= states.FailedAttempts
}

// replaces reports whether a rollout moves a ref to another image than the given one. It moves no signature tag.
func replaces(r *catalogv1.Rollout, ref catalog.Ref, digest string) bool {
	return slices.ContainsFunc(r.GetItems(), func(it *catalogv1.RolloutItem) bool {
		isOfRef := it.GetRepository() == ref.Repository && it.GetTag() == ref.Tag
		return isOfRef && it.GetTarget().GetDigest() != digest
	})
}

// describeServed returns a short description of the image to which the tag of a pending ref points.
func describeServed(p *treev1.PendingRef) string {
	if p.GetDigestUnknown() {
		return "another image"
	}
	return cmp.Or(digests.Short(p.GetDigest()), "nothing")
}

// failureCounter counts the failed attempts to deliver a ref to a site since the site's group was last
// released or rolled back. A site reports the number of its consecutive failures, which may include failures
// from before that.
type failureCounter struct {
	// earlier is the number of reported failures that do not count.
	earlier map[failureKey]uint32
}

// failureKey identifies the attempts to deliver a ref to a site since one change of the site's group.
type failureKey struct {
	rollout, site string
	ref           catalog.Ref
	// movedVersion is the version of the rollout in which the group was last released, rolled back or retried.
	// It is 0 if none of that has happened.
	movedVersion uint64
}

// countNew returns how many of the failures that a site reports happened since the last change of its group.
// It must be called at each observation, because it remembers the earlier failures.
func (c *failureCounter) countNew(k failureKey, reported uint32) uint32 {
	earlier, known := c.earlier[k]
	switch {
	case !known && k.movedVersion > 0:
		// This is the first report since the group has changed, so its failures are from before the change.
		earlier = reported
	case reported < earlier:
		earlier = 0 // An attempt has succeeded meanwhile.
	}
	c.earlier[k] = earlier
	return reported - earlier
}

// restart excludes the failures that a site has reported so far from the count.
func (c *failureCounter) restart(k failureKey, reported uint32) {
	c.earlier[k] = reported
}

// retain forgets the counts of all rollouts that are not in active.
func (c *failureCounter) retain(active map[string]bool) {
	for k := range c.earlier {
		if !active[k.rollout] {
			delete(c.earlier, k)
		}
	}
}
