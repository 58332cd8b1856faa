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
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// The demand of a group is what it requests from its parent: all repositories that the group itself and the
// groups below it subscribe to. For example, if hq/gd subscribes to app/** and hq/gd/sz to db/**, the demand
// of hq/gd has both patterns. Such a set of patterns is a catalogv1.Scope.
//
// A parent accepts only a limited number of patterns, and a demand within that limit is said to fit. If a
// child's patterns would make this group's demand exceed the limit, this group refuses the child, so that its
// own parent never refuses the whole group.

// demand returns the subscriptions of this group and the groups below it, including groups that are away.
func (n *Node) demand() *catalogv1.Scope {
	scope, _ := n.demandOf(n.Catalog())
	return scope
}

// demandOf returns the group's demand according to a snapshot, and reports whether it fits.
func (n *Node) demandOf(snap *catalog.Snapshot) (*catalogv1.Scope, bool) {
	// The result is cached. inputs lists the parts of the snapshot on which it depends.
	inputs := []any{snap.Settings(), snap.GroupConfigs(), snap.Level(), n.takesUpgrades()}
	for g := range snap.Groups() {
		inputs = append(inputs, g)
	}
	return n.lastDemand.get(inputs, func() (*catalogv1.Scope, bool) { return n.demands(snap).union() })
}

// demandCache caches the group's demand, which is read at every commit and rarely changes.
type demandCache struct {
	mu sync.Mutex
	// inputs are the values from which scope was computed. The catalog replaces its messages and never
	// modifies them, so it is enough to compare their pointers.
	inputs []any
	scope  *catalogv1.Scope
	fits   bool
}

// get returns the cached result of compute. It calls compute again if the inputs have changed.
func (c *demandCache) get(inputs []any, compute func() (*catalogv1.Scope, bool)) (*catalogv1.Scope, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.scope == nil || !slices.Equal(c.inputs, inputs) {
		c.scope, c.fits = compute()
		c.inputs = inputs
	}
	return c.scope, c.fits
}

// demands has the scopes that make up a group's demand, by the path of the group that needs them.
type demands map[string]*catalogv1.Scope

// demands returns this group's own subscription, and the stored demands of the groups below it.
func (n *Node) demands(snap *catalog.Snapshot) demands {
	settings := n.allSettings(snap)
	// Use the settings in the catalog, and not the wanted settings, if headquarters sets a part of them. A
	// change of the subscription may then be held back (see Config.HoldsSubscription).
	if settings == nil || groupconfig.InvolvesHeadquarters(settings, snap.Settings()) {
		settings = cmp.Or(snap.Settings(), settings)
	}

	own := subscriptionOf(settings)
	if own.GetKeep() > 0 || own.GetTags() != nil {
		// The limits on tags apply only to the group's own registries. The groups below may need more tags.
		own = &catalogv1.Subscription{Repositories: own.Repositories, Exclude: own.Exclude}
	}

	d := demands{n.cfg.Group: {AnyOf: []*catalogv1.Subscription{own}}}
	if n.takesUpgrades() {
		// The builds of fanout are no part of the subscription, since they reach no registry.
		builds := &catalogv1.Subscription{Repositories: []string{upgraderef.Repository}}
		d[n.cfg.Group].AnyOf = append(d[n.cfg.Group].AnyOf, builds)
	}
	for g := range snap.Groups() {
		d[g.Path] = g.Demand
	}
	return d
}

func (n *Node) takesUpgrades() bool { return n.cfg.TakesUpgrades != nil && n.cfg.TakesUpgrades() }

// union returns all demands as one scope, and reports whether that fits.
func (d demands) union() (*catalogv1.Scope, bool) {
	return catalog.Combine(slices.Collect(maps.Values(d))...)
}

// demandFits reports whether a parent accepts the group's demand according to a snapshot.
func (n *Node) demandFits(snap *catalog.Snapshot) bool {
	_, ok := n.demandOf(snap)
	return ok
}

// fits reports whether a parent accepts the union of the demands.
func (d demands) fits() bool {
	_, ok := d.union()
	return ok
}

// admitChild stores a child group and its demand in the catalog, before the child is served. From then on this
// group requests that demand from its own parent, even while the child is away. It returns an error that wraps
// ErrRefused if the demand does not fit.
func (l *leadership) admitChild(ctx context.Context, hello *treev1.Hello) error {
	ctx, cancel := context.WithTimeout(ctx, l.node.cfg.Timeouts.Call)
	defer cancel()

	// Children are admitted one at a time. Two demands could each fit, and exceed the limit together.
	select {
	case l.demandLock <- struct{}{}:
		defer func() { <-l.demandLock }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}

	snap := l.node.Catalog()
	stored, _ := snap.Group(hello.GetGroup())
	group := l.groupFromHello(snap, stored, hello)

	changes, refusal := l.makeRoomForDemand(snap, group)
	if refusal != nil {
		return l.refuseDemand(ctx, snap, stored, group, refusal)
	}
	if !proto.Equal(stored, group) {
		changes = append(changes, setGroup(group))
	}
	if err := l.proposeAll(ctx, changes); err != nil {
		return fmt.Errorf("storing group %s: %w", hello.GetGroup(), err)
	}
	return nil
}

// groupFromHello returns the entry that the catalog should have for the sender of a hello. stored is its current
// entry, or nil.
func (l *leadership) groupFromHello(
	snap *catalog.Snapshot, stored *catalogv1.Group, hello *treev1.Hello,
) *catalogv1.Group {
	// The hello gives the labels and the demand, which Cut limits to the repositories that headquarters
	// grants. The other fields keep their stored values.
	group := &catalogv1.Group{
		Path:     hello.GetGroup(),
		Labels:   hello.GetLabels(),
		Demand:   catalog.Union(snap.Cut(hello.GetGroup(), hello.GetDemand())),
		Sites:    stored.GetSites(),
		Keep:     stored.GetKeep(),
		KeepRule: stored.GetKeepRule(),
		Own:      stored.GetOwn(),
	}

	// Ignore the demand in the hello of a new group (one without an epoch) if headquarters sets that group's
	// subscription. The group may not have received this subscription yet. Its demand is taken from its health
	// report later.
	configured := groupconfig.Resolve(nil /* the group's own settings */, snap.GroupConfigs(), group.Path)
	isNewGroup := hello.GetPosition().GetEpoch() == ""
	subscribedByHeadquarters := configured.GetRepositories() != nil || configured.GetExclude() != nil
	if isNewGroup && subscribedByHeadquarters {
		group.Demand = stored.GetDemand()
	}

	// The leftovers are the repositories in which the group may still have tags that are no longer updated.
	group.Leftovers = l.leftoversOf(stored, group)
	group.Dropped = l.droppedOf(snap, stored, group)
	return group
}

// refuseDemand records that a child's demand does not fit. It returns refusal, unless the group can't be stored.
func (l *leadership) refuseDemand(
	ctx context.Context, snap *catalog.Snapshot, stored, group *catalogv1.Group, refusal error,
) error {
	var changes []*catalogv1.Change
	switch {
	case stored == nil:
		// A refused group is stored too, so that it is listed with the reason.
		changes = append(changes, setGroupWithoutDemand(snap, group))
	case stored.GetDemand() != nil && !l.node.demandFits(snap):
		// An earlier version of fanout has accepted more patterns than fit. The child's old demand must not
		// make the parent refuse this whole group.
		changes = append(changes, setGroupWithoutDemand(snap, group))
	}
	if err := l.proposeAll(ctx, changes); err != nil {
		return fmt.Errorf("storing group %s: %w", group.Path, err)
	}

	isNew := l.table.MarkRefused(&catalogv1.Group{Path: group.Path, Labels: group.Labels}, refusal.Error())
	if isNew {
		l.node.log.Warn("refused a group", "child", group.Path, "error", refusal)
	}
	return refusal
}

// proposeAll proposes changes in the leader's own name. It returns an error unless the catalog accepts all of
// them.
func (l *leadership) proposeAll(ctx context.Context, changes []*catalogv1.Change) error {
	if len(changes) == 0 {
		return nil
	}
	results, err := l.propose(ctx, leaderActor, changes)
	for _, r := range results {
		err = cmp.Or(err, r.Err)
	}
	return err
}

// groupChanges returns the changes that bring the groups in the catalog up to date with their health reports.
// It returns at most limit such updates. If all groups are up to date but this group's demand does not fit, it
// returns changes that drop the demands of absent groups.
func (l *leadership) groupChanges(snap *catalog.Snapshot, limit int) (changes []*catalogv1.Change) {
	room := demandRoom{node: l.node, snap: snap}
	for _, g := range l.table.GroupsBelow(l.node.cfg.Group) {
		stored, _ := snap.Group(g.Path)
		g.Demand = snap.Cut(g.Path, g.Demand)
		if !proto.Equal(stored.GetDemand(), g.Demand) && !room.tryAccept(g) {
			// The new demand does not fit, so keep the stored one. admitChild refuses the child when it attaches again
			// with the new demand.
			g.Demand = stored.GetDemand()
		}
		g.Leftovers = l.leftoversOf(stored, g)
		g.Dropped = l.droppedOf(snap, stored, g)
		if proto.Equal(stored, g) {
			continue
		}
		if len(changes) == limit {
			return changes // the rest follows in the next round
		}
		changes = append(changes, setGroup(g))
	}

	if len(changes) > 0 {
		return changes
	}
	return l.dropExcessDemands(snap)
}

// demandRoom checks new demands one after another, so that those it accepts also fit together.
type demandRoom struct {
	node *Node
	snap *catalog.Snapshot
	// accepted has the stored demands, and the new ones that fit. It is filled on its first use.
	accepted demands
}

// tryAccept accepts a group's new demand if it fits, and reports whether it does.
func (r *demandRoom) tryAccept(g *catalogv1.Group) bool {
	if r.node.cfg.isHeadquarters() {
		return true // headquarters has no parent, so any demand fits
	}
	if r.accepted == nil {
		r.accepted = r.node.demands(r.snap)
	}

	before := r.accepted[g.Path]
	r.accepted[g.Path] = g.Demand
	if r.accepted.fits() {
		return true
	}
	r.accepted[g.Path] = before
	return false
}

// dropExcessDemands returns the changes that drop the demands of absent groups, if the stored demands don't fit.
// That happens if an earlier version of fanout has accepted too many patterns. admitChild does not repair it,
// because it checks only the groups that attach again.
func (l *leadership) dropExcessDemands(snap *catalog.Snapshot) []*catalogv1.Change {
	node := l.node
	// To a new leader, all groups look absent until they have had time to attach.
	inGracePeriod := time.Since(l.began) < node.cfg.Timeouts.Grace
	if node.cfg.isHeadquarters() || inGracePeriod || node.demandFits(snap) {
		return nil
	}

	// If dropping does not help, dropDemands returns no changes.
	changes, _ := l.dropDemands(snap, node.demands(snap), "" /* exemptGroup */, 0 /* minAbsence */)
	return changes
}

// makeRoomForDemand returns the changes after which a child's demand fits. They drop the demands of groups
// that have been away for Timeouts.Gone. It returns no changes if the demand already fits, and an error if
// dropping is not enough.
func (l *leadership) makeRoomForDemand(snap *catalog.Snapshot, group *catalogv1.Group) ([]*catalogv1.Change, error) {
	stored, _ := snap.Group(group.Path)
	if l.node.cfg.isHeadquarters() {
		return nil, nil
	}
	if proto.Equal(stored.GetDemand(), group.Demand) && l.node.demandFits(snap) {
		return nil, nil
	}

	wanted := l.node.demands(snap)
	wanted[group.Path] = group.Demand
	if wanted.fits() {
		return nil, nil
	}

	changes, ok := l.dropDemands(snap, wanted, group.Path, l.node.cfg.Timeouts.Gone)
	if ok {
		return changes, nil
	}

	all, _ := wanted.union()
	return nil, refused("%s subscribes to %d patterns, and with those of the other groups below %s there are "+
		"%d; at most %d fit: "+
		"write fewer and wider patterns in its subscribe.repositories, or forget groups that are gone",
		group.Path, catalog.Patterns(group.Demand), l.node.cfg.Group, catalog.Patterns(all), catalog.MaxPatterns)
}

// dropDemands returns the changes that drop the demands of absent groups until the remaining demands fit. It
// begins with the group that has been away the longest. Such a group stays in the catalog, and is admitted
// like a new group when it returns. ok is false if dropping is not enough.
//
// Only groups that have been away for at least minAbsence lose their demands. exemptGroup and the groups below it
// keep their demands.
func (l *leadership) dropDemands(
	snap *catalog.Snapshot, remaining demands, exemptGroup string, minAbsence time.Duration,
) (changes []*catalogv1.Change, ok bool) {
	type absent struct {
		group *catalogv1.Group
		since time.Time
	}
	var candidates []absent
	for g := range snap.Groups() {
		since, isAway := l.awaySince(g.Path)
		hasDemand := len(g.GetDemand().GetAnyOf()) > 0
		if !isAway || !hasDemand || grouppath.Within(g.Path, exemptGroup) {
			continue
		}
		if l.node.cfg.Env.Since(since) >= minAbsence {
			candidates = append(candidates, absent{g, since})
		}
	}
	slices.SortFunc(candidates, func(a, b absent) int {
		return cmp.Or(a.since.Compare(b.since), strings.Compare(a.group.Path, b.group.Path))
	})

	remaining = maps.Clone(remaining)
	for _, a := range candidates {
		delete(remaining, a.group.Path)
		changes = append(changes, setGroupWithoutDemand(snap, a.group))
		if remaining.fits() {
			return changes, true
		}
	}
	return nil, false
}

// awaySince reports whether this leader is without contact to a group, and since when. If no last contact is
// known, the absence counts from the start of the leader's term.
func (l *leadership) awaySince(group string) (since time.Time, away bool) {
	groupHealth, isConnected := l.table.Group(group)
	if isConnected && !groupHealth.GetLost() {
		return time.Time{}, false
	}
	if groupHealth.GetLastContact().IsValid() {
		return groupHealth.GetLastContact().AsTime(), true
	}
	return l.node.cfg.Env.Now().Add(-time.Since(l.began)), true
}

// setGroupWithoutDemand returns the change that stores a group with an empty demand. The dropped demand is
// added to the group's leftovers: the repositories in which its sites may still have tags that are no longer
// updated.
func setGroupWithoutDemand(snap *catalog.Snapshot, g *catalogv1.Group) *catalogv1.Change {
	g = proto.CloneOf(g)
	if len(g.Sites) > 0 {
		g.Leftovers = catalog.Union(g.Leftovers, g.Demand)
	}
	g.Demand = nil

	stored, _ := snap.Group(g.Path)
	g.Dropped = droppedByChange(snap, stored, g)
	return setGroup(g)
}
