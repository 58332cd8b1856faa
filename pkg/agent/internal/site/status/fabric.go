package status

import (
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Reports gives access to the reports of groups and sites at one point in time. tree.HealthView implements it.
type Reports interface {
	// Group returns the report of the group with the given path.
	Group(path string) *treev1.GroupHealth
	// Pending returns a site's report of a ref, or nil if the site does not list the ref as pending.
	Pending(site string, ref catalog.Ref) *treev1.PendingRef
}

// Fabric is the information that an agent has about its own group and the groups below it. Its methods compute
// a Verdict, the state of a ref at a site. They gather the arguments of the function Of, so that all callers
// base their verdicts on the same facts. Most callers use At.
type Fabric struct {
	// OwnGroup is the path of the agent's group.
	OwnGroup string
	Now      time.Time
	Desired  *desired.View
	Reports  Reports

	// OtherHistory reports whether the catalog of a group has another history than the agent's catalog.
	OtherHistory func(*treev1.GroupHealth) bool
	// Children returns the digests of the manifests that an index lists.
	Children func(index *catalogv1.Descriptor) []string
}

// At returns the state of a ref at a site. record is the ref's record, or nil if the catalog has none.
func (f Fabric) At(site *treev1.SiteHealth, ref catalog.Ref, record *catalogv1.Record) Verdict {
	return f.AtWithReport(f.ReportOf(site, ref), ref, record)
}

// TagAt is like At, for a caller that is only interested in the tag, and does not wait for a purge.
func (f Fabric) TagAt(site *treev1.SiteHealth, ref catalog.Ref, record *catalogv1.Record) Verdict {
	report := f.ReportOf(site, ref)
	report.TagOnly = true
	return f.AtWithReport(report, ref, record)
}

// ReportOf returns a site's last report of a ref.
func (f Fabric) ReportOf(site *treev1.SiteHealth, ref catalog.Ref) Report {
	return Report{Site: site, Pending: f.Reports.Pending(site.GetSite(), ref)}
}

// AtWithReport is like At, but uses the given report, such as the one that this site would send now.
func (f Fabric) AtWithReport(report Report, ref catalog.Ref, record *catalogv1.Record) Verdict {
	if record == nil {
		record = &catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag}
	}

	// Signatures under cosign's tags have records of their own. The image counts as delivered only if they are
	// delivered, too.
	signatures := f.Desired.Catalog().SignaturesOf(record, awaitedImage(record, report), f.Children)
	for _, signature := range signatures {
		signatureReport := f.ReportOf(report.Site, catalog.RefOf(signature))
		report.Signatures = append(report.Signatures, f.verdictOf(signatureReport, signature))
	}

	return f.verdictOf(report, record)
}

// verdictOf gathers the facts about the site and its group, and calls Of with them.
func (f Fabric) verdictOf(report Report, record *catalogv1.Record) Verdict {
	snap := f.Desired.Catalog()
	ref := catalog.RefOf(record)
	group := f.groupOf(snap, report.Site, record)

	// A hop is the verdict of an agent that is nearer to the site. To check it, this agent must know that its
	// record is the newest, and only headquarters can be sure of that.
	if report.Hop != nil && isHeadquarters(f.OwnGroup) {
		current, exists := snap.Get(ref)
		group.Newest = exists && current.GetRevision() == record.GetRevision()
	}

	// A tag has lapsed if the site belongs to headquarters, and its registry has deleted the tag.
	report.Lapsed = snap.Lapsed(ref, report.Site.GetSite())
	report.Pending = f.withDelivererProblem(report.Pending, ref)
	return Of(record, group, report)
}

// groupOf gathers the facts about a site's group that matter for a record.
func (f Fabric) groupOf(snap *catalog.Snapshot, site *treev1.SiteHealth, record *catalogv1.Record) Group {
	path := site.GetGroup()
	health := f.Reports.Group(path)

	group := Group{
		Reader:       f.OwnGroup,
		Unsubscribed: f.unsubscribedCause(path, record),
		Receiving:    f.isReceiving(path, health, record.GetRepository()),
		OtherHistory: f.OtherHistory(health) || hasOtherEpoch(site, health),
		KeptSince:    func(revision uint64) bool { return f.Desired.WasKeptSince(path, record, revision) },
	}

	// Stored must not be older than Unsubscribed, which was read after snap was taken. So use the current catalog.
	group.Stored, _ = f.Desired.Catalog().Group(path)

	// If the group keeps fewer tags than the catalog has recorded, only deletions (tombstones) and pins are
	// certain to be kept.
	if stored, known := snap.Group(path); known && keepsLess(health, stored) {
		group.KeptSince = func(uint64) bool { return catalog.Tombstone(record) || catalog.IsPin(record) }
	}

	// Unless this agent is at headquarters, a group below it may have newer records than this agent.
	if path != f.OwnGroup && !isHeadquarters(f.OwnGroup) {
		group.KnownUpTo = snap.Reached().GetRevision()
	}

	freeze, _ := catalog.FrozenBy(f.Freezes(path), record, f.Now)
	group.Frozen = freeze != nil

	// A site can fetch a tag on demand only if its group gets the repository, and merely leaves the tag out.
	isLeftOut := group.Unsubscribed == NotKept || group.Unsubscribed == NotSelected
	if isLeftOut && site.GetPull().GetOnDemand() {
		group.OnDemand = desired.OnDemand(snap, record, path, f.Freezes(path), f.Now)
	}
	return group
}

// isReceiving reports whether the records of a repository may not all have reached a group yet. health is the
// report of the group with the given path.
func (f Fabric) isReceiving(path string, health *treev1.GroupHealth, repo string) bool {
	// Received has the patterns of the repositories whose records the group has received.
	if !scopeIncludes(health.GetReceived(), repo) {
		return true
	}
	// A group below must first ask for the repository. Its demand is what it and the groups below it subscribe to.
	return path != f.OwnGroup && !scopeIncludes(health.GetDemand(), repo)
}

// isHeadquarters reports whether a group is the top of the tree.
func isHeadquarters(group string) bool { return grouppath.Parent(group) == "" }

// hasOtherEpoch reports whether the revision in a site's report belongs to another epoch of the catalog than
// that of its group. This happens if a member is away while its group follows a restored headquarters. Below
// feature level 12, that one uses the lost revision numbers again.
func hasOtherEpoch(site *treev1.SiteHealth, group *treev1.GroupHealth) bool {
	siteEpoch := site.GetEpochChecksum()
	groupEpoch := recovery.EpochChecksum(group.GetPosition().GetEpoch())
	return siteEpoch != 0 && groupEpoch != 0 && siteEpoch != groupEpoch
}

// keepsLess reports whether a group has reported values of subscribe.keep or subscribe.tags that may leave out
// more tags than the values in the catalog. The catalog normally follows the reports, but not while it can't
// be written.
func keepsLess(reported *treev1.GroupHealth, stored *catalogv1.Group) bool {
	// A limit of 0 keeps all tags.
	limit := reported.GetKeep()
	storedLimit := stored.GetKeep()
	if limit > 0 && (storedLimit == 0 || limit < storedLimit) {
		return true
	}

	tags := reported.GetKeepRule().GetTags()
	return tags != nil && !proto.Equal(tags, stored.GetKeepRule().GetTags())
}

// Wants reports whether the registries of a group should follow the record of a ref.
func (f Fabric) Wants(group string, ref catalog.Ref) bool {
	record, ok := f.Desired.Catalog().Get(ref)
	if !ok {
		record = &catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag}
	}
	return f.unsubscribedCause(group, record) == None
}

// unsubscribedCause returns why a group does not want a record, or None if it wants the record:
//
//   - NotSubscribed: the group does not get the repository.
//   - NotSelected: subscribe.tags leaves the tag out.
//   - NotKept: subscribe.keep leaves the tag out, because there are newer ones.
//
// A group wants each deletion (tombstone) in a repository that it gets.
func (f Fabric) unsubscribedCause(group string, record *catalogv1.Record) Cause {
	ref := catalog.RefOf(record)
	switch {
	case !f.Desired.IsSubscribedAt(group, ref.Repository):
		return NotSubscribed
	case catalog.Tombstone(record) || f.Desired.IsKeptAt(group, ref):
		return None
	case !f.Desired.IsSelectedAt(group, ref):
		return NotSelected
	}
	return NotKept
}

// Freeze returns the freeze of a group, or nil if it has none. The freeze may already have ended.
func (f Fabric) Freeze(group string) *catalogv1.Freeze {
	if group == f.OwnGroup {
		return f.Desired.Catalog().Freeze()
	}
	return f.Reports.Group(group).GetFreeze()
}

// Freezes returns the known freezes of a group and of the groups above it.
func (f Fabric) Freezes(group string) (all []*catalogv1.Freeze) {
	for ; group != ""; group = grouppath.Parent(group) {
		if freeze := f.Freeze(group); freeze != nil {
			all = append(all, freeze)
		}
	}
	return all
}
