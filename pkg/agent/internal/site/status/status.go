// Package status decides what state a ref has at a site, and when content arrives. Commands, rollouts and the web page
// only present its results.
//
// A site reports what is not delivered. So its silence about a ref means "delivered" only if the report covers the
// record. Cause lists the ways in which it may not. The package does no I/O and reads no clock.
package status

import (
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
)

// maxListed is the number of held refs that a site without an index lists.
const maxListed = 200

// Group is what the reader of a report knows of the site's group, with regard to one record.
type Group struct {
	// Unsubscribed is why the group does not want the record: NotSubscribed, NotSelected or NotKept. Else it is None.
	Unsubscribed Cause
	// Stored is the group as the reader's catalog has it. It is nil for the reader's own group.
	Stored *catalogv1.Group
	// Receiving means that the group has just subscribed to the repository, and still receives its records.
	Receiving bool
	// OtherHistory means that the group's revisions stand for other changes than the reader's.
	OtherHistory bool
	// Frozen means that a freeze applies to the record there.
	Frozen bool
	// KnownUpTo is the last revision that the reader has. It is 0 if no site of the group can have a later one.
	KnownUpTo uint64
	// KeptSince reports whether subscribe.keep has certainly included the record at an earlier revision, too. Nil: it has.
	KeptSince func(revision uint64) bool
	// OnDemand reports whether the site fetches a tag that the group leaves out when a client pulls it.
	OnDemand desired.Availability
	// Reader is the reader's own group.
	Reader string
	// Newest means that no site can have a later record of the ref. Only headquarters knows that.
	Newest bool
}

// Report is what is known of a ref at a site.
type Report struct {
	Site    *treev1.SiteHealth
	Pending *treev1.PendingRef // nil: the report does not have the ref
	// Lapsed means that this registry of headquarters has deleted the tag, which stays deleted there.
	Lapsed bool
	// Signatures are the verdicts about those signatures of awaitedImage that have records of their own.
	Signatures []Verdict
	// Hop is the verdict of an agent that knows more than the report: the site itself, or a leader nearer to it.
	Hop *adminv1.WhyHop
	// Answer is what the site has said just now about its registry. Nil: it was not asked, or did not answer.
	Answer *trust.Receipt
	// TagOnly leaves out whether the images of a purge are gone.
	TagOnly bool
}

// Cause is why a ref has its state.
type Cause int

// The causes, in the order in which Of checks them.
const (
	None          Cause = iota // the report covers the record, and does not have the ref
	NotSubscribed              // to the repository
	NotSelected                // by subscribe.tags
	NotKept                    // by subscribe.keep
	Cloned                     // two agents claim to be the site
	OtherHistory               // see Group
	Listed                     // the report has the ref, with a cause of its own
	Unread                     // a registry of headquarters does not let its agent read the tag
	Deleted                    // at headquarters
	NewerRecords               // the site has records that the reader lacks, so its silence may be about those
	NoReport                   // since this root was elected, or since the agent started
	Silent                     // the site does not answer, and had not delivered the ref by its last report
	NotReceived                // the record has not reached the site
	Backlog                    // the site has more to deliver than it reports
	LeftUnlisted               // the site holds or accepts more differences than it reports
	KeepUnsure                 // the site lacks changes that may have brought the tag into subscribe.keep
	Relayed                    // the state is that of Report.Hop, which also has the reason
	Purging                    // the state is that of a purge
	Answered                   // the site's answer contradicts its report
)

// Verdict is the state of a ref at a site.
type Verdict struct {
	State states.Ref
	Cause Cause
	// Certain is false if the site may have another state by now: it does not answer, or its report leaves the ref open.
	Certain bool
	// Received means that the report is about this record, and not only about earlier ones.
	Received bool
	// Want is the digest that the tag should show there, and Digest the one that it shows, as far as is known.
	Want, Digest string
	// Pending is what the site has reported about the ref, unless that is out of date.
	Pending *treev1.PendingRef
	// Leftover reports whether the site still serves the tag, if the state is Unsubscribed.
	Leftover Leftover
	// OnDemand reports whether the site fetches the image when a client pulls it, if the state is Unsubscribed.
	OnDemand desired.Availability
	// Purge is the state of the purge, if the record is one.
	Purge string

	record *catalogv1.Record
	site   *treev1.SiteHealth
	answer *trust.Receipt // if it counts
	// reason and problem explain the causes Purging and Answered. Without a reason, the problem's summary is the reason.
	reason  *sentence.Sentence
	problem *treev1.Trouble
}

// IsTagCorrect reports whether the tag is as it should be for now. A later release may be held for it.
func (v Verdict) IsTagCorrect() bool {
	return v.State.HasContent() && v.Received && v.Digest == v.Want && !v.Pending.GetDigestUnknown()
}

// Of returns the final state of a record, as the catalog has it, at a site. Each step takes in one more fact.
func Of(record *catalogv1.Record, group Group, report Report) Verdict {
	v := fromReport(record, group, report)
	hop := report.Hop
	if signature := missingSignature(v, report); signature != nil {
		report.Pending = withoutSignature(v, signature)
		v = fromReport(record, group, report)
		if states.Of(hop).HasContent() && hop.GetRevision() < signature.record.GetRevision() {
			hop = nil // that agent does not know of the signature
		}
	}
	if hop != nil {
		v = v.withHop(hop, group)
	}
	if catalog.IsPurge(record) && !report.TagOnly {
		v = v.withPurge()
	}
	if report.Answer != nil && v.IsConfirmable() {
		v = v.withAnswer(*report.Answer, group.Reader)
	}
	return v
}

// fromReport returns the state of the tag, as it follows from the site's last report.
func fromReport(record *catalogv1.Record, group Group, report Report) Verdict {
	site := report.Site
	revision := record.GetRevision()
	silent := states.OfSite(site).Silent()
	v := Verdict{record: record, site: site, Want: catalog.ShownBy(record, site.GetGroup()), Certain: !silent}
	v.Received = tree.Processed(site, revision) && !site.GetStarting() && !group.Receiving &&
		scopeIncludes(site.GetReceived(), record.GetRepository()) && !site.GetCloned() && !group.OtherHistory
	v.Pending = report.Pending
	if !v.Received && isLeftAsIs(report.Pending) {
		v.Pending = nil
	}
	withState := func(s states.Ref, c Cause) Verdict {
		v.State = s
		v.Cause = c
		return v
	}
	uncertain := func(s states.Ref, c Cause) Verdict {
		v.Certain = false
		return withState(s, c)
	}

	switch pending := v.Pending; {
	case group.Unsubscribed != None:
		v.Want = ""
		v.Pending = nil
		v.Certain = true
		v.Leftover, v.Digest = v.findLeftover(group)
		v.OnDemand = group.OnDemand
		return withState(states.Unsubscribed, group.Unsubscribed)
	case site.GetCloned():
		v.Pending = nil
		return uncertain(states.Unknown, Cloned)
	case group.OtherHistory:
		v.Pending = nil
		return uncertain(states.Unknown, OtherHistory)
	case pending.GetReferrers(): // only new signatures wait to be published
		v.Digest = v.Want
		return withState(states.Delivered, Listed)
	case !silent && isPushPublished(pending, record, site.GetGroup()):
		v.Pending = nil
		v.Received = false
		v.Digest = pending.GetDigest()
		return withState(states.Waiting, NotReceived)
	case pending != nil:
		v.State = states.Of(pending)
		v.Cause = Listed
		v.Digest = pending.GetDigest()
		if silent && !v.IsTagCorrect() {
			return uncertain(states.Waiting, Silent)
		} else if pending.GetUnread() {
			return uncertain(states.Unknown, Unread)
		}
		return v
	case !catalog.Tombstone(record) && (catalog.Optional(record) || report.Lapsed):
		return withState(states.Expired, Deleted)
	case group.KnownUpTo > 0 && FollowedRevision(site) > group.KnownUpTo:
		return uncertain(states.Unknown, NewerRecords)
	case silent && !HasReported(site):
		return uncertain(states.Unknown, NoReport)
	case silent && (!v.Received || mayBeUnlisted(site, revision)):
		return uncertain(states.Waiting, Silent)
	case !v.Received && (revision > site.GetDeferred().GetFollowed() || site.GetStarting()):
		return withState(states.Waiting, NotReceived)
	case !v.Received || mayBeUnlisted(site, revision):
		return uncertain(states.Waiting, Backlog)
	case revision < site.GetUnlistedBelow(), group.Frozen && mayOmitHeld(site):
		return uncertain(states.Unknown, LeftUnlisted)
	case group.KeptSince != nil && !group.KeptSince(FollowedRevision(site)):
		return uncertain(states.Unknown, KeepUnsure)
	}
	v.Digest = v.Want
	if v.heldReason() != nil {
		return withState(states.Held, None)
	}
	return withState(states.Delivered, None)
}

// isLeftAsIs reports whether a site has left a tag as it is. It decides that again when it gets a new record.
func isLeftAsIs(p *treev1.PendingRef) bool {
	return p.GetReferrers() || states.Of(p).Is(states.Held, states.Drifted, states.Accepted) && !tree.Unpublished(p)
}

// isPushPublished reports whether a record has published the push that a site still reports as unpublished.
func isPushPublished(p *treev1.PendingRef, record *catalogv1.Record, group string) bool {
	if states.Of(p) != states.Unpublished || p.GetUnread() || p.GetDigest() == "" {
		return false
	}
	// The index of a long report names a ref by the newest revision that the site knows, which may be that of the push.
	isCurrent := p.GetRevision() == record.GetRevision() && !catalog.Optional(record)
	isEarlier := p.GetRevision() < record.GetRevision()
	return (isCurrent || isEarlier) && p.GetDigest() == catalog.ShownBy(record, group)
}

// mayBeUnlisted reports whether a ref may be missing from the list of those that a site has still to deliver.
func mayBeUnlisted(site *treev1.SiteHealth, revision uint64) bool {
	return site.GetPendingFrom() > 0 && revision >= site.GetPendingFrom()
}

// mayOmitHeld reports whether a site may leave out held refs without saying so, as an agent of 0.1.0 does.
func mayOmitHeld(site *treev1.SiteHealth) bool {
	return site.GetIndexSum() == 0 && site.GetUnlistedBelow() == 0 && site.GetPendingTotal() >= maxListed
}

// scopeIncludes is catalog.MatchScope for a scope in a report, where none means all.
func scopeIncludes(s *catalogv1.Scope, repository string) bool {
	return s == nil || catalog.MatchScope(s, repository)
}

// heldReason returns why the site's group does not show the newest release yet; nil: it does.
func (v Verdict) heldReason() *sentence.Sentence {
	return desired.HeldReason(v.record, catalog.Project(v.record, v.site.GetGroup()))
}

// MissingBytes returns how many bytes a site lacks of one of the record's images. size is that of the whole image.
func (v Verdict) MissingBytes(size int64) int64 {
	switch {
	case !v.Received:
		return size
	case v.State.HasContent(), v.Cause == LeftUnlisted, states.Of(v.Pending).Is(states.Held, states.Unpublished):
		return 0
	case v.Pending.GetBytesLeft() > 0:
		return v.Pending.GetBytesLeft()
	}
	return size // the delivery has not begun
}

// HasToFetch reports whether a site has yet to fetch something for the record, or has not begun to find that out.
func (v Verdict) HasToFetch() bool {
	p := v.Pending
	return v.Cause == Backlog || p.GetBytesLeft() > 0 || states.Of(p) == states.Waiting && p.GetTrouble() == nil
}

// FollowedRevision returns the revision up to which a site has received records, with those that it has put off.
func FollowedRevision(site *treev1.SiteHealth) uint64 {
	return max(site.GetRevision(), site.GetDeferred().GetFollowed())
}

// HasReported reports whether it is known which records a site has. It is not known for a site that has just started,
// was cloned, or was away when this root was elected: to count from revision 0 would mean that it lacks everything.
func HasReported(site *treev1.SiteHealth) bool {
	return !site.GetStarting() && !site.GetCloned() && (site.GetLastContact().IsValid() || site.GetRevision() > 0)
}

// OfSite returns the state of a site as a whole. head is the newest revision that the reader knows.
func OfSite(site *treev1.SiteHealth, head uint64) states.Site {
	if s := states.OfSite(site); s != states.Synced || site.GetRevision() >= head {
		return s
	}
	return states.Behind
}
