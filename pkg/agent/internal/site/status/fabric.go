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
	Own     string // the agent's group
	Now     time.Time
	Desired *desired.View
	Reports Reports
	// OtherHistory reports whether the catalog of a group is not in the history of the agent's.
	OtherHistory func(*treev1.GroupHealth) bool
	// Children returns the digests of the manifests below an index.
	Children func(index *catalogv1.Descriptor) []string
}

// At returns the state of a ref at a site. Its record is nil if the catalog has none.
func (f Fabric) At(h *treev1.SiteHealth, ref catalog.Ref, record *catalogv1.Record) Verdict {
	return f.With(f.ReportOf(h, ref), ref, record)
}

// TagAt is At for a caller that asks only what the tag shows, and does not wait for a purge.
func (f Fabric) TagAt(h *treev1.SiteHealth, ref catalog.Ref, record *catalogv1.Record) Verdict {
	r := f.ReportOf(h, ref)
	r.TagOnly = true
	return f.With(r, ref, record)
}

// ReportOf returns what a site has reported of a ref.
func (f Fabric) ReportOf(h *treev1.SiteHealth, ref catalog.Ref) Report {
	return Report{Site: h, Pending: f.Reports.Pending(h.GetSite(), ref)}
}

// With is At for a given report, such as the one that this site would send now.
func (f Fabric) With(r Report, ref catalog.Ref, record *catalogv1.Record) Verdict {
	if record == nil {
		record = &catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag}
	}
	for _, signature := range f.Desired.Catalog().SignaturesOf(record, awaitedImage(record, r), f.Children) {
		r.Signatures = append(r.Signatures, f.judge(f.ReportOf(r.Site, catalog.RefOf(signature)), signature))
	}
	return f.judge(r, record)
}

// judge calls Of with what is known of the site's group.
func (f Fabric) judge(r Report, record *catalogv1.Record) Verdict {
	snap := f.Desired.Catalog()
	path := r.Site.GetGroup()
	ref := catalog.RefOf(record)
	health := f.Reports.Group(path)
	g := Group{
		Reader:       f.Own,
		Unsubscribed: f.unsubscribed(path, record),
		Receiving:    !includes(health.GetReceived(), ref.Repository),
		OtherHistory: f.OtherHistory(health) || hasOtherEpoch(r.Site, health),
		KeptSince:    func(revision uint64) bool { return f.Desired.KeptSince(path, record, revision) },
	}
	g.Stored, _ = f.Desired.Catalog().Group(path) // snap may be older than the subscription that was just read
	if stored, known := snap.Group(path); known && keepsLess(health, stored) {
		g.KeptSince = func(uint64) bool { return catalog.Tombstone(record) || catalog.IsPin(record) }
	}
	if path != f.Own {
		g.Receiving = g.Receiving || !includes(health.GetDemand(), ref.Repository)
		if grouppath.Parent(f.Own) != "" {
			g.KnownUpTo = snap.Reached().GetRevision()
		}
	}
	if r.Hop != nil && grouppath.Parent(f.Own) == "" {
		current, exists := snap.Get(ref)
		g.Newest = exists && current.GetRevision() == record.GetRevision()
	}
	freeze, _ := catalog.FrozenBy(f.Freezes(path), record, f.Now)
	g.Frozen, r.Lapsed = freeze != nil, snap.Lapsed(ref, r.Site.GetSite())
	r.Pending = f.withDelivererProblem(r.Pending, ref)
	isLeftOut := g.Unsubscribed == NotKept || g.Unsubscribed == NotSelected
	if isLeftOut && r.Site.GetPull().GetOnDemand() {
		g.OnDemand = desired.OnDemand(snap, record, path, f.Freezes(path), f.Now)
	}
	return Of(record, g, r)
}

// hasOtherEpoch reports whether a site's revision is not of its group's epoch. A member may be away while its group follows a
// restored headquarters, which uses the lost revisions again.
func hasOtherEpoch(site *treev1.SiteHealth, group *treev1.GroupHealth) bool {
	own := site.GetEpochChecksum()
	groups := recovery.EpochChecksum(group.GetPosition().GetEpoch())
	return own != 0 && groups != 0 && own != groups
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
	return f.unsubscribed(group, record) == None
}

func (f Fabric) unsubscribed(group string, record *catalogv1.Record) Cause {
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
	if group == f.Own {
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
