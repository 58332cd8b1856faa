package rollout

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// The clusters of a group report which images they run, and whether those are healthy. This file adds that
// state (a catalogv1.Running) to the observation of a group. If the group's wave awaits health, the state also
// decides whether the group has succeeded. Otherwise it is only displayed.
//
// The images about which a group is asked are its subjects. The "changed" ones are new to the group, and the
// "others" are the images of the release that it already had. A group that was never given the release is not
// asked.

// deployLag is how long a group is still asked after its rollback, even if it does not run the release. Its
// clusters may have read the tag just before it moved back.
const deployLag = time.Hour

// firstDeployTime is how long a group gets to deploy a product that it has never had. Flux, for example,
// retries a missing tag only every 15 minutes.
const firstDeployTime = 20 * time.Minute

// reconnectTime is how long a group may be unreachable before it counts as lost. A new certificate, or an
// election on the route to the group, also ends its connection, and that must not fail a good release.
const reconnectTime = 10 * time.Second

// maxOutageGap is the longest time between two observations of an unreachable group that still belong to one outage.
const maxOutageGap = time.Minute

var (
	errNoReporter  = errors.New(reasons.NoReporter.Text)
	errUnreachable = errors.New(reasons.GroupUnreachable().Text)
)

// isAskedAfterRollback reports whether a group must still be asked about a release that was rolled back,
// because the release runs there or may yet start.
func isAskedAfterRollback(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, now time.Time) bool {
	if !isRolloutRolledBack(r) || !everReleased(g) {
		return false
	}
	return g.GetRunning() != nil || now.Sub(g.GetSince().AsTime()) < deployLag
}

// addRunning extends the observation of a group, which so far covers only its tags. It adds how the release
// runs in the group's clusters:
//
//   - If the rollout has ended and nothing can change any more, the stored state is repeated.
//   - If no wave awaits the group's health, the state is only displayed.
//   - Otherwise the state also decides whether the group counts as delivered.
//
// If the wave's soak needs only contact with the group, addRunning also adds whether the group is reachable.
func (c *Controller) addRunning(
	o *observer, r *catalogv1.Rollout, g *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup,
) {
	if o.snap.Level() < feature.Clusters || !everReleased(g) {
		return
	}

	awaited := running.AwaitsHealth(r, g) && !isRolloutRolledBack(r)
	if soakNeedsOnlyContact(r, g) {
		observed.Contact = c.contactWithGrace(o, g.GetGroup())
	}

	if upgraderef.InRollout(r) {
		return // No cluster runs a build of fanout.
	}

	stored := g.GetRunning()
	if isRunningFinal(r, g, o.believed) {
		observed.Running = stored
		return
	}

	wasReported := stored != nil
	isWorthAsking := awaited || wasReported || o.hasClusters(g.GetGroup())
	if !isWorthAsking {
		return
	}

	changed, others := c.subjects(o, r, g)
	if len(changed) == 0 {
		return
	}
	changedState, changedHealthy, changedErr := c.askRunning(o, r, g, changed)
	if !healthCounts(g, changed, changedState) {
		// The group gets the release only on demand, and has not deployed it.
		return
	}
	if !awaited {
		observed.Running = o.sanitizeRunning(lastKnown(stored, changedState, changedErr))
		return
	}

	// A wave awaits the group's health, so the images that the release does not change must be healthy, too.
	othersState, othersHealthy, othersErr := c.askRunning(o, r, g, others)
	state := withOthers(g, changedState, othersState)
	askErr := cmp.Or(changedErr, othersErr)
	observed.Running = o.sanitizeRunning(o.awaitedState(r, g, changed, state, askErr))
	observed.Tested = newlyTested(r, g, append(changedHealthy, othersHealthy...))
	if !isUnreleased(g) {
		applyHealth(g, observed, askErr)
	}
}

// isRolloutRolledBack reports whether a rollback of r has begun.
func isRolloutRolledBack(r *catalogv1.Rollout) bool { return r.GetUndone() != nil }

// soakNeedsOnlyContact reports whether a group must be reachable for its wave's soak or checks, but need not be
// healthy.
func soakNeedsOnlyContact(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	if running.AwaitsHealth(r, g) || isRolloutRolledBack(r) {
		return false
	}
	plan := r.GetPlan().GetWaves()[g.GetWave()]
	return plan.GetSoakNeedsContact() || len(plan.GetDuring()) > 0
}

// isRunningFinal reports whether the rollout has ended, and the stored state of a group can no longer change.
func isRunningFinal(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, now time.Time) bool {
	if !catalog.Ended(r) {
		return false
	}
	mayChange := isGroupUnfinished(r, g) || isAskedAfterRollback(r, g, now)
	return !mayChange
}

// newlyTested returns those of the healthy items that the group's wave does not list as tested yet. An item is
// tested once it was healthy in some group of the wave. newlyTested overwrites healthy.
func newlyTested(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, healthy []uint32) []uint32 {
	return slices.DeleteFunc(healthy, func(item uint32) bool {
		return slices.Contains(r.GetWaves()[g.GetWave()].GetTested(), item)
	})
}

// askRunning returns a group's last answer on how the subjects run there, and the indexes of the rollout's items
// that are healthy. The state is nil if no cluster runs the subjects.
//
// askRunning does not wait: it registers the query with c.running, which polls the group in the background. These
// errors only say why there is no answer, and callers tell them apart:
//
//   - errNotAnswered: no answer has arrived yet.
//   - errUnreachable: the group is lost.
//   - errNoReporter: no cluster reports to the group.
func (c *Controller) askRunning(
	o *observer, r *catalogv1.Rollout, g *catalogv1.RolloutGroup, subjects []subject,
) (state *catalogv1.Running, healthy []uint32, err error) {
	contact := c.contactWithGrace(o, g.GetGroup())
	switch {
	case o.groups[g.GetGroup()] == nil && isRolloutRolledBack(r):
		// A person has removed the group.
		return nil, nil, nil
	case contact == catalogv1.Contact_CONTACT_LOST:
		return nil, nil, errUnreachable
	case contact == catalogv1.Contact_CONTACT_UNKNOWN:
		return nil, nil, errNotAnswered
	case !o.hasClusters(g.GetGroup()):
		return nil, nil, errNoReporter
	}

	q := runningQuery{subjects: subjects, wait: longWait}
	advancingPhases := []string{catalog.RolloutStaging, catalog.RolloutRunning, catalog.RolloutSoaking}
	isAdvancing := slices.Contains(advancingPhases, r.GetPhase())
	if isAdvancing && running.AwaitsHealth(r, g) && g.GetWave() == r.GetWave() {
		q.wait = shortWait
	}
	return c.running.get(g.GetGroup(), q)
}

// lastKnown returns the state to display for a group on which no wave depends, or nil if there is nothing to
// display. stored is the state in the catalog, and state and err are the results of askRunning. A cluster's
// last report stays valid while the group has not answered.
func lastKnown(stored, state *catalogv1.Running, err error) *catalogv1.Running {
	switch {
	case state.GetState() == running.Unused:
		return nil
	case err == nil:
		return state
	case errors.Is(err, errNoReporter), stored.GetCluster() == "":
		// No cluster reports now, or none has reported the release before.
		return nil
	case errors.Is(err, errNotAnswered):
		return stored
	}
	return unknownState(stored, err)
}

// withOthers returns the worse of two states: that of the images that a release changes, and that of its other
// images.
//
// A failure of the other images may be exactly what the release fixes. So that failure at first counts as "starting",
// and the wave waits. It counts as a failure once the group has succeeded, has failed or has begun its soak.
func withOthers(g *catalogv1.RolloutGroup, changed, others *catalogv1.Running) *catalogv1.Running {
	if changed == nil || changed.State == running.Unused || others == nil {
		return changed
	}

	others = proto.CloneOf(others)
	others.LastLoss = nil
	hasVerdict := g.GetPhase() == catalog.GroupSucceeded || g.GetPhase() == catalog.GroupFailed ||
		g.GetSoaked() != nil
	if others.State == running.Failing && !hasVerdict {
		others.State = running.Starting
	}
	return running.Worst(changed, others)
}

// awaitedState returns the state to record for a group whose health a wave awaits. state and err are the
// results of askRunning. If no cluster runs the release, the result is either "not deployed", for which the
// wave waits, or "unused", for which it does not. The result is never nil.
func (o *observer) awaitedState(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, changed []subject, state *catalogv1.Running, err error,
) *catalogv1.Running {
	stored := g.GetRunning()
	notDeployed := &catalogv1.Running{State: running.NotDeployed, Reason: reasons.NoDigest.Text}

	switch {
	case err != nil:
		return unknownState(stored, err)
	case state != nil && state.State != running.Unused:
		return state
	case !running.SoaksByGroup(r, g):
		// The wave has one soak for all its groups, as in older versions of fanout. Those versions do not
		// support the state "unused", so report "not deployed".
		return notDeployed
	case state != nil:
		// The group itself has answered "unused".
		return state
	case stored.GetCluster() != "":
		// A cluster has reported the release before, so report "not deployed" instead of "unused". The
		// container may have crashed and been removed, which a reporting script does not see.
		notDeployed.Cluster = stored.GetCluster()
		return notDeployed
	case o.mayYetDeploy(r, g, changed):
		return notDeployed
	}
	return &catalogv1.Running{State: running.Unused}
}

// mayYetDeploy reports whether a group has only just got the first release of a product, so that its clusters
// can't be expected to run it yet. The group gets firstDeployTime, but at most half of its wave's deadline.
func (o *observer) mayYetDeploy(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, changed []subject) bool {
	limit := firstDeployTime
	if deadline := r.GetPlan().GetWaves()[g.GetWave()].GetDeadline().AsDuration(); deadline > 0 {
		limit = min(limit, deadline/2)
	}

	replacesImage := func(s subject) bool { return s.replaced != "" && s.replaced != s.digest }
	isFirst := !slices.ContainsFunc(changed, replacesImage)
	return isFirst && o.believed.Sub(g.GetReleased().AsTime()).Abs() < limit
}

// unknownState returns the state "unknown" with err as its reason. It keeps the cluster and the digest of the
// stored state.
func unknownState(stored *catalogv1.Running, err error) *catalogv1.Running {
	return &catalogv1.Running{
		State:   running.Unknown,
		Cluster: stored.GetCluster(),
		Digest:  stored.GetDigest(),
		Reason:  wording.Of(err),
	}
}

// sanitizeRunning returns a copy of a state with only texts and fields that the catalog accepts. Otherwise a
// group's answer could make the catalog refuse the whole observation.
func (o *observer) sanitizeRunning(r *catalogv1.Running) *catalogv1.Running {
	if r == nil {
		return nil
	}

	short := running.ShortText
	out := &catalogv1.Running{
		State:      short(r.State),
		Cluster:    short(r.Cluster),
		Digest:     short(r.Digest),
		Ready:      r.Ready,
		Total:      r.Total,
		Reason:     short(r.Reason),
		Repository: short(r.Repository),
	}
	if o.snap.Level() < feature.Workloads {
		return out
	}

	if r.LastLoss.IsValid() {
		out.LastLoss = timestamppb.New(r.LastLoss.AsTime())
	}
	for _, name := range r.WithoutTag[:min(len(r.WithoutTag), running.MaxWithoutTag)] {
		out.WithoutTag = append(out.WithoutTag, short(name))
	}
	return out
}

// applyHealth corrects the observed state of a group whose tags have moved, so that it counts as delivered
// only if the release is healthy there. askErr is the error of askRunning.
func applyHealth(g *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup, askErr error) {
	// The tags have moved if at least one site serves the release now, or has confirmed it earlier (Receipts).
	tagsHaveMoved := observed.GetState() == catalog.ObservedDelivered || len(observed.GetSites()) > 0 ||
		len(g.GetReceipts()) > 0
	if !tagsHaveMoved || observed.GetState() == catalog.ObservedFailed {
		return
	}
	health := observed.GetRunning().GetState()
	if running.IsDone(health) {
		return
	}

	// A group that was offline stays so until its first answer arrives.
	staysOffline := g.GetPhase() == catalog.GroupOffline && errors.Is(askErr, errNotAnswered)
	observed.Obstacle = catalogv1.Obstacle_OBSTACLE_NONE
	switch {
	case errors.Is(askErr, errUnreachable), staysOffline:
		setState(observed, catalog.ObservedOffline, sentence.New("running-lost", "unreachable since it got the release"))
	case health == running.Failing:
		setState(observed, catalog.ObservedFailed, reasons.Running(observed.GetRunning()))
	default:
		setState(observed, catalog.ObservedPending, reasons.Running(observed.GetRunning()))
	}
}

// outage is a period in which every observation has found a group unreachable.
type outage struct{ first, last time.Time }

// contactWithGrace is like observer.contact, but gives a group time to reconnect. It returns CONTACT_UNKNOWN
// instead of CONTACT_LOST until the group has been unreachable for reconnectTime.
func (c *Controller) contactWithGrace(o *observer, group string) catalogv1.Contact {
	contact := o.contact(group)
	if contact != catalogv1.Contact_CONTACT_LOST {
		delete(c.outages, group)
		return contact
	}

	current := c.outages[group]
	if o.monotonic.Sub(current.last) > maxOutageGap {
		// The group was not observed recently, so a new outage begins.
		current.first = o.monotonic
	}
	current.last = o.monotonic
	c.outages[group] = current

	if current.last.Sub(current.first) < reconnectTime {
		return catalogv1.Contact_CONTACT_UNKNOWN
	}
	return contact
}

// contact returns whether a group is reachable:
//
//   - CONTACT_UNSPECIFIED means reachable: at least one site answers.
//   - CONTACT_LOST means that all sites are unreachable, or that the group has none.
//   - CONTACT_UNKNOWN covers the rest.
//
// A site that is still starting counts as unknown, because it has no data about its clusters until it has read
// its log.
func (o *observer) contact(group string) catalogv1.Contact {
	contact := catalogv1.Contact_CONTACT_LOST
	for _, h := range o.sites[group] {
		state := states.OfSite(h)
		switch {
		case state == states.Unreachable:
			// Another site may still answer.
		case state == states.SiteUnknown, h.GetStarting():
			contact = catalogv1.Contact_CONTACT_UNKNOWN
		default:
			return catalogv1.Contact_CONTACT_UNSPECIFIED
		}
	}
	return contact
}

func (o *observer) hasClusters(group string) bool {
	return slices.ContainsFunc(o.sites[group], (*treev1.SiteHealth).GetHasClusters)
}
