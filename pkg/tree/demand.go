package tree

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A group demands from its parent what it and all groups below subscribe to. A parent accepts a bounded
// number of patterns. If a child's patterns exceed the bound, the child is refused here, so that the group
// itself never is.

// demand returns the subscriptions of this group and the groups below it, including groups that are away.
func (n *Node) demand() *catalogv1.Scope {
	scope, _ := n.demandOf(n.Catalog())
	return scope
}

// demandOf returns the demand of a snapshot, and reports whether a parent accepts it.
func (n *Node) demandOf(snap *catalog.Snapshot) (*catalogv1.Scope, bool) {
	parts := []any{snap.Settings(), snap.GroupConfigs(), snap.Level()}
	for g := range snap.Groups() {
		parts = append(parts, g)
	}
	return n.lastDemand.get(parts, func() (*catalogv1.Scope, bool) { return n.demands(snap).union() })
}

// demandCache caches the last demand: it is read at every commit and rarely changes.
type demandCache struct {
	mu    sync.Mutex
	parts []any // pointers to messages of the catalog, which are replaced but never modified
	scope *catalogv1.Scope
	fits  bool
}

func (c *demandCache) get(parts []any, union func() (*catalogv1.Scope, bool)) (*catalogv1.Scope, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.scope == nil || !slices.Equal(c.parts, parts) {
		c.scope, c.fits = union()
		c.parts = parts
	}
	return c.scope, c.fits
}

// demands are the scopes that make up a group's demand, by group.
type demands map[string]*catalogv1.Scope

func (n *Node) demands(snap *catalog.Snapshot) demands {
	settings := n.allSettings(snap)
	if settings == nil || groupconfig.Involved(settings, snap.Settings()) { // a change from headquarters may wait
		settings = cmp.Or(snap.Settings(), settings)
	}
	own := subscriptionOf(settings)
	if own.GetKeep() > 0 || own.GetTags() != nil {
		// The limit of tags applies to the group's own registries. The groups below may want more.
		own = &catalogv1.Subscription{Repositories: own.Repositories, Exclude: own.Exclude}
	}
	d := demands{n.cfg.Group: {AnyOf: []*catalogv1.Subscription{own}}}
	for g := range snap.Groups() {
		d[g.Path] = g.Demand
	}
	return d
}

// union returns all demands as one scope, and reports whether a parent accepts it.
func (d demands) union() (*catalogv1.Scope, bool) {
	return catalog.Combine(slices.Collect(maps.Values(d))...)
}

func (n *Node) demandFits(snap *catalog.Snapshot) bool {
	_, ok := n.demandOf(snap)
	return ok
}

func (d demands) fits() bool {
	_, ok := d.union()
	return ok
}

// admit stores a child and its demand before it is served. From then on this group demands the same from its
// own parent, even while the child is away. A child whose demand does not fit is refused.
func (l *leadership) admit(ctx context.Context, h *treev1.Hello) error {
	ctx, cancel := context.WithTimeout(ctx, l.n.cfg.Timeouts.Call)
	defer cancel()
	select {
	case l.demandLock <- struct{}{}: // two children could fit separately and exceed the bound together
		defer func() { <-l.demandLock }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	snap := l.n.Catalog()
	known, _ := snap.Group(h.GetGroup())
	g := &catalogv1.Group{
		Path:     h.GetGroup(),
		Labels:   h.GetLabels(),
		Demand:   catalog.Union(snap.Cut(h.GetGroup(), h.GetDemand())),
		Sites:    known.GetSites(),
		Keep:     known.GetKeep(),
		KeepRule: known.GetKeepRule(),
		Own:      known.GetOwn(),
	}
	if v := groupconfig.Resolve(nil, snap.GroupConfigs(), g.Path); h.GetPosition().GetEpoch() == "" &&
		(v.GetRepositories() != nil || v.GetExclude() != nil) {
		g.Demand = known.GetDemand() // a new group may not know its subscription yet, so its report counts
	}
	g.Leftovers = l.leftoversOf(known, g)
	changes, refusal := l.makeSpace(snap, g)
	switch {
	case refusal == nil && !proto.Equal(known, g):
		changes = append(changes, setGroup(g))
	case refusal != nil && (known == nil || known.GetDemand() != nil && !l.n.demandFits(snap)):
		// The group is stored so that it is listed with the reason. If an earlier version accepted more than
		// fits, its old demand must not get this whole group refused.
		changes = append(changes, withoutDemand(g))
	}
	if err := l.proposeAll(ctx, changes); err != nil {
		return fmt.Errorf("storing group %s: %w", h.GetGroup(), err)
	}
	if refusal != nil && l.table.Refuse(&catalogv1.Group{Path: g.Path, Labels: g.Labels}, refusal.Error()) {
		l.n.log.Warn("refused a group", "child", g.Path, "error", refusal)
	}
	return refusal
}

// proposeAll returns an error unless all changes are accepted.
func (l *leadership) proposeAll(ctx context.Context, changes []*catalogv1.Change) error {
	if len(changes) == 0 {
		return nil
	}
	results, err := l.propose(ctx, actor, changes)
	for _, r := range results {
		err = cmp.Or(err, r.Err)
	}
	return err
}

// groupChanges returns changes, at most limit, that update the catalog to what the groups below report.
func (l *leadership) groupChanges(snap *catalog.Snapshot, limit int) (changes []*catalogv1.Change) {
	n := l.n
	var d demands
	fits := func(g *catalogv1.Group) bool {
		if n.cfg.headquarters() {
			return true
		}
		if d == nil {
			d = n.demands(snap)
		}
		before := d[g.Path]
		d[g.Path] = g.Demand
		if d.fits() {
			return true
		}
		d[g.Path] = before
		return false
	}
	for _, g := range l.table.GroupsBelow(n.cfg.Group) {
		known, _ := snap.Group(g.Path)
		g.Demand = snap.Cut(g.Path, g.Demand)
		if !proto.Equal(known.GetDemand(), g.Demand) && !fits(g) {
			// The child attaches again with the new demand, and gets the refusal then.
			g.Demand = known.GetDemand()
		}
		g.Leftovers = l.leftoversOf(known, g)
		if proto.Equal(known, g) {
			continue
		}
		if len(changes) == limit {
			return changes // the rest follows in the next round
		}
		changes = append(changes, setGroup(g))
	}
	if len(changes) > 0 || n.cfg.headquarters() || time.Since(l.began) < n.cfg.Timeouts.Grace {
		return changes
	}
	// An earlier version accepted more than fits. Groups that are away don't attach again, so their demands
	// are dropped first.
	if !n.demandFits(snap) {
		changes, _ = l.dropDemands(snap, n.demands(snap), "", 0)
	}
	return changes
}

// makeSpace returns the changes after which a child's demand fits, or an error if no changes are enough.
func (l *leadership) makeSpace(snap *catalog.Snapshot, g *catalogv1.Group) ([]*catalogv1.Change, error) {
	known, _ := snap.Group(g.Path)
	if l.n.cfg.headquarters() || proto.Equal(known.GetDemand(), g.Demand) && l.n.demandFits(snap) {
		return nil, nil
	}
	d := l.n.demands(snap)
	d[g.Path] = g.Demand
	if d.fits() {
		return nil, nil
	}
	changes, ok := l.dropDemands(snap, d, g.Path, l.n.cfg.Timeouts.Gone)
	if ok {
		return changes, nil
	}
	all, _ := d.union()
	return nil, refused("%s subscribes to %d patterns, and with those of the other groups below %s there are "+
		"%d; at most %d fit: "+
		"write fewer and wider patterns in its subscribe.repositories, or forget groups that are gone",
		g.Path, catalog.Patterns(g.Demand), l.n.cfg.Group, catalog.Patterns(all), catalog.MaxPatterns)
}

// dropDemands returns the changes that drop the demands of absent groups until the rest fits, beginning with
// those absent the longest. Such a group stays in the catalog and is admitted again like a new one. ok is
// false if dropping is not enough. The group except and those below it keep theirs.
func (l *leadership) dropDemands(snap *catalog.Snapshot, d demands, except string,
	away time.Duration) (changes []*catalogv1.Change, ok bool) {
	type absent struct {
		group *catalogv1.Group
		since time.Time
	}
	var gone []absent
	for g := range snap.Groups() {
		since, isAway := l.awaySince(g.Path)
		if isAway && len(g.GetDemand().GetAnyOf()) > 0 && !grouppath.Within(g.Path, except) &&
			l.n.cfg.Env.Since(since) >= away {
			gone = append(gone, absent{g, since})
		}
	}
	slices.SortFunc(gone, func(a, b absent) int {
		return cmp.Or(a.since.Compare(b.since), strings.Compare(a.group.Path, b.group.Path))
	})
	d = maps.Clone(d)
	for _, a := range gone {
		delete(d, a.group.Path)
		changes = append(changes, withoutDemand(a.group))
		if d.fits() {
			return changes, true
		}
	}
	return nil, false
}

// awaySince returns since when this root has had no contact with a group.
func (l *leadership) awaySince(group string) (since time.Time, away bool) {
	h, live := l.table.Group(group)
	if live && !h.GetLost() {
		return time.Time{}, false
	}
	if h.GetLastContact().IsValid() {
		return h.GetLastContact().AsTime(), true
	}
	return l.n.cfg.Env.Now().Add(-time.Since(l.began)), true
}

func withoutDemand(g *catalogv1.Group) *catalogv1.Change {
	g = proto.CloneOf(g)
	if len(g.Sites) > 0 {
		g.Leftovers = catalog.Union(g.Leftovers, g.Demand)
	}
	g.Demand = nil
	return setGroup(g)
}
