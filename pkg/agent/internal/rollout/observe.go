package rollout

import (
	"cmp"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
)

// This file turns the reports of the sites into one state for each group of a rollout. It works in three steps:
// verdict determines the state of a ref at a site, refState in observe_ref.go translates that into a state for the
// rollout, and observeGroup takes the worst one over all sites and items. An item is one ref of the rollout, with
// its new image.
//
// The states are the constants catalog.Observed...:
//
//   - Delivered: the tag points to the image that the catalog currently assigns to the group (catalog.ShownBy).
//     After a rollback, that is the previous image.
//   - Staged: the content has arrived, and the tag waits.
//   - Pending: the site is still working, or its report is not conclusive.
//   - Offline: the site is unreachable, or its registry can store nothing.
//   - Failed: the delivery fails repeatedly, or somebody has changed the tag.
//   - Frozen: a freeze keeps the group from moving its tags. Only a whole group has this state.
//
// A group is "released" when its wave assigns the new images to it.

// FabricView contains the reports of all groups and sites, as the leader of headquarters has them at one point
// in time.
type FabricView struct {
	Groups []*treev1.GroupHealth
	Sites  []*treev1.SiteHealth
	// Pending returns a site's report of a ref that is not in sync there, or nil.
	Pending func(site string, ref catalog.Ref) *treev1.PendingRef
	// HasOtherHistory reports whether a group's catalog has another history than that of headquarters. If the
	// function is nil, no group's catalog has.
	HasOtherHistory func(*treev1.GroupHealth) bool
	// MissingReceipt returns why a site has not confirmed the delivery of a record with a receipt, which is a
	// statement that the site has signed. It returns "" if the site has. If the function is nil, the sites'
	// reports count without receipts.
	MissingReceipt func(h *treev1.SiteHealth, rec *catalogv1.Record) string
	// Served returns what a site's registry serves for a ref after the rollback of releaseDigest. revision is that
	// of the ref's record. It returns nil if the registry has not answered yet. If the function is nil, only the
	// sites' reports count.
	Served func(h *treev1.SiteHealth, ref catalog.Ref, revision uint64, releaseDigest string) *trust.Receipt
}

// observer determines the state of the groups in a rollout. It uses one snapshot of the catalog, and the
// reports of the sites, which must be read after that snapshot.
type observer struct {
	// ownGroup is the path of headquarters.
	ownGroup string

	// now is the time of day.
	now time.Time
	// believed is the time of day, except that it stands still while the clock is in doubt. See env.Env.Believed.
	believed time.Time
	// monotonic is the time for measuring durations, since the time of day can jump.
	monotonic time.Time

	snap   *catalog.Snapshot
	fabric status.Fabric
	// groups contains the report of each group, by path.
	groups map[string]*treev1.GroupHealth
	// sites contains the reports of the sites that count in rollouts, by group.
	sites map[string][]*treev1.SiteHealth
	// reportOf contains the reports of all sites, by name.
	reportOf map[string]*treev1.SiteHealth
	limits   *budgets.Limits
	failures *failureCounter
	// missingReceipt is FabricView.MissingReceipt. It may be nil.
	missingReceipt func(*treev1.SiteHealth, *catalogv1.Record) string
	// served is FabricView.Served. It may be nil.
	served func(*treev1.SiteHealth, catalog.Ref, uint64, string) *trust.Receipt

	// takeovers lists the repositories that fanout changes even at sites in shadow mode.
	takeovers []catalog.Takeover
	// signatureRefs lists, by rollout ID, the signature tags of the images that are still to be released.
	signatureRefs map[string][]catalog.Ref
	// checksJoins is true if this observation also looks for groups that have joined since a rollout started.
	checksJoins bool
}

// NewObserver returns an observer for one snapshot of the catalog and one view of the fabric. ownGroup is the
// path of headquarters.
func NewObserver(
	ownGroup string, now time.Time, snap *catalog.Snapshot, view FabricView, failures *failureCounter,
) *observer {
	o := &observer{
		ownGroup:       ownGroup,
		now:            now,
		believed:       now,
		monotonic:      now,
		snap:           snap,
		failures:       failures,
		missingReceipt: view.MissingReceipt,
		served:         view.Served,
		groups:         map[string]*treev1.GroupHealth{},
		sites:          map[string][]*treev1.SiteHealth{},
		reportOf:       map[string]*treev1.SiteHealth{},
		takeovers:      catalog.Takeovers(snap.Access()),
		limits:         budgets.NewLimits(snap, ownGroup, view.Groups),
	}

	hasOtherHistory := map[*treev1.GroupHealth]bool{}
	o.fabric = status.Fabric{
		OwnGroup:     ownGroup,
		Now:          now,
		Desired:      desired.At(snap, ownGroup),
		Reports:      reports{o.groups, view.Pending},
		OtherHistory: func(g *treev1.GroupHealth) bool { return hasOtherHistory[g] },
	}

	for _, g := range view.Groups {
		o.groups[g.GetGroup()] = g
		hasOtherHistory[g] = view.HasOtherHistory != nil && view.HasOtherHistory(g)
	}
	for _, h := range view.Sites {
		o.reportOf[h.GetSite()] = h
		g := o.groups[h.GetGroup()]
		if status.CountsInRollouts(h, g, view.Sites) && isListed(g, h.GetSite()) {
			o.sites[h.GetGroup()] = append(o.sites[h.GetGroup()], h)
		}
	}
	return o
}

// reports implements status.Reports.
type reports struct {
	groups  map[string]*treev1.GroupHealth
	pending func(site string, ref catalog.Ref) *treev1.PendingRef
}

func (r reports) Group(path string) *treev1.GroupHealth { return r.groups[path] }

func (r reports) Pending(site string, ref catalog.Ref) *treev1.PendingRef {
	return r.pending(site, ref)
}

// verdict returns the state of a ref at a site. It considers only the tag and ignores purges, because a
// rollout only moves tags.
func (o *observer) verdict(h *treev1.SiteHealth, ref catalog.Ref) status.Verdict {
	rec, _ := o.snap.Get(ref)
	return o.fabric.TagAt(h, ref, rec)
}

// isListed reports whether a group lists a site among its members, or has reported no members yet. A site's
// own claim to belong to the group is not enough.
func isListed(g *treev1.GroupHealth, site string) bool {
	return len(g.GetSites()) == 0 ||
		slices.ContainsFunc(g.GetSites(), func(s *catalogv1.GroupSite) bool { return s.GetSite() == site })
}

// observedRank orders the states of refs at sites from good to bad. A group has the worst one.
var observedRank = map[string]int{
	catalog.ObservedDelivered: 0,
	catalog.ObservedStaged:    1,
	catalog.ObservedPending:   2,
	catalog.ObservedOffline:   3,
	catalog.ObservedFailed:    4,
}

// observeGroup returns the state of a group in a rollout, which is the worst state of any item at any of its
// sites. It starts with the best state, delivered, and each site can make it worse. Three cases are decided first:
//
//   - Nothing is known about the group, so it counts as offline.
//   - The rollout has ended, and something newer was published.
//   - All sites of the group are in shadow mode.
//
// Before its release, a group that is unreachable or frozen has that state even if all content has arrived,
// because it could not serve the release. A group that already serves the right images counts as delivered,
// whatever has happened since.
func (o *observer) observeGroup(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) *catalogv1.ObservedGroup {
	if upgraderef.InRollout(r) {
		return o.observeUpgrade(r, g)
	}

	out := &catalogv1.ObservedGroup{
		Group:    g.GetGroup(),
		State:    catalog.ObservedDelivered,
		Obstacle: catalogv1.Obstacle_OBSTACLE_NONE,
	}
	groupReport := o.groups[g.GetGroup()]
	if why := o.whyUnknown(r, g); why != nil {
		setState(out, catalog.ObservedOffline, why)
		return out
	}

	if o.isOvertaken(r, g) {
		// The group counts as delivered only if it has completed a rollback.
		hasReturned := r.GetPhase() == catalog.RolloutRolledBack && o.isRolledBack(r, g)
		if !hasReturned {
			setState(out, catalog.ObservedPending, sentence.New("shows-newer", "it shows something newer than this rollout"))
		}
		return out
	}

	sites, allInShadow := o.participatingSites(r, groupReport)
	if allInShadow {
		out = o.observeShadowGroup(r, g)
		if out.GetState() == catalog.ObservedDelivered {
			// That state covers only the tags that the group wants. A site may still serve the release under a
			// tag that the group no longer wants.
			o.addShadowSites(out, r, g, nil /* participants */)
		}
		return out
	}

	unreleased := isUnreleased(g)
	out.NothingToStage = unreleased && !o.wantsAny(r, g)
	var unreachable *sentence.Sentence
	for _, site := range sites {
		unreachable = cmp.Or(unreachable, o.whyOffline(site))
		o.observeSite(out, r, g, site, len(sites) > 1 /* hasSeveralSites */)
	}
	o.addShadowSites(out, r, g, sites)
	slices.Sort(out.Sites)

	if g.GetPhase() == catalog.GroupStaged && out.GetState() == catalog.ObservedPending {
		// The group stays staged. Its records change whenever another group gets the release, but that
		// requires no new content here.
		setState(out, catalog.ObservedStaged, nil /* reason */)
	}

	if out.GetState() != catalog.ObservedDelivered || unreleased {
		o.addBlocker(out, r, g, unreachable)
	}

	isPartlyOffline := out.GetState() == catalog.ObservedOffline && slices.ContainsFunc(sites, o.isOnline)
	if isPartlyOffline && len(out.GetSites()) == 0 && catalog.IsCanary(r, g) {
		// The group tests the release for later waves, and no site has it yet. An online site can run that test.
		out.State = catalog.ObservedStaged
	} else {
		out.PartlyOffline = isPartlyOffline
	}
	return out
}

// isOvertaken reports whether something else was published for a group after its rollout had ended. The group's
// tags then no longer reflect the rollout.
func (o *observer) isOvertaken(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	if !catalog.Ended(r) {
		return false
	}
	getRecord := func(ref catalog.Ref) *catalogv1.Record {
		rec, _ := o.snap.Get(ref)
		return rec
	}
	_, stands := catalog.Stands(r, g, getRecord)
	return !stands
}

// observeSite worsens the group's state in out if one site has a worse one. It adds the site to out.Sites if the
// site has carried out the release or its rollback.
func (o *observer) observeSite(
	out *catalogv1.ObservedGroup, r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth,
	hasSeveralSites bool,
) {
	worsen := func(state string, reason *sentence.Sentence) {
		if observedRank[state] <= observedRank[out.GetState()] {
			return
		}
		// Among several sites, the reason must name this one. The reason for an offline site already does.
		if hasSeveralSites && reason != nil && state != catalog.ObservedOffline {
			reason = sentence.Colon(site.GetSite(), reason)
		}
		setState(out, state, reason)
	}

	unreleased := isUnreleased(g)
	if unreleased {
		if states.OfSite(site) == states.SiteUnknown {
			// The site may be down, and then it could not serve the release.
			worsen(catalog.ObservedPending, noReport)
		}
		for _, ref := range o.signatureRefs[r.GetId()] {
			worsen(o.signatureState(r, g, site, ref))
		}
	}

	isComplete := o.observeItems(r, g, site, worsen)
	if isComplete && !unreleased && everReleased(g) {
		out.Sites = append(out.Sites, site.GetSite())
	}
}

// wantsAny reports whether a group subscribes to any item of a rollout, and keeps that item's tag.
func (o *observer) wantsAny(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	return slices.ContainsFunc(r.GetItems(), func(it *catalogv1.RolloutItem) bool {
		return o.fabric.Wants(g.GetGroup(), catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
	})
}

// setState sets the state of an observed group, and the reason for it.
func setState(g *catalogv1.ObservedGroup, state string, reason *sentence.Sentence) {
	g.State = state
	g.Reason = reason.GetText()
	g.Why = sentence.ToStore(reason)
}

// observeItems calls report with the state of each item of a rollout at a site. isComplete is true if the site
// wants at least one item, and serves the right image for all items. In a rollback, that includes the
// leftovers, which are the tags that the site no longer moves.
func (o *observer) observeItems(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth,
	report func(state string, reason *sentence.Sentence),
) (isComplete bool) {
	servesAll := true
	wantsAny := false
	for _, it := range r.GetItems() {
		if state, reason := o.leftoverState(r, g, site, it); state != "" {
			servesAll = false
			report(state, reason)
			continue
		}

		if it.GetSupersededBy() != "" {
			// Another rollout moves this tag. It matters here only if a freeze keeps the rolled-back image in place.
			if o.siteKeepsImage(site, r, it) {
				servesAll = false
				report(catalog.ObservedStaged, nil /* reason */)
			}
			continue
		}

		ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
		if o.wantsButOnlyWatches(site, ref) {
			// The site is in shadow mode, so the rollout does not wait for it.
			servesAll = servesAll && o.verdict(site, ref).IsTagCorrect()
			continue
		}

		state, reason := o.confirmedRefState(r, g, site, ref)
		servesAll = servesAll && state == catalog.ObservedDelivered
		wantsAny = wantsAny || o.fabric.Wants(g.GetGroup(), ref)
		report(state, reason)
	}
	return servesAll && wantsAny
}

// whyUnknown returns why the state of a group's sites can't be determined, or nil if it can.
//
// A new group has no known sites that could lack the release, so it usually counts as delivered. There are two
// exceptions:
//
//   - The group is a canary, which tests the release for later waves. It has tested nothing yet.
//   - The rollout is rolled back. The group may be frozen and have a new machine, which is about to get the bad
//     release again.
func (o *observer) whyUnknown(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) *sentence.Sentence {
	health := o.groups[g.GetGroup()]
	if health == nil {
		return sentence.New("group-unknown", "the group is no longer known")
	}
	if !o.isNewGroup(health) {
		return nil
	}
	if catalog.UndoneOf(r) != nil || catalog.IsCanary(r, g) {
		return sentence.New("no-report-yet", "no report yet")
	}
	return nil
}

// isNewGroup reports whether a group has attached, but its sites or its subscription are not known yet.
func (o *observer) isNewGroup(h *treev1.GroupHealth) bool {
	if len(h.GetSites()) == 0 {
		// The group has reported no members. It is new unless it is headquarters, or a site of it has reported.
		return h.GetGroup() != o.ownGroup && len(o.sites[h.GetGroup()]) == 0
	}
	// The group has reported members. It is new as long as its entry in the catalog has none.
	stored, ok := o.snap.Group(h.GetGroup())
	return ok && len(stored.GetSites()) == 0
}

// isOnline reports whether a site has reported, and can store images.
func (o *observer) isOnline(h *treev1.SiteHealth) bool {
	return states.OfSite(h) != states.SiteUnknown && o.whyOffline(h) == nil
}

// addBlocker records in out what prevents a group from getting the release: a freeze, an unreachable site, or
// a budget. unreachable describes an unreachable site of the group, and is nil if there is none.
func (o *observer) addBlocker(
	out *catalogv1.ObservedGroup, r *catalogv1.Rollout, g *catalogv1.RolloutGroup, unreachable *sentence.Sentence,
) {
	if why := o.Frozen(r, g.GetGroup()); why != nil {
		setState(out, catalog.ObservedFrozen, why)
		out.Obstacle = catalogv1.Obstacle_OBSTACLE_FREEZE
		return
	}

	if isUnreleased(g) && unreachable != nil && out.GetState() != catalog.ObservedFailed {
		setState(out, catalog.ObservedOffline, unreachable)
		return
	}

	if out.GetState() == catalog.ObservedPending {
		if why := o.budgetBlocker(r, g.GetGroup()); why != nil {
			setState(out, catalog.ObservedPending, why)
			out.Obstacle = catalogv1.Obstacle_OBSTACLE_BUDGET
		}
	}
}

// isRolledBack reports whether all sites of a group report that they no longer serve any image of a
// rolled-back rollout. A site may still serve an image that a later release also has.
//
// It is used when something newer was published after the rollback. Comparing the group with the catalog is
// not enough then, because a frozen group does not match the catalog even if it has completed the rollback.
func (o *observer) isRolledBack(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	for _, site := range o.sites[g.GetGroup()] {
		for _, it := range r.GetItems() {
			if !o.isItemRolledBack(r, g, site, it) {
				return false
			}
		}
	}
	return true
}

// isItemRolledBack is isRolledBack for one item at one site.
func (o *observer) isItemRolledBack(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth, it *catalogv1.RolloutItem,
) bool {
	leftover, _ := o.leftoverState(r, g, site, it)
	if leftover != "" || o.siteKeepsImage(site, r, it) {
		return false // The image may remain under a tag that the site does not move, or in a freeze.
	}

	ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
	verdict := o.verdict(site, ref)
	if it.GetSupersededBy() != "" || verdict.State == states.Unsubscribed {
		return true // Another rollout moves the tag, or the group does not get it.
	}
	isConclusive := verdict.Received && verdict.State.Is(states.Delivered, states.Held, states.Accepted, states.Expired)
	if !isConclusive || verdict.Pending.GetDigestUnknown() {
		return false
	}
	if verdict.Digest != it.GetTarget().GetDigest() {
		return true
	}

	// The site serves the item's image. That is right only if a later release has assigned it to the group again.
	rec, _ := o.snap.Get(ref)
	return o.snap.Level() >= feature.LeftBehindGroups && catalog.ShownBy(rec, g.GetGroup()) == verdict.Digest
}

// isUnreleased reports whether a group has not got the release yet.
func isUnreleased(g *catalogv1.RolloutGroup) bool {
	waitingPhases := []string{catalog.GroupPending, catalog.GroupStaging, catalog.GroupStaged}
	return slices.Contains(waitingPhases, g.GetPhase()) || running.IsDeferred(g)
}

// everReleased reports whether a group was given the release at least once, even if it was rolled back since.
func everReleased(g *catalogv1.RolloutGroup) bool { return g.GetAttempts() > 0 }

// whyOffline returns why a site counts as offline in a rollout, or nil.
func (o *observer) whyOffline(h *treev1.SiteHealth) *sentence.Sentence {
	unreachable := states.OfSite(h) == states.Unreachable
	switch {
	case unreachable && h.GetReason() == "":
		return sentence.New("unreachable", "%s is unreachable", h.GetSite())
	case unreachable:
		return sentence.New("unreachable-because", "%s is unreachable: %s", h.GetSite(), causes.ReasonField(h))
	case status.Offline(h, o.sites[h.GetGroup()], o.now):
		return sentence.New("registry-outage", "%s can store nothing: %s", h.GetSite(), status.Outage(h, o.sites[h.GetGroup()]))
	}
	return nil
}

// mayReconnect reports whether a site has only just become unreachable. Its group may be connecting again, for
// example because its old certificate has expired.
func (o *observer) mayReconnect(h *treev1.SiteHealth) bool {
	return states.OfSite(h) == states.Unreachable && !status.Offline(h, o.sites[h.GetGroup()], o.now)
}

// Frozen describes the freeze that prevents a group from moving the tags of a rollout. The freeze may belong
// to the group or to one above it. Frozen returns nil if there is none.
func (o *observer) Frozen(r *catalogv1.Rollout, group string) *sentence.Sentence {
	hasException := func(f *catalogv1.Freeze) bool { return catalog.Excepts(f, r.GetId()) }
	freezes := slices.DeleteFunc(o.fabric.Freezes(group), hasException)

	for _, it := range r.GetItems() {
		if it.GetSupersededBy() != "" {
			continue
		}
		rec, _ := o.snap.Get(catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
		if f, until := catalog.FrozenBy(freezes, rec, o.now); f != nil {
			return causes.DescribeFreeze(f, until)
		}
	}
	return nil
}
