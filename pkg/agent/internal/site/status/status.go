// Package status decides which state a ref has at a site, and estimates when content arrives. Commands,
// rollouts and the web page only present its results.
//
// Each site sends a report up the tree. The report has the revision up to which the site has processed the
// catalog's records, and lists the "pending" refs, which are not delivered. A report "covers" a record if the site
// had processed that record. For example, take a site that reports revision 40 and does not list app/web:1.
// That ref is delivered if its record has revision 38, and is waiting if its record has revision 41. Cause
// lists all cases.
//
// The "reader" is the agent that evaluates a report. It passes its information to [Of], and gets a Verdict.
//
// The package does no I/O and reads no clock.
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

// maxListed is the maximum number of held refs that a site lists if its report has no index. The index is a
// compact table with the states of all pending refs, including those that the report does not list.
const maxListed = 200

// Group is the reader's information about the site's group, with regard to one record.
type Group struct {
	// Unsubscribed is why the group does not want the record: NotSubscribed, NotSelected or NotKept. It is
	// None if the group wants the record.
	Unsubscribed Cause
	// Stored is the group's entry in the reader's catalog. It is nil for the reader's own group.
	Stored *catalogv1.Group

	// Receiving means that the group has just subscribed to the repository, and is still receiving its
	// records.
	Receiving bool
	// OtherHistory means that the group's catalog has another history, so its revisions stand for other
	// changes than the reader's.
	OtherHistory bool
	// Frozen means that a freeze applies to the record in the group.
	Frozen bool

	// KnownUpTo is the last revision that the reader has. It is 0 if no site of the group can have a later
	// revision than the reader.
	KnownUpTo uint64
	// KeptSince reports whether the group's subscribe.keep certainly included the record already at the given,
	// earlier revision. If KeptSince is nil, the answer is taken to be true.
	KeptSince func(revision uint64) bool
	// OnDemand describes whether the site fetches a tag that the group leaves out when a client pulls it.
	OnDemand desired.Availability

	// Reader is the path of the reader's own group.
	Reader string
	// Newest means that no site can have a later record of the ref. Only headquarters can be sure of that.
	Newest bool
}

// Report is the reader's information about a ref at a site.
type Report struct {
	// Site is the site's last report.
	Site *treev1.SiteHealth
	// Pending is the ref's entry in the site's last report. It is nil if the report does not list the ref.
	Pending *treev1.PendingRef

	// Lapsed means that the site belongs to headquarters, and that its registry has deleted the tag, which
	// stays deleted there.
	Lapsed bool
	// Signatures are the verdicts about those signatures of the image that have tags, and so records, of their
	// own. The image counts as delivered only if they are delivered, too.
	Signatures []Verdict
	// Hop is the verdict of an agent that has more information than the report: the site itself, or a leader
	// that is nearer to it. It may be nil.
	Hop *adminv1.WhyHop
	// Answer is the site's answer to a request, just now, about what its registry serves. It is nil if the
	// site was not asked, or did not answer.
	Answer *trust.Receipt
	// ImageAnswer has the site's answers about the images of a purge that does not reach it. It is nil if the
	// caller only describes the site's report, and does not decide whether the purge is complete there.
	ImageAnswer ImageAnswer

	// TagOnly means that the caller is only interested in the tag. Whether the images of a purge are gone is
	// then ignored.
	TagOnly bool
}

// Cause is the reason why a ref has its state in a Verdict.
type Cause int

// The causes, grouped by the step of Of that finds them.
const (
	// None means that the report covers the record, and does not list the ref as pending.
	None Cause = iota

	// NotSubscribed means that the group does not subscribe to the repository.
	NotSubscribed
	// NotSelected means that the group's subscribe.tags leaves the tag out.
	NotSelected
	// NotKept means that the group's subscribe.keep leaves the tag out.
	NotKept

	// Cloned means that two agents claim to be the site.
	Cloned
	// OtherHistory means that the group's catalog has another history. See Group.OtherHistory.
	OtherHistory
	// Listed means that the report lists the ref, with a cause of its own.
	Listed
	// Unread means that a registry of headquarters does not let its agent read the tag, so there may be a
	// newer push.
	Unread
	// Deleted means that the tag was deleted in a registry of headquarters, but the sites that have it may
	// keep it. The state is then Expired.
	Deleted

	// NewerRecords means that the site has records that the reader lacks, so its report may be about those
	// records.
	NewerRecords
	// NoReport means that the site has not reported since this leader was elected, or since the agent started.
	NoReport
	// Silent means that the site does not answer, and had not delivered the ref at the time of its last
	// report.
	Silent
	// NotReceived means that the record has not reached the site.
	NotReceived
	// Backlog means that the site has more refs to deliver than its report lists.
	Backlog
	// LeftUnlisted means that the site leaves more tags unchanged, as held or as accepted drift, than its
	// report lists. The ref may be one of them.
	LeftUnlisted
	// KeepUnsure means that the site lacks changes that may have brought the tag into subscribe.keep.
	KeepUnsure

	// Relayed means that the state was taken from Report.Hop, which also has the reason.
	Relayed
	// Purging means that the state describes the progress of a purge.
	Purging
	// Answered means that the site's answer contradicts its report.
	Answered
)

// Verdict is the state of a ref at a site.
type Verdict struct {
	State states.Ref
	Cause Cause
	// Certain is false if the site may have another state by now: it does not answer, or its report is not
	// conclusive for the ref.
	Certain bool
	// Received means that the site's report covers this record, and not only earlier ones.
	Received bool

	// Want is the digest that the tag should point to at the site. Digest is the digest that it does point to,
	// as far as that is known.
	Want, Digest string
	// Pending is the site's report of the ref. It is nil if there is none, or if it is outdated.
	Pending *treev1.PendingRef

	// Leftover describes whether the site still serves the tag. It is set only if State is Unsubscribed.
	Leftover Leftover
	// MayHaveUnreported means that the registry may have the tag or its images, although the site's report lists
	// no such leftover. Only the registry can tell. It is set only if State is Unsubscribed.
	MayHaveUnreported bool
	// OnDemand describes whether the site fetches the image when a client pulls it. It is set only if State is
	// Unsubscribed.
	OnDemand desired.Availability
	// Purge is the state of the purge, if the record purges images.
	Purge string

	record *catalogv1.Record
	site   *treev1.SiteHealth
	// answer is the site's own answer. It is nil if there is none, or if it was ignored.
	answer *trust.Receipt
	// reason and problem explain the causes Purging and Answered. If reason is nil, the summary of problem is
	// used in its place.
	reason  *sentence.Sentence
	problem *treev1.Trouble
}

// IsTagCorrect reports whether the tag at the site points to the digest that it should have for now. That can
// also be true while the site has the content of a later image, which waits for its promotion.
func (v Verdict) IsTagCorrect() bool {
	return v.State.HasContent() && v.Received && v.Digest == v.Want && !v.Pending.GetDigestUnknown()
}

// Of returns the state of a record at a site. record is the record as the catalog has it, with the images for
// all groups. Of starts with the verdict that follows from the site's last report, and then corrects it with
// each further fact.
func Of(record *catalogv1.Record, group Group, report Report) Verdict {
	v := fromReport(record, group, report)
	hop := report.Hop

	// If the site has the image but lacks one of its signatures, decide again as if the image were pending.
	if signature := missingSignature(v, report); signature != nil {
		report.Pending = pendingForSignature(v, signature)
		v = fromReport(record, group, report)
		if states.Of(hop).HasContent() && hop.GetRevision() < signature.record.GetRevision() {
			hop = nil // that agent does not have the signature's record yet
		}
	}

	if hop != nil {
		v = v.withHop(hop, group)
	}
	if catalog.IsPurge(record) && !report.TagOnly {
		v = v.withPurge(report.ImageAnswer)
	}
	if report.Answer != nil && v.IsConfirmable() {
		v = v.withAnswer(*report.Answer, group.Reader)
	}
	return v
}

// fromReport returns the state of the tag as it follows from the site's last report.
func fromReport(record *catalogv1.Record, group Group, report Report) Verdict {
	site := report.Site
	silent := states.OfSite(site).IsSilent()

	// ShownBy returns the digest that the site's group should serve.
	v := Verdict{record: record, site: site, Want: catalog.ShownBy(record, site.GetGroup()), Certain: !silent}
	v.Received = coversRecord(site, record, group)
	v.Pending = report.Pending
	if !v.Received && isLeftAsIs(report.Pending) {
		v.Pending = nil // the site decides again when it gets the record
	}

	// These cases do not depend on what the report says about the ref.
	switch {
	case group.Unsubscribed != None:
		v.Want = ""
		v.Pending = nil
		v.Certain = true
		v.Leftover, v.Digest = v.findLeftover(group)
		v.MayHaveUnreported = mayHaveUnreported(record, group)
		v.OnDemand = group.OnDemand
		return v.withState(states.Unsubscribed, group.Unsubscribed)
	case site.GetCloned():
		v.Pending = nil
		return v.withUncertainState(states.Unknown, Cloned)
	case group.OtherHistory:
		v.Pending = nil
		return v.withUncertainState(states.Unknown, OtherHistory)
	}

	if v.Pending != nil {
		return v.asListed()
	}

	// Optional means that the record has expired. A tombstone, the record of a tag that all sites must remove, never
	// gives the state Expired. It is handled like any other record.
	hasExpired := catalog.Optional(record) || report.Lapsed
	if hasExpired && !catalog.Tombstone(record) {
		return v.withState(states.Expired, Deleted)
	}
	return v.asUnlisted(group)
}

// asListed completes the verdict about a ref that the site's report lists as pending.
func (v Verdict) asListed() Verdict {
	pending := v.Pending
	if pending.GetReferrers() { // only new signatures wait to be published
		v.Digest = v.Want
		return v.withState(states.Delivered, Listed)
	}

	v.Digest = pending.GetDigest()
	silent := states.OfSite(v.site).IsSilent()
	if !silent && isPushPublished(pending, v.record, v.site.GetGroup()) {
		// The site's own push is published by this record, which the site has not received yet.
		v.Pending = nil
		v.Received = false
		return v.withState(states.Waiting, NotReceived)
	}

	listed := v.withState(states.Of(pending), Listed)
	if silent && !listed.IsTagCorrect() {
		return v.withUncertainState(states.Waiting, Silent)
	}
	if pending.GetUnread() {
		return v.withUncertainState(states.Unknown, Unread)
	}
	return listed
}

// asUnlisted completes the verdict about a ref that the site's report does not list. The tag is correct unless
// the report may have left the ref out for another reason. The first such reason decides.
func (v Verdict) asUnlisted(group Group) Verdict {
	site := v.site
	revision := v.record.GetRevision()
	silent := states.OfSite(site).IsSilent()
	// A site may have read the record and deferred it. Otherwise a record that the report does not cover has not
	// reached the site.
	mayBeDeferred := revision <= site.GetDeferred().GetFollowed() && !site.GetStarting()
	mayBePending := !v.Received || mayBeUnlisted(site, revision)

	switch {
	case group.KnownUpTo > 0 && FollowedRevision(site) > group.KnownUpTo:
		// The site has records that the reader lacks.
		return v.withUncertainState(states.Unknown, NewerRecords)
	case silent && !HasReported(site):
		return v.withUncertainState(states.Unknown, NoReport)
	case silent && mayBePending:
		return v.withUncertainState(states.Waiting, Silent)
	case !v.Received && !mayBeDeferred:
		return v.withState(states.Waiting, NotReceived)
	case mayBePending:
		// The record has reached the site, but is deferred, or may be missing from a shortened list.
		return v.withUncertainState(states.Waiting, Backlog)
	case revision < site.GetUnlistedBelow(), group.Frozen && mayOmitHeld(site):
		// The report may have left out a held or accepted ref with this revision.
		return v.withUncertainState(states.Unknown, LeftUnlisted)
	case group.KeptSince != nil && !group.KeptSince(FollowedRevision(site)):
		return v.withUncertainState(states.Unknown, KeepUnsure)
	}

	// The report covers the record and does not list the ref, so the tag is correct.
	v.Digest = v.Want
	if v.heldReason() != nil {
		return v.withState(states.Held, None)
	}
	return v.withState(states.Delivered, None)
}

// withState returns the verdict with a state and its cause.
func (v Verdict) withState(s states.Ref, c Cause) Verdict {
	v.State = s
	v.Cause = c
	return v
}

// withUncertainState is like withState, for a site that may have another state by now.
func (v Verdict) withUncertainState(s states.Ref, c Cause) Verdict {
	v.Certain = false
	return v.withState(s, c)
}

// coversRecord reports whether a site's last report takes a record into account.
func coversRecord(site *treev1.SiteHealth, record *catalogv1.Record, group Group) bool {
	if !tree.Processed(site, record.GetRevision()) || site.GetStarting() {
		return false
	}
	if group.Receiving || !scopeIncludes(site.GetReceived(), record.GetRepository()) {
		return false // the records of the repository have not all arrived yet
	}
	return !site.GetCloned() && !group.OtherHistory
}

// isLeftAsIs reports whether a site has decided to leave a tag as it is: the ref is held, has drifted, or only
// has new referrers to publish. Such a decision lasts only until the site gets a new record of the ref.
func isLeftAsIs(p *treev1.PendingRef) bool {
	if p.GetReferrers() {
		return true
	}
	return states.Of(p).Is(states.Held, states.Drifted, states.Accepted) && !tree.Unpublished(p)
}

// isPushPublished reports whether a push that a site still reports as unpublished has been published by the
// given record.
func isPushPublished(p *treev1.PendingRef, record *catalogv1.Record, group string) bool {
	if states.Of(p) != states.Unpublished || p.GetUnread() || p.GetDigest() == "" {
		return false
	}

	// The record normally has a later revision than the report of the push. But an equal one counts, too. A long
	// report has only a compact table of its pending refs, with the newest revision that the site has for each
	// ref. That may be the revision that published the push.
	if p.GetRevision() > record.GetRevision() {
		return false
	}
	if hasExpired := catalog.Optional(record); hasExpired && p.GetRevision() == record.GetRevision() {
		return false // the push came after the record had expired
	}
	return p.GetDigest() == catalog.ShownBy(record, group)
}

// mayBeUnlisted reports whether a site has shortened its list of pending refs, so that a ref with the given
// revision may be missing from it.
func mayBeUnlisted(site *treev1.SiteHealth, revision uint64) bool {
	return site.GetPendingFrom() > 0 && revision >= site.GetPendingFrom()
}

// mayOmitHeld reports whether a site may have left held refs out of its report without marking the report as
// shortened. Agents of version 0.1.0 do that. They send no index (IndexSum is 0), and never set UnlistedBelow.
func mayOmitHeld(site *treev1.SiteHealth) bool {
	return site.GetIndexSum() == 0 && site.GetUnlistedBelow() == 0 && site.GetPendingTotal() >= maxListed
}

// scopeIncludes reports whether a scope from a report, which is a set of repository patterns, matches a
// repository. Unlike in catalog.MatchScope, a nil scope includes all repositories.
func scopeIncludes(s *catalogv1.Scope, repository string) bool {
	return s == nil || catalog.MatchScope(s, repository)
}

// heldReason returns why the tag in the site's group does not point to the newest release yet. It returns nil
// if it does.
func (v Verdict) heldReason() *sentence.Sentence {
	return desired.HeldReason(v.record, catalog.Project(v.record, v.site.GetGroup()))
}

// MissingBytes returns how many bytes of one of the record's images the site lacks. size is the size of the
// whole image.
func (v Verdict) MissingBytes(size int64) int64 {
	switch {
	case !v.Received:
		return size
	case v.State.HasContent():
		return 0
	case v.Cause == LeftUnlisted, states.Of(v.Pending).Is(states.Held, states.Unpublished):
		return 0 // the site has no delivery to make for now
	case v.Pending.GetBytesLeft() > 0:
		return v.Pending.GetBytesLeft()
	}
	// The delivery has not begun.
	return size
}

// HasToFetch reports whether the site still has to fetch content for the record, or has not begun to find that
// out.
func (v Verdict) HasToFetch() bool {
	p := v.Pending
	isQueued := states.Of(p) == states.Waiting && p.GetTrouble() == nil
	return v.Cause == Backlog || p.GetBytesLeft() > 0 || isQueued
}

// FollowedRevision returns the revision up to which a site has received records. That includes the records
// that it has deferred because it works only on a limited number at a time.
func FollowedRevision(site *treev1.SiteHealth) uint64 {
	return max(site.GetRevision(), site.GetDeferred().GetFollowed())
}

// HasReported reports whether it is known which records a site has. That is not known for a site that has just
// started, was cloned, or has been away since this leader was elected. Its revision may then be 0, which must
// not be read as if it lacked everything.
func HasReported(site *treev1.SiteHealth) bool {
	if site.GetStarting() || site.GetCloned() {
		return false
	}
	return site.GetLastContact().IsValid() || site.GetRevision() > 0
}

// OfSite returns the state of a site as a whole. head is the newest revision that the reader has. A site that
// reports itself as synced at a lower revision is Behind.
func OfSite(site *treev1.SiteHealth, head uint64) states.Site {
	if s := states.OfSite(site); s != states.Synced || site.GetRevision() >= head {
		return s
	}
	return states.Behind
}
