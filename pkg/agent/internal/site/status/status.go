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

// Shows reports whether the tag is as it should be for now. A later release may be held for it.
func (v Verdict) Shows() bool {
	return v.State.HasContent() && v.Received && v.Digest == v.Want && !v.Pending.GetDigestUnknown()
}

// Of returns the final state of a record, as the catalog has it, at a site. Each step takes in one more fact.
func Of(record *catalogv1.Record, g Group, r Report) Verdict {
	v := byReport(record, g, r)
	hop := r.Hop
	if signature := missingSignature(v, r); signature != nil {
		r.Pending = withoutSignature(v, signature)
		v = byReport(record, g, r)
		if states.Of(hop).HasContent() && hop.GetRevision() < signature.record.GetRevision() {
			hop = nil // that agent does not know of the signature
		}
	}
	if hop != nil {
		v = v.withHop(hop, g)
	}
	if catalog.IsPurge(record) && !r.TagOnly {
		v = v.withPurge()
	}
	if r.Answer != nil && v.Confirmable() {
		v = v.withAnswer(*r.Answer, g.Reader)
	}
	return v
}

// byReport returns the state of the tag, as it follows from the site's last report.
func byReport(record *catalogv1.Record, g Group, r Report) Verdict {
	h := r.Site
	revision := record.GetRevision()
	silent := states.OfSite(h).Silent()
	v := Verdict{record: record, site: h, Want: catalog.ShownBy(record, h.GetGroup()), Certain: !silent}
	v.Received = tree.Processed(h, revision) && !h.GetStarting() && !g.Receiving &&
		includes(h.GetReceived(), record.GetRepository()) && !h.GetCloned() && !g.OtherHistory
	v.Pending = r.Pending
	if !v.Received && decidedAgain(r.Pending) {
		v.Pending = nil
	}
	is := func(s states.Ref, c Cause) Verdict {
		v.State = s
		v.Cause = c
		return v
	}
	maybe := func(s states.Ref, c Cause) Verdict {
		v.Certain = false
		return is(s, c)
	}

	switch p := v.Pending; {
	case g.Unsubscribed != None:
		v.Want = ""
		v.Pending = nil
		v.Certain = true
		v.Leftover, v.Digest = v.leftover(g)
		v.OnDemand = g.OnDemand
		return is(states.Unsubscribed, g.Unsubscribed)
	case h.GetCloned():
		v.Pending = nil
		return maybe(states.Unknown, Cloned)
	case g.OtherHistory:
		v.Pending = nil
		return maybe(states.Unknown, OtherHistory)
	case p.GetReferrers(): // only new signatures wait to be published
		v.Digest = v.Want
		return is(states.Delivered, Listed)
	case !silent && publishedSince(p, record, h.GetGroup()):
		v.Pending = nil
		v.Received = false
		v.Digest = p.GetDigest()
		return is(states.Waiting, NotReceived)
	case p != nil:
		v.State = states.Of(p)
		v.Cause = Listed
		v.Digest = p.GetDigest()
		if silent && !v.Shows() {
			return maybe(states.Waiting, Silent)
		} else if p.GetUnread() {
			return maybe(states.Unknown, Unread)
		}
		return v
	case !catalog.Tombstone(record) && (catalog.Optional(record) || r.Lapsed):
		return is(states.Expired, Deleted)
	case g.KnownUpTo > 0 && Followed(h) > g.KnownUpTo:
		return maybe(states.Unknown, NewerRecords)
	case silent && !HasReported(h):
		return maybe(states.Unknown, NoReport)
	case silent && (!v.Received || inGap(h, revision)):
		return maybe(states.Waiting, Silent)
	case !v.Received && (revision > h.GetDeferred().GetFollowed() || h.GetStarting()):
		return is(states.Waiting, NotReceived)
	case !v.Received || inGap(h, revision):
		return maybe(states.Waiting, Backlog)
	case revision < h.GetUnlistedBelow(), g.Frozen && mayOmitHeld(h):
		return maybe(states.Unknown, LeftUnlisted)
	case g.KeptSince != nil && !g.KeptSince(Followed(h)):
		return maybe(states.Unknown, KeepUnsure)
	}
	v.Digest = v.Want
	if v.heldReason() != nil {
		return is(states.Held, None)
	}
	return is(states.Delivered, None)
}

// decidedAgain reports whether a site has left a tag as it is. It decides that again when it gets a new record.
func decidedAgain(p *treev1.PendingRef) bool {
	return p.GetReferrers() || states.Of(p).Is(states.Held, states.Drifted, states.Accepted) && !tree.Unpublished(p)
}

// publishedSince reports whether a record has published the push that a site still reports as unpublished.
func publishedSince(p *treev1.PendingRef, record *catalogv1.Record, group string) bool {
	if states.Of(p) != states.Unpublished || p.GetUnread() || p.GetDigest() == "" {
		return false
	}
	// The index of a long report names a ref by the newest revision that the site knows, which may be that of the push.
	isCurrent := p.GetRevision() == record.GetRevision() && !catalog.Optional(record)
	isEarlier := p.GetRevision() < record.GetRevision()
	return (isCurrent || isEarlier) && p.GetDigest() == catalog.ShownBy(record, group)
}

// inGap reports whether a ref may be missing from the list of those that a site has still to deliver.
func inGap(h *treev1.SiteHealth, revision uint64) bool {
	return h.GetPendingFrom() > 0 && revision >= h.GetPendingFrom()
}

// mayOmitHeld reports whether a site may leave out held refs without saying so, as an agent of 0.1.0 does.
func mayOmitHeld(h *treev1.SiteHealth) bool {
	return h.GetIndexSum() == 0 && h.GetUnlistedBelow() == 0 && h.GetPendingTotal() >= maxListed
}

// includes is catalog.MatchScope for a scope in a report, where none means all.
func includes(s *catalogv1.Scope, repository string) bool {
	return s == nil || catalog.MatchScope(s, repository)
}

// heldReason returns why the site's group does not show the newest release yet; nil: it does.
func (v Verdict) heldReason() *sentence.Sentence {
	return desired.HeldReason(v.record, catalog.Project(v.record, v.site.GetGroup()))
}

// Missing returns how many bytes a site lacks of one of the record's images. size is that of the whole image.
func (v Verdict) Missing(size int64) int64 {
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

// Fetches reports whether a site has yet to fetch something for the record, or has not begun to find that out.
func (v Verdict) Fetches() bool {
	p := v.Pending
	return v.Cause == Backlog || p.GetBytesLeft() > 0 || states.Of(p) == states.Waiting && p.GetTrouble() == nil
}

// Followed returns the revision up to which a site has received records, with those that it has put off.
func Followed(h *treev1.SiteHealth) uint64 {
	return max(h.GetRevision(), h.GetDeferred().GetFollowed())
}

// HasReported reports whether it is known which records a site has. It is not known for a site that has just started,
// was cloned, or was away when this root was elected: to count from revision 0 would mean that it lacks everything.
func HasReported(h *treev1.SiteHealth) bool {
	return !h.GetStarting() && !h.GetCloned() && (h.GetLastContact().IsValid() || h.GetRevision() > 0)
}

// OfSite returns the state of a site as a whole. head is the newest revision that the reader knows.
func OfSite(h *treev1.SiteHealth, head uint64) states.Site {
	if s := states.OfSite(h); s != states.Synced || h.GetRevision() >= head {
		return s
	}
	return states.Behind
}
