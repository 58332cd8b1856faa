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

// HealthView is a snapshot of the health that a member knows. A root knows the health of its group and of all
// groups below it. Other members know little more than their own. Callers must not modify it.
type HealthView struct {
	AsOf time.Time
	// Groups, parents before children.
	Groups []*treev1.GroupHealth
	// Sites by group, then name.
	Sites   []*treev1.SiteHealth
	pending health.Pending
	records *catalog.Snapshot
	node    *Node
}

// Children returns the digests of the manifests below an index, as far as this member has them.
func (v HealthView) Children(index *catalogv1.Descriptor) []string {
	if v.node == nil || v.node.cfg.Manifests == nil {
		return nil
	}
	children, known := v.node.indexChildren.Get(index.GetDigest())
	if known {
		return children
	}
	for _, m := range v.node.cfg.Manifests.Closure(&catalogv1.Record{Target: index}) {
		if m.GetDigest() != index.GetDigest() {
			children = append(children, m.GetDigest())
		}
	}
	if len(children) > 0 {
		v.node.indexChildren.Add(index.GetDigest(), children)
	}
	return children
}

// maxCachedIndexes bounds the indexes whose children a member remembers.
const maxCachedIndexes = 4096

// Pending returns a ref if it is pending at a site, or nil. The view knows only the refs that were passed to
// Health, and their signatures. If the site has very many pending refs, the result may have only the state.
func (v HealthView) Pending(site string, ref catalog.Ref) *treev1.PendingRef {
	return v.pending.Get(site, ref, v.records)
}

// Group returns the health of a group; nil if it is not known.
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

// Unpublished reports whether a pending ref at a site of headquarters is a push or a deletion that is not
// published yet, or may be one.
func Unpublished(p *treev1.PendingRef) bool { return health.IsUnpublished(p) }

// Report sets the health of this site. pending is keyed by "repository:tag" and must contain everything that
// is pending. Report may be called often: only changes are sent.
func (n *Node) Report(site *treev1.SiteHealth, pending map[string]*treev1.PendingRef) {
	n.own.Report(n.self, n.ownHealth(site), pending, n.Catalog())
	n.own.NoteContact(n.self)
}

// Ledger has the pending refs of a site, and is told only what changes.
type Ledger = health.Ledger

// NewLedger returns the empty ledger of a site in a group.
func NewLedger(group string) *Ledger { return health.NewLedger(group) }

// Processed reports whether a site has processed a revision. Its ref is then delivered, unless it is pending.
func Processed(site *treev1.SiteHealth, revision uint64) bool {
	return health.HasProcessed(site, revision)
}

// ReportLedger is Report for a site that may have very many pending refs.
func (n *Node) ReportLedger(site *treev1.SiteHealth, pending *Ledger) {
	n.own.ReportLedger(n.self, n.ownHealth(site), pending)
	n.own.NoteContact(n.self)
}

// ownHealth returns a copy of this site's health with what the node knows of it.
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

// Health returns the health of groups and sites, and the given refs where they are pending, at one moment.
func (n *Node) Health(refs ...catalog.Ref) HealthView {
	leader := n.leadership.Load()
	table := n.own
	if leader != nil {
		table = leader.table
	}
	view := HealthView{AsOf: n.cfg.Env.Now(), node: n}
	view.Groups, view.Sites, view.pending = table.Read(view.withSignatures(n.Catalog(), refs))
	snap := n.Catalog() // after the reports, so that it has the records that they are about
	view.records = snap
	reportedGroups := map[string]bool{}
	reportedSites := map[string]bool{}
	for _, g := range view.Groups {
		reportedGroups[g.Group] = true
	}
	for _, s := range view.Sites {
		reportedSites[s.Site] = true
	}
	reason := "only the root of " + n.cfg.Group + " knows the health of others"
	if leader != nil {
		reason = fmt.Sprintf("no report yet since %s became root of %s %s ago; agents that run report "+
			"within seconds", n.cfg.Site, n.cfg.Group, time.Since(leader.began).Round(time.Second))
	}
	addUnreported := func(g *catalogv1.Group) {
		if !reportedGroups[g.Path] {
			h := health.FromCatalogGroup(g)
			h.State = health.Unknown
			h.Reason = reason
			h.Lost = g.Path != n.cfg.Group
			view.Groups = append(view.Groups, h)
		}
		for _, m := range g.Sites {
			if !reportedSites[m.Site] {
				view.Sites = append(view.Sites, &treev1.SiteHealth{
					Site:         m.Site,
					Group:        g.Path,
					State:        health.Unknown,
					Reason:       reason,
					RegistryType: m.RegistryType,
				})
			}
		}
	}
	addUnreported(&catalogv1.Group{
		Path:     n.cfg.Group,
		Labels:   snap.Settings().GetLabels(),
		Sites:    n.groupSites(snap),
		Keep:     snap.Keep(),
		KeepRule: snap.KeepRule(),
		Own:      ownValues(snap),
	})
	for g := range snap.Groups() {
		addUnreported(g)
	}
	view.sort()
	return view
}

// withSignatures adds to some refs the signatures of their images that have cosign's tags.
func (v HealthView) withSignatures(snap *catalog.Snapshot, refs []catalog.Ref) []catalog.Ref {
	all := slices.Clip(refs)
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

// SiteHealth returns one site as Health does, or nil. It is much cheaper. Read only.
func (n *Node) SiteHealth(site string) *treev1.SiteHealth {
	if h := n.healthTable().ReadSite(site); h != nil {
		return h
	}
	for _, h := range n.Health().Sites { // it may be in the catalog without having reported
		if h.Site == site {
			return h
		}
	}
	return nil
}

// PendingAt returns the pending refs that a site lists, ordered by ref. There may be more: see PendingRefsAt.
// Read only.
func (n *Node) PendingAt(site string) []*treev1.PendingRef { return n.healthTable().PendingRefs(site) }

// PendingRefsAt returns at most limit refs that are pending at a site. Those that the site lists come first.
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

// healthTable returns the table of the subtree at a root, and else that of this site.
func (n *Node) healthTable() *health.Table {
	if l := n.leadership.Load(); l != nil {
		return l.table
	}
	return n.own
}

// WatchHealth returns a channel that receives after each change of health, and a function that stops the
// watch.
func (n *Node) WatchHealth() (<-chan struct{}, func()) { return n.healthChanged.Watch() }

// groupSites returns the sites of this group: its members in the catalog and those in this agent's
// configuration. A removed site is not included, nor is one that was added but whose agent has not joined
// yet, as nothing waits for it.
func (n *Node) groupSites(snap *catalog.Snapshot) []*catalogv1.GroupSite {
	members := map[string]*catalogv1.Member{}
	for site := range n.cfg.Members {
		members[site] = nil
	}
	for _, m := range snap.Members() {
		if m.Incarnation != "" {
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
