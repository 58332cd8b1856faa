package tree

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file has the API for health. The agent reports the health of its site with Report or ReportLedger, and
// reads that of all sites with Health.
//
// A report does not list what a site has. It has the revision up to which the site has processed the catalog, and
// the exceptions: the pending refs, whose tags are not what the catalog asks for. A site lists a limited number of
// them with their details. If there are more, it also sends an index that has only the state of each.

// HealthView is a snapshot of the health reports that a member has. A leader has the health of its group and
// of all groups below it. Any other member has little more than its own. Callers must not modify a HealthView.
type HealthView struct {
	// AsOf is the time at which the snapshot was taken.
	AsOf time.Time
	// Groups has the health of the groups. Parents come before their children.
	Groups []*treev1.GroupHealth
	// Sites has the health of the sites, ordered by group and then by name.
	Sites []*treev1.SiteHealth

	// pending has the refs that were passed to Health, at the sites where they are pending.
	pending health.Pending
	// records is the catalog at the time of the snapshot.
	records *catalog.Snapshot
	node    *Node
}

// Children returns the digests of the manifests that an image index refers to, as far as this member has these
// manifests. The signatures of an index may be attached to them. The member caches the result by digest.
func (v HealthView) Children(index *catalogv1.Descriptor) []string {
	if v.node == nil || v.node.cfg.Manifests == nil {
		return nil
	}

	children, known := v.node.indexChildren.Get(index.GetDigest())
	if known {
		return children
	}

	// The closure has the index itself and all manifests below it.
	for _, m := range v.node.cfg.Manifests.Closure(&catalogv1.Record{Target: index}) {
		if m.GetDigest() != index.GetDigest() {
			children = append(children, m.GetDigest())
		}
	}
	// An empty result is not cached, because the manifests may still arrive.
	if len(children) > 0 {
		v.node.indexChildren.Add(index.GetDigest(), children)
	}
	return children
}

// maxCachedIndexes limits the number of image indexes for which a member caches the result of Children.
const maxCachedIndexes = 4096

// Pending returns the details of a ref that is pending at a site, or nil if it is not pending there. The view
// has only the refs that were passed to Health, and the refs of their images' signatures. If the site has very
// many pending refs, the result may have only the ref's state.
func (v HealthView) Pending(site string, ref catalog.Ref) *treev1.PendingRef {
	return v.pending.Get(site, ref, v.records)
}

// Group returns the health of a group, or nil if the view does not have the group.
func (v HealthView) Group(path string) *treev1.GroupHealth {
	i, found := slices.BinarySearchFunc(v.Groups, path,
		func(g *treev1.GroupHealth, path string) int { return grouppath.Compare(g.Group, path) })
	if !found {
		return nil
	}
	return v.Groups[i]
}

func (v HealthView) sort() {
	slices.SortFunc(v.Groups, func(a, b *treev1.GroupHealth) int { return grouppath.Compare(a.Group, b.Group) })
	slices.SortFunc(v.Sites, func(a, b *treev1.SiteHealth) int {
		return cmp.Or(grouppath.Compare(a.Group, b.Group), strings.Compare(a.Site, b.Site))
	})
}

// Unpublished reports whether a pending ref at a site of headquarters is, or may be, a push or a deletion that
// is not published yet.
func Unpublished(p *treev1.PendingRef) bool { return health.IsUnpublished(p) }

// Report sets the health of this site. pending is keyed by "repository:tag" and must contain everything that
// is pending. Report may be called often: only changes are sent.
func (n *Node) Report(site *treev1.SiteHealth, pending map[string]*treev1.PendingRef) {
	n.ownTable.Report(n.ownSource, n.ownHealth(site), pending, n.Catalog())
	n.ownTable.NoteContact(n.ownSource)
}

// Ledger has the pending refs of a site. It is updated one change at a time, so that a site with very many
// pending refs does not have to pass all of them in each report.
type Ledger = health.Ledger

// NewLedger returns the empty ledger of a site in a group.
func NewLedger(group string) *Ledger { return health.NewLedger(group) }

// Processed reports whether a site has processed a revision of the catalog. Each revision changes one ref. If the
// revision is processed, the site has delivered that ref, unless the site reports the ref as pending.
func Processed(site *treev1.SiteHealth, revision uint64) bool {
	return health.HasProcessed(site, revision)
}

// ReportLedger is like Report, but takes the pending refs from a ledger. It is for a site that may have very
// many pending refs.
func (n *Node) ReportLedger(site *treev1.SiteHealth, pending *Ledger) {
	n.ownTable.ReportLedger(n.ownSource, n.ownHealth(site), pending)
	n.ownTable.NoteContact(n.ownSource)
}

// ownHealth returns a copy of this site's health, completed by the fields that come from the node's
// configuration. site may be nil.
func (n *Node) ownHealth(site *treev1.SiteHealth) *treev1.SiteHealth {
	h := proto.CloneOf(site)
	if h == nil {
		h = &treev1.SiteHealth{State: health.Unknown}
	}

	h.Site = n.cfg.Site
	h.Group = n.cfg.Group
	h.FabricAddress = n.cfg.FabricAdvertise
	h.Version = n.cfg.Version
	h.Incarnation = n.cfg.Incarnation
	h.RegistryType = n.cfg.RegistryType
	h.LastContact = nil
	return h
}

// Health returns a consistent snapshot of the health of all groups and sites. It also has the given refs, at
// the sites where they are pending. Groups and sites of the catalog that have not reported appear with the
// state "unknown".
func (n *Node) Health(refs ...catalog.Ref) HealthView {
	leader := n.leadership.Load()
	table := n.ownTable
	if leader != nil {
		table = leader.table
	}

	view := HealthView{AsOf: n.cfg.Env.Now(), node: n}
	wanted := view.withSignatures(n.Catalog(), refs)
	view.Groups, view.Sites, view.pending = table.Read(wanted)
	// The catalog is read after the reports, so that it has the records that they are about.
	view.records = n.Catalog()

	reason := n.unreportedReason(leader)
	groups := n.ownGroupAndGroupsBelow(view.records)
	view.Groups = withUnreportedGroups(view.Groups, groups, n.cfg.Group, reason)
	view.Sites = withUnreportedSites(view.Sites, groups, reason)
	view.sort()
	return view
}

// ownGroupAndGroupsBelow returns this group and the groups below it, in the form in which the catalog stores
// the latter.
func (n *Node) ownGroupAndGroupsBelow(snap *catalog.Snapshot) []*catalogv1.Group {
	own := &catalogv1.Group{
		Path:     n.cfg.Group,
		Labels:   snap.Settings().GetLabels(),
		Sites:    n.groupSites(snap),
		Keep:     snap.Keep(),
		KeepRule: snap.KeepRule(),
		Own:      ownValues(snap),
	}
	return slices.AppendSeq([]*catalogv1.Group{own}, snap.Groups())
}

// withUnreportedGroups appends a report with the state "unknown" for each of the groups that has no report.
func withUnreportedGroups(
	reports []*treev1.GroupHealth, groups []*catalogv1.Group, ownGroup, reason string,
) []*treev1.GroupHealth {
	hasReport := map[string]bool{}
	for _, report := range reports {
		hasReport[report.Group] = true
	}

	for _, g := range groups {
		if hasReport[g.Path] {
			continue
		}
		report := health.FromCatalogGroup(g)
		report.State = health.Unknown
		report.Reason = reason
		// Lost means that there is no contact with the group, which can't be said of this member's own group.
		report.Lost = g.Path != ownGroup
		reports = append(reports, report)
	}
	return reports
}

// withUnreportedSites appends a report with the state "unknown" for each site of the groups that has no report.
func withUnreportedSites(reports []*treev1.SiteHealth, groups []*catalogv1.Group, reason string) []*treev1.SiteHealth {
	hasReport := map[string]bool{}
	for _, report := range reports {
		hasReport[report.Site] = true
	}

	for _, g := range groups {
		for _, site := range g.Sites {
			if hasReport[site.Site] {
				continue
			}
			reports = append(reports, &treev1.SiteHealth{
				Site:         site.Site,
				Group:        g.Path,
				State:        health.Unknown,
				Reason:       reason,
				RegistryType: site.RegistryType,
			})
		}
	}
	return reports
}

// unreportedReason explains why this member has no report from a group or a site. leader is nil if this member
// is not the leader.
func (n *Node) unreportedReason(leader *leadership) string {
	if leader == nil {
		return "only the root of " + n.cfg.Group + " knows the health of others"
	}
	return fmt.Sprintf("no report yet since %s became root of %s %s ago; agents that run report "+
		"within seconds", n.cfg.Site, n.cfg.Group, time.Since(leader.began).Round(time.Second))
}

// withSignatures returns refs, together with the refs of their images' signatures that are stored under
// cosign's tags.
func (v HealthView) withSignatures(snap *catalog.Snapshot, refs []catalog.Ref) []catalog.Ref {
	all := slices.Clip(refs) // so that append does not write to the caller's array
	for _, ref := range refs {
		rec, _ := snap.Get(ref)
		for _, image := range catalog.Content(rec) {
			for _, signature := range snap.SignaturesOf(rec, image.Descriptor.GetDigest(), v.Children) {
				all = append(all, catalog.RefOf(signature))
			}
		}
	}
	return all
}

// SiteHealth returns the health of one site as Health does, or nil if there is no such site. It is much
// cheaper than Health. Callers must not modify the result.
func (n *Node) SiteHealth(site string) *treev1.SiteHealth {
	if h := n.healthTable().ReadSite(site); h != nil {
		return h
	}
	// The site may be in the catalog without having reported.
	for _, h := range n.Health().Sites {
		if h.Site == site {
			return h
		}
	}
	return nil
}

// PendingAt returns the pending refs that a site lists with their details, ordered by ref. More refs may be
// pending: see PendingRefsAt. Callers must not modify the result.
func (n *Node) PendingAt(site string) []*treev1.PendingRef { return n.healthTable().PendingRefs(site) }

// PendingRefsAt returns at most limit refs that are pending at a site. The refs that the site lists with their
// details come first. The others come from the site's index, which has only the state of each pending ref.
func (n *Node) PendingRefsAt(site string, limit int) (refs []catalog.Ref) {
	table := n.healthTable()
	listed := map[catalog.Ref]bool{}
	for _, p := range table.PendingRefs(site) {
		ref := catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()}
		refs = append(refs, ref)
		listed[ref] = true
	}

	for _, ref := range table.IndexedRefs(site, n.Catalog(), limit) {
		if !listed[ref] {
			refs = append(refs, ref)
		}
	}
	return refs[:min(len(refs), limit)]
}

// healthTable returns the leader's table, with this group and all groups below it. At any other member, it
// returns the table that has only this site.
func (n *Node) healthTable() *health.Table {
	if l := n.leadership.Load(); l != nil {
		return l.table
	}
	return n.ownTable
}

// WatchHealth returns a channel that receives after each change of health, and a function that stops the
// watch.
func (n *Node) WatchHealth() (<-chan struct{}, func()) { return n.healthChanged.Watch() }

// groupSites returns the sites of this group, ordered by name. These are:
//   - this site,
//   - the sites in this agent's configuration, unless they were removed, and
//   - the members in the catalog whose agents have joined. Nothing has to wait for a site that was only added.
func (n *Node) groupSites(snap *catalog.Snapshot) []*catalogv1.GroupSite {
	members := map[string]*catalogv1.Member{}
	for site := range n.cfg.Members {
		members[site] = nil // only the name is known so far
	}
	// A member has an incarnation, the ID of its data directory, once its agent has joined.
	for _, m := range snap.Members() {
		hasJoined := m.Incarnation != ""
		if hasJoined {
			members[m.Site] = m
		}
	}
	for site := range members {
		if snap.Member(site).GetRemoved() {
			delete(members, site)
		}
	}
	members[n.cfg.Site] = n.member()

	out := make([]*catalogv1.GroupSite, 0, len(members))
	for site, m := range members {
		out = append(out, &catalogv1.GroupSite{
			Site:         site,
			RegistryType: m.GetRegistryType(),
			RegistryUrls: m.GetRegistryUrls(),
		})
	}
	slices.SortFunc(out, func(a, b *catalogv1.GroupSite) int { return strings.Compare(a.Site, b.Site) })
	return out
}
