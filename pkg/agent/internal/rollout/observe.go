package rollout

import (
	"cmp"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// FabricView is what the root of headquarters knows of all sites at one moment.
type FabricView struct {
	Groups  []*treev1.GroupHealth
	Sites   []*treev1.SiteHealth
	Pending func(site string, ref catalog.Ref) *treev1.PendingRef
	// HasOtherHistory reports whether a group's catalog has another history; nil: none has.
	HasOtherHistory func(*treev1.GroupHealth) bool
	// MissingReceipt returns why a site has not confirmed that it delivered a record; "" if it has. Nil: the reports count
	// without a signed receipt.
	MissingReceipt func(h *treev1.SiteHealth, rec *catalogv1.Record) string
}

// observer finds out the state of groups in a rollout, from the catalog and from reports that came after it was read.
type observer struct {
	ownGroup       string    // headquarters
	now            time.Time // the time of day
	believed       time.Time // see env.Env.Believed
	monotonic      time.Time // for durations, since the time of day can jump
	snap           *catalog.Snapshot
	fabric         status.Fabric
	groups         map[string]*treev1.GroupHealth
	sites          map[string][]*treev1.SiteHealth // by group
	limits         *budgets.Limits
	failures       *failureCounter
	missingReceipt func(*treev1.SiteHealth, *catalogv1.Record) string
	// takeovers are the repositories that sites in shadow mode change
	takeovers []catalog.Takeover
	// signatureRefs of what is still to be released, by rollout
	signatureRefs map[string][]catalog.Ref
	// checksJoins is set if rollouts take in groups that joined
	checksJoins bool
}

// NewObserver returns an observer for one moment.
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
		groups:         map[string]*treev1.GroupHealth{},
		sites:          map[string][]*treev1.SiteHealth{},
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
		if g := o.groups[h.GetGroup()]; status.CountsInRollouts(h, g, view.Sites) && isListed(g, h.GetSite()) {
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

// verdict returns the state of a ref at a site. A rollout moves tags, so it waits for no purge.
func (o *observer) verdict(h *treev1.SiteHealth, ref catalog.Ref) status.Verdict {
	rec, _ := o.snap.Get(ref)
	return o.fabric.TagAt(h, ref, rec)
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

// restart lets the failures that a site has reported so far no longer count.
func (c *failureCounter) restart(k failureKey, reported uint32) {
	c.earlier[k] = reported
}

// retain forgets all rollouts that are not active any more.
func (c *failureCounter) retain(active map[string]bool) {
	for k := range c.earlier {
		if !active[k.rollout] {
			delete(c.earlier, k)
		}
	}
}

// observedRank orders the states of refs at sites from good to bad. A group has the worst one.
var observedRank = map[string]int{
	catalog.ObservedDelivered: 0,
	catalog.ObservedStaged:    1,
	catalog.ObservedPending:   2,
	catalog.ObservedOffline:   3,
	catalog.ObservedFailed:    4,
}

// observeGroup returns the state of a group. Before its release, a group that is unreachable or frozen has that state even
// if all content is there, since it would not show the release. A group that shows what it should is delivered,
// whatever happened since.
func (o *observer) observeGroup(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) *catalogv1.ObservedGroup {
	out := &catalogv1.ObservedGroup{
		Group:    g.GetGroup(),
		State:    catalog.ObservedDelivered,
		Obstacle: catalogv1.Obstacle_OBSTACLE_NONE,
	}
	health := o.groups[g.GetGroup()]
	if why := o.whyUnknown(r, g); why != nil {
		setState(out, catalog.ObservedOffline, why)
		return out
	}
	if catalog.Ended(r) {
		if _, stands := catalog.Stands(r, g, func(ref catalog.Ref) *catalogv1.Record {
			rec, _ := o.snap.Get(ref)
			return rec
		}); !stands {
			if r.GetPhase() != catalog.RolloutRolledBack || !o.isRolledBack(r, g) {
				setState(out, catalog.ObservedPending, sentence.New("shows-newer", "it shows something newer than this rollout"))
			}
			return out
		}
	}
	sites, allInShadow := o.participatingSites(r, health)
	if allInShadow {
		out = o.observeShadowGroup(r, g)
		if out.GetState() == catalog.ObservedDelivered { // of the tags that the group wants
			o.addShadowSites(out, r, g, nil)
		}
		return out
	}
	unreleased := isUnreleased(g)
	out.NothingToStage = unreleased && !o.wantsAny(r, g)
	var unreachable *sentence.Sentence
	for _, site := range sites {
		unreachable = cmp.Or(unreachable, o.whyOffline(site))
		record := func(state string, reason *sentence.Sentence) {
			namesSite := state == catalog.ObservedOffline
			if len(sites) > 1 && reason != nil && !namesSite {
				reason = sentence.Colon(site.GetSite(), reason)
			}
			if observedRank[state] > observedRank[out.GetState()] {
				setState(out, state, reason)
			}
		}
		if unreleased {
			if states.OfSite(site) == states.SiteUnknown { // it may not be there to show the release
				record(catalog.ObservedPending, noReport)
			}
			for _, ref := range o.signatureRefs[r.GetId()] {
				record(o.signatureState(r, g, site, ref))
			}
		}
		servesAll := o.observeItems(r, g, site, record)
		if servesAll && !unreleased && g.GetAttempts() > 0 {
			out.Sites = append(out.Sites, site.GetSite())
		}
	}
	o.addShadowSites(out, r, g, sites)
	slices.Sort(out.Sites)
	if g.GetPhase() == catalog.GroupStaged && out.GetState() == catalog.ObservedPending {
		// The records change whenever another group gets the release, and need no other content here.
		setState(out, catalog.ObservedStaged, nil)
	}
	if out.GetState() != catalog.ObservedDelivered || unreleased {
		o.addBlocker(out, r, g, unreachable)
	}
	if o.testsWithOtherSites(r, g, out, sites) {
		out.State = catalog.ObservedStaged
	}
	return out
}

// wantsAny reports whether a group subscribes to an item of a rollout, and keeps its tag.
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

// observeItems notes the state of each item of a rollout at a site. It reports whether the site wants some, and shows all as it
// should.
func (o *observer) observeItems(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth, record func(state string, reason *sentence.Sentence),
) bool {
	servesAll := true
	wantsAny := false
	for _, it := range r.GetItems() {
		if state, reason := o.leftoverState(r, g, site, it); state != "" {
			servesAll = false
			record(state, reason)
			continue
		}
		if it.GetSupersededBy() != "" { // another rollout moves it
			if o.siteKeepsImage(site, r, it) {
				servesAll = false
				record(catalog.ObservedStaged, nil)
			}
			continue
		}
		ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
		if o.onlyWatches(site, ref) {
			servesAll = servesAll && o.verdict(site, ref).IsTagCorrect()
			continue
		}
		state, reason := o.confirmedRefState(r, g, site, ref)
		servesAll = servesAll && state == catalog.ObservedDelivered
		wantsAny = wantsAny || o.fabric.Wants(g.GetGroup(), ref)
		record(state, reason)
	}
	return servesAll && wantsAny
}

// whyUnknown returns why the sites of a group can't be judged, or nil. A group without sites would count as delivered.
// But it has tested nothing, and may be the new machine of a frozen group that is about to get a bad release again.
func (o *observer) whyUnknown(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) *sentence.Sentence {
	health := o.groups[g.GetGroup()]
	switch {
	case health == nil:
		return sentence.New("group-unknown", "the group is no longer known")
	case o.isNewGroup(health) && (catalog.UndoneOf(r) != nil || catalog.IsCanary(r, g)):
		return sentence.New("no-report-yet", "no report yet")
	}
	return nil
}

// isNewGroup reports whether a group has attached, but its sites or its subscription are not known yet.
func (o *observer) isNewGroup(h *treev1.GroupHealth) bool {
	if len(h.GetSites()) == 0 {
		return h.GetGroup() != o.ownGroup && len(o.sites[h.GetGroup()]) == 0
	}
	stored, ok := o.snap.Group(h.GetGroup())
	return ok && len(stored.GetSites()) == 0
}

// testsWithOtherSites reports whether a canary has lost only some of its sites. It does not count as offline until one
// of the others has the release.
func (o *observer) testsWithOtherSites(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup, sites []*treev1.SiteHealth,
) bool {
	if observed.GetState() != catalog.ObservedOffline || len(observed.GetSites()) > 0 {
		return false
	}
	isOnline := func(h *treev1.SiteHealth) bool {
		return states.OfSite(h) != states.SiteUnknown && o.whyOffline(h) == nil
	}
	return slices.ContainsFunc(sites, isOnline) && catalog.IsCanary(r, g)
}

// addBlocker names what keeps the release from a group: a freeze, a site that is unreachable, or a budget.
func (o *observer) addBlocker(out *catalogv1.ObservedGroup, r *catalogv1.Rollout, g *catalogv1.RolloutGroup, unreachable *sentence.Sentence) {
	if why := o.Frozen(r, g.GetGroup()); why != nil {
		setState(out, catalog.ObservedFrozen, why)
		out.Obstacle = catalogv1.Obstacle_OBSTACLE_FREEZE
	} else if isUnreleased(g) && unreachable != nil && out.GetState() != catalog.ObservedFailed {
		setState(out, catalog.ObservedOffline, unreachable)
	} else if out.GetState() == catalog.ObservedPending {
		if why := o.budgetBlocker(r, g.GetGroup()); why != nil {
			setState(out, catalog.ObservedPending, why)
			out.Obstacle = catalogv1.Obstacle_OBSTACLE_BUDGET
		}
	}
}

// isRolledBack reports whether all sites of a group say that they no longer show an image of a rollout that was rolled back. Something
// newer was published since, so a frozen group does not show what it should. An image may stay if a later release has it, too.
func (o *observer) isRolledBack(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	for _, site := range o.sites[g.GetGroup()] {
		for _, it := range r.GetItems() {
			ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
			leftover, _ := o.leftoverState(r, g, site, it)
			if leftover != "" || o.siteKeepsImage(site, r, it) {
				return false
			}
			verdict := o.verdict(site, ref)
			if it.GetSupersededBy() != "" || verdict.State == states.Unsubscribed {
				continue
			}
			known := verdict.Received && verdict.State.Is(states.Delivered, states.Held, states.Accepted, states.Expired)
			if !known || verdict.Pending.GetDigestUnknown() {
				return false
			}
			rec, _ := o.snap.Get(ref)
			releasedAgain := o.snap.Level() >= feature.LeftBehindGroups && catalog.ShownBy(rec, g.GetGroup()) == verdict.Digest
			if verdict.Digest == it.GetTarget().GetDigest() && !releasedAgain {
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

// confirmedRefState is site, but after the release a ref is delivered only if the site itself has confirmed that, where this is required.
func (o *observer) confirmedRefState(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth, ref catalog.Ref,
) (state string, reason *sentence.Sentence) {
	verdict := o.verdict(site, ref)
	state, reason = o.refState(r, g, site, ref, verdict)
	if state != catalog.ObservedDelivered || o.missingReceipt == nil || isUnreleased(g) || g.GetGroup() == o.ownGroup ||
		verdict.State == states.Unsubscribed {
		return state, reason
	}
	rec, _ := o.snap.Get(ref)
	if why := o.missingReceipt(site, rec); why != "" {
		return catalog.ObservedPending, sentence.Quote(why)
	}
	return state, reason
}

// signatureState returns whether a site has a signature that must be there before the image. What somebody changed there stays.
func (o *observer) signatureState(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth, ref catalog.Ref,
) (state string, reason *sentence.Sentence) {
	verdict := o.verdict(site, ref)
	if verdict.Received && states.Of(verdict.Pending).Left() || verdict.Cause == status.LeftUnlisted {
		return catalog.ObservedDelivered, nil
	}
	state, reason = o.refState(r, g, site, ref, verdict)
	if state != catalog.ObservedDelivered {
		reason = sentence.New("waits-for-signature", "waits for a signature: %s", reason)
	}
	return state, reason
}

// noReport is the reason of a site whose state is not known.
var noReport = sentence.New("no-report-since-election", "no report since the root of headquarters was elected")

// refState returns what the verdict about a ref at a site means for a rollout.
func (o *observer) refState(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, site *treev1.SiteHealth, ref catalog.Ref, verdict status.Verdict,
) (state string, reason *sentence.Sentence) {
	pending := verdict.Pending
	outage := cmp.Or(status.Outage(site, o.sites[site.GetGroup()]), o.sourceOutage(site, pending))

	// What fails in an outage of a registry says nothing about the release.
	var failures uint32
	key := failureKey{r.GetId(), site.GetSite(), ref, g.GetMoved()}
	if outage != nil {
		o.failures.restart(key, pending.GetAttempts())
	} else if verdict.Received {
		failures = o.failures.since(key, pending.GetAttempts())
	}

	accepted := verdict.Received && verdict.State.Is(states.Accepted, states.Expired) // by the settings, so no wave waits for it
	switch {
	case accepted && causes.IsShadow(pending.GetTrouble()) && !OnlyWatches(o.takeovers, site, ref.Repository):
		return catalog.ObservedPending, sentence.New("takeover-unknown", "does not know yet that fanout took over %s", ref.Repository)
	case verdict.IsTagCorrect() && g.GetAttempts() > 0 && causes.IsPullRule(pending.GetTrouble()):
		// The site can't tell a rollback from a wave that will replace the refused image, so it reports the ref as held.
		return catalog.ObservedPending, sentence.Colon(ref, causes.ReasonField(pending))
	case verdict.State == states.Unsubscribed, verdict.IsTagCorrect(), accepted:
		return catalog.ObservedDelivered, nil
	case verdict.Cause == status.Cloned:
		return catalog.ObservedPending, causes.ReasonField(site)
	case states.OfSite(site) == states.SiteUnknown:
		return catalog.ObservedPending, noReport
	case verdict.Cause == status.OtherHistory:
		return catalog.ObservedPending,
			sentence.New("must-accept-history", "the group has the catalog of another history, and must accept this one first")
	case o.whyOffline(site) != nil:
		return catalog.ObservedOffline, o.whyOffline(site)
	case outage != nil: // the registry is soon back, or its site is offline
		return catalog.ObservedPending, outage
	case !verdict.Received:
		return catalog.ObservedPending, sentence.New("lacks-record", "has not received the record yet")
	case verdict.Cause == status.LeftUnlisted, verdict.Cause == status.Unread: // nothing is left to fetch, but the tag is not known
		return catalog.ObservedStaged, causes.ReasonField(verdict.SiteRef())
	case !verdict.Certain:
		return catalog.ObservedPending, causes.ReasonField(verdict.SiteRef())
	case (verdict.State == states.Held && pending.GetPushed() || verdict.State == states.Unpublished) && g.GetAttempts() > 0:
		// The registry had the release, and a user pushed something else over it. No agent reverts that during the
		// rollout.
		return catalog.ObservedFailed, sentence.New("pushed-over-release", "%s was changed there meanwhile, and shows %s: push the "+
			"release there again, or continue without it",
			ref, sentence.Quote(describeServed(pending)))
	case verdict.State.Is(states.Held, states.Unpublished), isUnreleased(g) && o.waitsForRefill(g.GetGroup(), ref, pending):
		return catalog.ObservedStaged, causes.ReasonField(pending)
	case verdict.State == states.Drifted && g.GetAttempts() == 0 && causes.Exact(pending.GetTrouble()) == cause.NewerThanBackup:
		return catalog.ObservedStaged, causes.ReasonField(pending) // its wave will move the tag
	case verdict.State == states.Drifted:
		return catalog.ObservedFailed, sentence.New("changed-not-reverted", "%s was changed there, and that is not reverted: %s", ref,
			causes.ReasonField(pending))
	case verdict.State == states.Failed && failures >= states.FailedAttempts && causes.Exact(pending.GetTrouble()) == cause.Quota:
		// Harbor's own words are longer than a reason may be, and do not name the quota.
		return catalog.ObservedFailed, sentence.Colon(ref, causes.Reason(pending))
	case verdict.State == states.Failed && failures >= allowedFailures(pending):
		return catalog.ObservedFailed, sentence.Colon(ref, causes.ReasonField(pending))
	}
	return catalog.ObservedPending, sentence.Colon(ref, cmp.Or(causes.ReasonField(pending), sentence.State(pending.GetState())))
}

// sourceOutage returns why a site can't fetch a pending ref, if a registry from which it may need the content is down. It
// returns nil otherwise.
func (o *observer) sourceOutage(site *treev1.SiteHealth, pending *treev1.PendingRef) *sentence.Sentence {
	if !causes.IsSourceProblem(pending.GetTrouble()) {
		return nil
	}
	for group := site.GetGroup(); group != ""; group = grouppath.Parent(group) {
		for _, source := range o.sites[group] {
			outage := status.Outage(source, o.sites[group])
			if outage != nil && source.GetRegistryFailingSince() != nil {
				return sentence.New("waits-for-source", "waits for the registry of %s: %s", source.GetSite(), outage)
			}
		}
	}
	return nil
}

// overloadedAttempts is states.FailedAttempts for a failure that looks like an outage which no site reports, here or at a
// source. They take some minutes. What still fails then concerns the image, as when a proxy gives up on its largest layer.
const overloadedAttempts = 12

// allowedFailures returns after how many failed attempts a ref fails its group.
func allowedFailures(p *treev1.PendingRef) uint32 {
	if cause.IsOutage(causes.Exact(p.GetTrouble())) || p.GetTrouble().GetCause() == cause.SourcesUnreachable {
		return overloadedAttempts
	}
	return states.FailedAttempts
}

// waitsForRefill reports whether a site is still busy with the image that its tag had before a restore. Headquarters may need hours
// to get that back, and it may be lost for all. The wave ends that delivery.
func (o *observer) waitsForRefill(group string, ref catalog.Ref, p *treev1.PendingRef) bool {
	rec, _ := o.snap.Get(ref)
	previous := catalog.ShownBy(rec, group)
	lacksPrevious := previous != "" && p.GetDigest() != previous && recovery.HistoryOf(o.snap).IsSuperseded(rec, previous)
	return lacksPrevious && (group == o.ownGroup || cause.IsContentLost(causes.Exact(p.GetTrouble())))
}

// describeServed names what the tag of a pending ref shows.
func describeServed(p *treev1.PendingRef) string {
	if p.GetDigestUnknown() {
		return "another image"
	}
	return cmp.Or(digests.Short(p.GetDigest()), "nothing")
}

// Frozen describes the freeze, of a group or of one above it, that keeps the group from showing a rollout; nil if
// there is none.
func (o *observer) Frozen(r *catalogv1.Rollout, group string) *sentence.Sentence {
	freezes := slices.DeleteFunc(o.fabric.Freezes(group), func(f *catalogv1.Freeze) bool { return catalog.Excepts(f, r.GetId()) })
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
