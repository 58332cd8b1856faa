package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/digests"
	"github.com/fanout-io/fanout/internal/grouppath"
	"github.com/fanout-io/fanout/pkg/agent/internal/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// failedAttempts is how often a ref must fail in a row at a site before its group counts as failed: a restart of
	// the registry is no failure.
	failedAttempts = 5
	// maxHeldListed is the number of held refs that a site without an index lists. It reports nothing about
	// the others.
	maxHeldListed = 200
)

// FabricView is what the root of headquarters knows of all sites at one moment.
type FabricView struct {
	Groups  []*treev1.GroupHealth
	Sites   []*treev1.SiteHealth
	Pending func(site string, ref catalog.Ref) *treev1.PendingRef
	// Other reports whether a group's catalog has another history; nil: none has.
	Other func(*treev1.GroupHealth) bool
	// Receipt returns why a site has not confirmed that it delivered a record; "" if it has. Nil: the reports count
	// without a signed receipt.
	Receipt func(h *treev1.SiteHealth, rec *catalogv1.Record) string
}

// observer finds out the state of groups in a rollout, from the catalog and from reports that came after it was read.
type observer struct {
	own      string // headquarters
	now      time.Time
	snap     *catalog.Snapshot
	pending  func(site string, ref catalog.Ref) *treev1.PendingRef
	other    map[string]bool // groups whose catalog has another history
	groups   map[string]*treev1.GroupHealth
	sites    map[string][]*treev1.SiteHealth // by group
	newest   map[string]*catalog.Newest      // by group
	limits   *budgets.Limits
	failures *failureCounter
	receipt  func(*treev1.SiteHealth, *catalogv1.Record) string
	// takeovers are the repositories that sites in shadow mode change
	takeovers []catalog.Takeover
	// signatures of what is still to be released, by rollout
	signatures map[string][]catalog.Ref
	// late is set if rollouts take in groups that joined
	late bool
}

// NewObserver returns an observer for one moment.
func NewObserver(
	own string, now time.Time, snap *catalog.Snapshot, v FabricView, failures *failureCounter,
) *observer {
	o := &observer{
		own: own, now: now, snap: snap, pending: v.Pending, failures: failures, receipt: v.Receipt,
		groups: map[string]*treev1.GroupHealth{}, sites: map[string][]*treev1.SiteHealth{},
		newest: map[string]*catalog.Newest{}, other: map[string]bool{}, takeovers: catalog.Takeovers(snap.Access()),
		limits: budgets.NewLimits(snap, own, v.Groups),
	}
	for _, g := range v.Groups {
		o.groups[g.GetGroup()] = g
		o.other[g.GetGroup()] = v.Other != nil && v.Other(g)
	}
	for _, h := range v.Sites {
		if h.GetRegistryType() != "none" && isListed(o.groups[h.GetGroup()], h.GetSite()) {
			o.sites[h.GetGroup()] = append(o.sites[h.GetGroup()], h)
		}
	}
	return o
}

// isListed reports whether a site belongs to a group, according to the group's members. One that only says so itself
// does not count.
func isListed(g *treev1.GroupHealth, site string) bool {
	return len(g.GetSites()) == 0 ||
		slices.ContainsFunc(g.GetSites(), func(s *catalogv1.GroupSite) bool { return s.GetSite() == site })
}

// failureCounter counts the failed attempts of a ref at a site since its group was last released or rolled back.
// Sites report the failures in a row, which include those from before.
type failureCounter struct {
	earlier map[failureKey]uint32
}

type failureKey struct {
	rollout, site string
	ref           catalog.Ref
	moved         uint64 // the version of the rollout that changed the group last
}

// since returns the failures since the last change of the group, of those that a site reports. It must be called at
// each observation.
func (c *failureCounter) since(k failureKey, reported uint32) uint32 {
	earlier, known := c.earlier[k]
	switch {
	case !known && k.moved > 0:
		earlier = reported
	case reported < earlier:
		earlier = 0 // an attempt succeeded meanwhile
	}
	c.earlier[k] = earlier
	return reported - earlier
}

// keep forgets all rollouts that are not active any more.
func (c *failureCounter) keep(active map[string]bool) {
	for k := range c.earlier {
		if !active[k.rollout] {
			delete(c.earlier, k)
		}
	}
}

// observedRank orders the states of refs at sites from good to bad. A group has the worst one.
var observedRank = map[string]int{
	catalog.ObservedDelivered: 0, catalog.ObservedStaged: 1, catalog.ObservedPending: 2, catalog.ObservedOffline: 3,
	catalog.ObservedFailed: 4,
}

// group returns the state of a group. Before its release, a group that is unreachable or frozen has that state even
// if all content is there, since it would not show the release. A group that shows what it should is delivered,
// whatever happened since.
func (o *observer) group(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) *catalogv1.ObservedGroup {
	out := &catalogv1.ObservedGroup{Group: g.GetGroup(), State: catalog.ObservedDelivered}
	health := o.groups[g.GetGroup()]
	if health == nil {
		out.State, out.Reason = catalog.ObservedOffline, "the group is no longer known"
		return out
	}
	if catalog.Ended(r) {
		if _, stands := catalog.Stands(r, g, func(ref catalog.Ref) *catalogv1.Record {
			rec, _ := o.snap.Get(ref)
			return rec
		}); !stands {
			if r.GetPhase() != catalog.RolloutRolledBack || !o.isBack(r, g) {
				out.State, out.Reason = catalog.ObservedPending, "it shows something newer than this rollout"
			}
			return out
		}
	}
	sites, onlyWatched := o.takingPart(r, health)
	if onlyWatched {
		return o.watched(r, g, health)
	}
	unreleased := isUnreleased(g)
	unreachable := ""
	for _, h := range sites {
		if h.GetState() == "unreachable" {
			unreachable = cmp.Or(unreachable, unreachableReason(h))
		}
		note := func(state, reason string) {
			if observedRank[state] > observedRank[out.GetState()] {
				out.State, out.Reason = state, reason
				if len(sites) > 1 && reason != "" {
					out.Reason = h.GetSite() + ": " + reason
				}
			}
		}
		if unreleased {
			for _, ref := range o.signatures[r.GetId()] {
				note(o.signature(r, g, health, h, ref))
			}
		}
		shows, wants := true, false
		for _, it := range r.GetItems() {
			if it.GetSupersededBy() != "" { // another rollout moves it
				if o.keeps(h, r, it) {
					shows = false
					note(catalog.ObservedStaged, "")
				}
				continue
			}
			ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
			if o.watches(health, h, ref) {
				shows = shows && o.pending(h.GetSite(), ref) == nil
				continue
			}
			state, reason := o.confirmed(r, g, health, h, ref)
			shows, wants = shows && state == catalog.ObservedDelivered, wants || o.wanted(health, ref)
			note(state, reason)
		}
		if shows && wants && !unreleased && g.GetAttempts() > 0 {
			out.Sites = append(out.Sites, h.GetSite())
		}
	}
	slices.Sort(out.Sites)
	if g.GetPhase() == catalog.GroupStaged && out.GetState() == catalog.ObservedPending {
		// The records change whenever another group gets the release, and need no other content here.
		out.State, out.Reason = catalog.ObservedStaged, ""
	}
	if out.GetState() == catalog.ObservedDelivered && !unreleased {
		return out
	}
	if why := o.Frozen(r, g.GetGroup()); why != "" {
		out.State, out.Reason = catalog.ObservedFrozen, why
	} else if unreleased && unreachable != "" && out.GetState() != catalog.ObservedFailed {
		out.State, out.Reason = catalog.ObservedOffline, unreachable
	} else if out.GetState() == catalog.ObservedPending {
		out.Reason = cmp.Or(o.waitsForBudget(r, g.GetGroup()), out.GetReason())
	}
	return out
}

// isBack reports whether all sites of a group say that they no longer show an image of a rollout that was rolled back. Something
// newer was published since, so a frozen group does not show what it should.
func (o *observer) isBack(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	health := o.groups[g.GetGroup()]
	for _, h := range o.sites[g.GetGroup()] {
		for _, it := range r.GetItems() {
			ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
			if o.keeps(h, r, it) {
				return false
			}
			if it.GetSupersededBy() != "" || !o.wanted(health, ref) {
				continue
			}
			rec, _ := o.snap.Get(ref)
			shows := catalog.ShownBy(rec, g.GetGroup())
			p := o.pending(h.GetSite(), ref)
			if p != nil {
				shows = p.GetDigest()
			}
			state, _ := o.site(r, g, health, h, ref)
			known := state == catalog.ObservedDelivered || p.GetState() == "held" && state == catalog.ObservedStaged
			if !known || p.GetDigestUnknown() || shows == it.GetTarget().GetDigest() {
				return false
			}
		}
	}
	return true
}

// isUnreleased reports whether a group has not got the release yet.
func isUnreleased(g *catalogv1.RolloutGroup) bool {
	return slices.Contains([]string{catalog.GroupPending, catalog.GroupStaging, catalog.GroupStaged}, g.GetPhase())
}

func unreachableReason(h *treev1.SiteHealth) string {
	if h.GetReason() == "" {
		return h.GetSite() + " is unreachable"
	}
	return h.GetSite() + " is unreachable: " + h.GetReason()
}

// confirmed is site, but after the release a ref is delivered only if the site itself has confirmed that, where this is required.
func (o *observer) confirmed(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, group *treev1.GroupHealth, h *treev1.SiteHealth, ref catalog.Ref,
) (state, reason string) {
	state, reason = o.site(r, g, group, h, ref)
	if state != catalog.ObservedDelivered || o.receipt == nil || isUnreleased(g) || g.GetGroup() == o.own ||
		!o.wanted(group, ref) {
		return state, reason
	}
	rec, _ := o.snap.Get(ref)
	if why := o.receipt(h, rec); why != "" {
		return catalog.ObservedPending, why
	}
	return state, reason
}

// signature returns whether a site has a signature that must be there before the image. What somebody changed there stays.
func (o *observer) signature(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, group *treev1.GroupHealth, h *treev1.SiteHealth, ref catalog.Ref,
) (state, reason string) {
	switch o.pending(h.GetSite(), ref).GetState() {
	case "held", "accepted", "drifted", refs.Unpublished:
		return catalog.ObservedDelivered, ""
	}
	if state, reason = o.site(r, g, group, h, ref); state != catalog.ObservedDelivered {
		reason = "waits for a signature: " + reason
	}
	return state, reason
}

// site returns the state of one ref at one site, as it is reported.
func (o *observer) site(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, group *treev1.GroupHealth, h *treev1.SiteHealth, ref catalog.Ref,
) (state, reason string) {
	rec, _ := o.snap.Get(ref)
	if !o.wanted(group, ref) {
		return catalog.ObservedDelivered, ""
	}
	unreachable := h.GetState() == "unreachable"
	received := tree.Processed(h, rec.GetRevision()) && Covered(o.own, group, h, ref.Repository)
	switch {
	case h.GetCloned():
		return catalog.ObservedPending, h.GetReason()
	case h.GetState() == "" || h.GetState() == "unknown":
		return catalog.ObservedPending, "no report since the root of headquarters was elected"
	case o.other[group.GetGroup()]:
		return catalog.ObservedPending, "the group has the catalog of another history, and must accept this one first"
	case !received && unreachable:
		return catalog.ObservedOffline, unreachableReason(h)
	case !received:
		return catalog.ObservedPending, "has not received the record yet"
	}
	p := o.pending(h.GetSite(), ref)
	failures := o.failures.since(failureKey{r.GetId(), h.GetSite(), ref, g.GetMoved()}, p.GetAttempts())
	replaced := p.GetState() == "held" && p.GetPushed() || p.GetState() == refs.Unpublished
	switch {
	case p == nil && h.GetPendingFrom() != 0 && rec.GetRevision() >= h.GetPendingFrom():
		return catalog.ObservedPending, "more refs are pending there than the site lists"
	case p == nil && h.GetIndexSum() == 0 && h.GetPendingTotal() >= maxHeldListed &&
		o.mayHold(r, g.GetGroup(), h, rec):
		return catalog.ObservedPending, "more refs are held there than the site lists"
	case p.GetState() == "accepted" && causes.IsShadow(p.GetTrouble()) && !Watches(o.takeovers, h, ref.Repository):
		return catalog.ObservedPending, "does not know yet that fanout took over " + ref.Repository
	case p == nil, p.GetState() == "accepted", p.GetReferrers():
		return catalog.ObservedDelivered, ""
	case p.GetState() == "held" && !p.GetDigestUnknown() && p.GetDigest() == catalog.ShownBy(rec, g.GetGroup()):
		return catalog.ObservedDelivered, "" // what is held is for another wave
	case unreachable:
		return catalog.ObservedOffline, unreachableReason(h)
	case replaced && g.GetAttempts() > 0:
		// The registry had the release, and a user pushed something else over it. No agent reverts that during the
		// rollout.
		return catalog.ObservedFailed, fmt.Sprintf("%s was changed there meanwhile, and shows %s: push the "+
			"release there again, or continue without it",
			ref, shownIn(p))
	case p.GetState() == "held", p.GetState() == refs.Unpublished:
		return catalog.ObservedStaged, p.GetReason()
	case p.GetState() == "drifted":
		return catalog.ObservedFailed, fmt.Sprintf("%s was changed there, and that is not reverted: %s", ref,
			p.GetReason())
	case p.GetState() == "failed" && failures >= failedAttempts && causes.Exact(p.GetTrouble()) == "quota":
		// Harbor's own words are longer than a reason may be, and do not name the quota.
		return catalog.ObservedFailed, fmt.Sprintf("%s: %s", ref, causes.Reason(p))
	case p.GetState() == "failed" && failures >= failedAttempts:
		return catalog.ObservedFailed, fmt.Sprintf("%s: %s", ref, p.GetReason())
	}
	return catalog.ObservedPending, fmt.Sprintf("%s: %s", ref, cmp.Or(p.GetReason(), p.GetState()))
}

// shownIn names what the tag of a pending ref shows.
func shownIn(p *treev1.PendingRef) string {
	if p.GetDigestUnknown() {
		return "another image"
	}
	return cmp.Or(digests.Short(p.GetDigest()), "nothing")
}

// wanted reports whether the registries of a group should show a ref.
func (o *observer) wanted(group *treev1.GroupHealth, ref catalog.Ref) bool {
	if group.GetGroup() == o.own {
		return true
	}
	demand := group.GetDemand()
	if g, known := o.snap.Group(group.GetGroup()); known { // without what headquarters does not grant
		demand = g.GetDemand()
	}
	if !catalog.MatchScope(demand, ref.Repository) {
		return false
	}
	path := group.GetGroup()
	if o.newest[path] == nil {
		o.newest[path] = o.snap.Newest(group.GetKeep()).For(path).Under(group.GetKeepRule())
	}
	return o.newest[path].Has(ref)
}

// Frozen describes the freeze, of a group or of one above it, that keeps the group from showing a rollout; empty if
// there is none.
func (o *observer) Frozen(r *catalogv1.Rollout, group string) string {
	var freezes []*catalogv1.Freeze
	for path := group; path != ""; path = grouppath.Parent(path) {
		if f := o.freeze(path); f != nil && !catalog.Excepts(f, r.GetId()) {
			freezes = append(freezes, f)
		}
	}
	for _, it := range r.GetItems() {
		if it.GetSupersededBy() != "" {
			continue
		}
		rec, _ := o.snap.Get(catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
		if f, until := catalog.FrozenBy(freezes, rec, o.now); f != nil {
			return causes.DescribeFreeze(f, until)
		}
	}
	return ""
}

// freeze returns the freeze of a group, without those above it; nil: there is none. It may have ended.
func (o *observer) freeze(group string) *catalogv1.Freeze {
	if group == o.own {
		return o.snap.Freeze()
	}
	return o.groups[group].GetFreeze()
}

// mayHold reports whether a freeze may keep a ref at a site that does not list it, because it lists only the newest of
// what it holds.
func (o *observer) mayHold(r *catalogv1.Rollout, group string, h *treev1.SiteHealth, rec *catalogv1.Record) bool {
	if o.Frozen(r, group) != "" {
		return true
	}
	for path := group; path != ""; path = grouppath.Parent(path) {
		if catalog.Excepts(o.freeze(path), r.GetId()) {
			return rec.GetRevision() < h.GetUnlistedBelow()
		}
	}
	return false
}

// Covered reports whether the report of a site covers a repository. It does not while the site's group still receives
// the records of repositories that it has just subscribed to.
func Covered(own string, g *treev1.GroupHealth, h *treev1.SiteHealth, repository string) bool {
	in := func(s *catalogv1.Scope) bool { return s == nil || catalog.MatchScope(s, repository) }
	return in(h.GetReceived()) && in(g.GetReceived()) && (g.GetGroup() == own || in(g.GetDemand()))
}
