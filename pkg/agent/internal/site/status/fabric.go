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

// Reports are the reports of groups and sites at one moment. tree.HealthView implements it.
type Reports interface {
	Group(path string) *treev1.GroupHealth
	Pending(site string, ref catalog.Ref) *treev1.PendingRef
}

// Fabric is what an agent knows of its group and of those below. It gathers the arguments of Of, so that all readers
// judge by the same facts.
type Fabric struct {
	OwnGroup string // the agent's group
	Now      time.Time
	Desired  *desired.View
	Reports  Reports
	// OtherHistory reports whether the catalog of a group is not in the history of the agent's.
	OtherHistory func(*treev1.GroupHealth) bool
	// Children returns the digests of the manifests below an index.
	Children func(index *catalogv1.Descriptor) []string
}

// At returns the state of a ref at a site. Its record is nil if the catalog has none.
func (f Fabric) At(site *treev1.SiteHealth, ref catalog.Ref, record *catalogv1.Record) Verdict {
	return f.AtWithReport(f.ReportOf(site, ref), ref, record)
}

// TagAt is At for a caller that asks only what the tag shows, and does not wait for a purge.
func (f Fabric) TagAt(site *treev1.SiteHealth, ref catalog.Ref, record *catalogv1.Record) Verdict {
	report := f.ReportOf(site, ref)
	report.TagOnly = true
	return f.AtWithReport(report, ref, record)
}

// ReportOf returns what a site has reported of a ref.
func (f Fabric) ReportOf(site *treev1.SiteHealth, ref catalog.Ref) Report {
	return Report{Site: site, Pending: f.Reports.Pending(site.GetSite(), ref)}
}

// AtWithReport is At for a given report, such as the one that this site would send now.
func (f Fabric) AtWithReport(report Report, ref catalog.Ref, record *catalogv1.Record) Verdict {
	if record == nil {
		record = &catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag}
	}
	for _, signature := range f.Desired.Catalog().SignaturesOf(record, awaitedImage(record, report), f.Children) {
		report.Signatures = append(report.Signatures, f.verdictOf(f.ReportOf(report.Site, catalog.RefOf(signature)), signature))
	}
	return f.verdictOf(report, record)
}

// verdictOf calls Of with what is known of the site's group.
func (f Fabric) verdictOf(report Report, record *catalogv1.Record) Verdict {
	snap := f.Desired.Catalog()
	path := report.Site.GetGroup()
	ref := catalog.RefOf(record)
	health := f.Reports.Group(path)
	group := Group{
		Reader:       f.OwnGroup,
		Unsubscribed: f.unsubscribedCause(path, record),
		Receiving:    !scopeIncludes(health.GetReceived(), ref.Repository),
		OtherHistory: f.OtherHistory(health) || hasOtherEpoch(report.Site, health),
		KeptSince:    func(revision uint64) bool { return f.Desired.KeptSince(path, record, revision) },
	}
	group.Stored, _ = f.Desired.Catalog().Group(path) // snap may be older than the subscription that was just read
	if stored, known := snap.Group(path); known && keepsLess(health, stored) {
		group.KeptSince = func(uint64) bool { return catalog.Tombstone(record) || catalog.IsPin(record) }
	}
	if path != f.OwnGroup {
		group.Receiving = group.Receiving || !scopeIncludes(health.GetDemand(), ref.Repository)
		if grouppath.Parent(f.OwnGroup) != "" {
			group.KnownUpTo = snap.Reached().GetRevision()
		}
	}
	if report.Hop != nil && grouppath.Parent(f.OwnGroup) == "" {
		current, exists := snap.Get(ref)
		group.Newest = exists && current.GetRevision() == record.GetRevision()
	}
	freeze, _ := catalog.FrozenBy(f.Freezes(path), record, f.Now)
	group.Frozen, report.Lapsed = freeze != nil, snap.Lapsed(ref, report.Site.GetSite())
	report.Pending = f.withDelivererProblem(report.Pending, ref)
	isLeftOut := group.Unsubscribed == NotKept || group.Unsubscribed == NotSelected
	if isLeftOut && report.Site.GetPull().GetOnDemand() {
		group.OnDemand = desired.OnDemand(snap, record, path, f.Freezes(path), f.Now)
	}
	return Of(record, group, report)
}

// hasOtherEpoch reports whether a site's revision is not of its group's epoch. A member may be away while its group follows a
// restored headquarters, which uses the lost revisions again.
func hasOtherEpoch(site *treev1.SiteHealth, group *treev1.GroupHealth) bool {
	siteEpoch := site.GetEpochChecksum()
	groupEpoch := recovery.EpochChecksum(group.GetPosition().GetEpoch())
	return siteEpoch != 0 && groupEpoch != 0 && siteEpoch != groupEpoch
}

// keepsLess reports whether a group has reported a subscribe.keep or subscribe.tags that may leave out more than those in
// the catalog. The catalog follows the reports, unless it can't be written.
func keepsLess(reported *treev1.GroupHealth, stored *catalogv1.Group) bool {
	keep := reported.GetKeep()
	tags := reported.GetKeepRule().GetTags()
	return keep > 0 && (keep < stored.GetKeep() || stored.GetKeep() == 0) || tags != nil && !proto.Equal(tags, stored.GetKeepRule().GetTags())
}

// Wants reports whether the registries of a group should follow the record of a ref.
func (f Fabric) Wants(group string, ref catalog.Ref) bool {
	record, ok := f.Desired.Catalog().Get(ref)
	if !ok {
		record = &catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag}
	}
	return f.unsubscribedCause(group, record) == None
}

func (f Fabric) unsubscribedCause(group string, record *catalogv1.Record) Cause {
	switch ref := catalog.RefOf(record); {
	case !f.Desired.SubscribedAt(group, ref.Repository):
		return NotSubscribed
	case catalog.Tombstone(record) || f.Desired.KeptAt(group, ref):
		return None
	case !f.Desired.SelectedAt(group, ref):
		return NotSelected
	}
	return NotKept
}

// Freeze returns the freeze of a group, or nil. It may have ended.
func (f Fabric) Freeze(group string) *catalogv1.Freeze {
	if group == f.OwnGroup {
		return f.Desired.Catalog().Freeze()
	}
	return f.Reports.Group(group).GetFreeze()
}

// Freezes returns the freezes of a group and of those above it, as far as they are known.
func (f Fabric) Freezes(group string) (all []*catalogv1.Freeze) {
	for ; group != ""; group = grouppath.Parent(group) {
		if freeze := f.Freeze(group); freeze != nil {
			all = append(all, freeze)
		}
	}
	return all
}
