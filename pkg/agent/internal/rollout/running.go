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
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// deployLag is how long after its rollback a group is still asked, although it does not run the release. Its clusters may
// have read the tag just before it moved back.
const deployLag = time.Hour

// firstDeployTime is how long a group gets to deploy a product that it has never had. Flux asks for a missing tag every 15 minutes.
const firstDeployTime = 20 * time.Minute

// reconnectTime is how long a group may be unreachable before it counts as lost. A new certificate or an election on its route
// also ends its connection, and must not fail a good release.
const reconnectTime = 10 * time.Second

var (
	errNoReporter  = errors.New(reasons.NoReporter.Text)
	errUnreachable = errors.New(reasons.GroupUnreachable().Text)
)

// isAskedAfterRollback reports whether a release that was rolled back runs in a group, or may yet start there.
func isAskedAfterRollback(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, now time.Time) bool {
	if r.GetUndone() == nil || g.GetAttempts() == 0 {
		return false
	}
	return g.GetRunning() != nil || now.Sub(g.GetSince().AsTime()) < deployLag
}

// addRunning adds to the observation of a group's tags whether the group answers, and how the release runs there.
func (c *Controller) addRunning(o *observer, r *catalogv1.Rollout, g *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup) {
	if o.snap.Level() < feature.Clusters || g.GetAttempts() == 0 {
		return
	}
	rolledBack := r.GetUndone() != nil
	awaited := running.AwaitsHealth(r, g) && !rolledBack
	if !awaited && !rolledBack && r.GetPlan().GetWaves()[g.GetWave()].GetSoakNeedsContact() {
		observed.Contact = c.contactWithGrace(o, g.GetGroup())
	}
	isFinal := catalog.Ended(r) && !isGroupUnfinished(r, g) && !isAskedAfterRollback(r, g, o.believed)
	if isFinal {
		observed.Running = g.GetRunning()
		return
	}
	if !awaited && g.GetRunning() == nil && !o.hasClusters(g.GetGroup()) {
		return
	}
	changed, others := c.subjects(o, r, g)
	if len(changed) == 0 {
		return
	}
	state, tested, err := c.askRunning(o, r, g, changed)
	if !healthCounts(g, changed, state) {
		return
	}
	if !awaited {
		observed.Running = o.sanitizeRunning(lastKnown(g.GetRunning(), state, err))
		return
	}
	othersState, testedOthers, othersErr := c.askRunning(o, r, g, others)
	state = withOthers(g, state, othersState)
	err = cmp.Or(err, othersErr)
	observed.Running = o.sanitizeRunning(o.awaitedState(r, g, changed, state, err))
	isKnown := func(item uint32) bool { return slices.Contains(r.GetWaves()[g.GetWave()].GetTested(), item) }
	observed.Tested = slices.DeleteFunc(append(tested, testedOthers...), isKnown)
	if !isUnreleased(g) {
		applyHealth(g, observed, err)
	}
}

// askRunning returns the last answer of a group, and keeps the question open.
func (c *Controller) askRunning(
	o *observer, r *catalogv1.Rollout, g *catalogv1.RolloutGroup, subjects []subject,
) (state *catalogv1.Running, healthy []uint32, err error) {
	switch contact := c.contactWithGrace(o, g.GetGroup()); {
	case o.groups[g.GetGroup()] == nil && r.GetUndone() != nil: // a person has removed it
		return nil, nil, nil
	case contact == catalogv1.Contact_CONTACT_LOST:
		return nil, nil, errUnreachable
	case contact == catalogv1.Contact_CONTACT_UNKNOWN:
		return nil, nil, errNotAnswered
	case !o.hasClusters(g.GetGroup()):
		return nil, nil, errNoReporter
	}
	q := runningQuery{subjects, longWait}
	isAdvancing := slices.Contains([]string{catalog.RolloutStaging, catalog.RolloutRunning, catalog.RolloutSoaking}, r.GetPhase())
	if isAdvancing && running.AwaitsHealth(r, g) && g.GetWave() == r.GetWave() {
		q.wait = shortWait
	}
	return c.running.get(g.GetGroup(), q)
}

// lastKnown returns the state to show for a group on which no wave depends. Silence does not end what a cluster has reported.
func lastKnown(stored, state *catalogv1.Running, err error) *catalogv1.Running {
	switch {
	case state.GetState() == running.Unused:
		return nil
	case err == nil:
		return state
	case errors.Is(err, errNoReporter), stored.GetCluster() == "":
		return nil
	case errors.Is(err, errNotAnswered):
		return stored
	}
	return unknownState(stored, err)
}

// withOthers adds the state of the images that a release does not change. They must be healthy, too. But until the group has
// succeeded, their failure may be what the release fixes, so the wave waits.
func withOthers(g *catalogv1.RolloutGroup, changed, others *catalogv1.Running) *catalogv1.Running {
	if changed == nil || changed.State == running.Unused || others == nil {
		return changed
	}
	others = proto.CloneOf(others)
	others.LastLoss = nil
	hasVerdict := g.GetPhase() == catalog.GroupSucceeded || g.GetPhase() == catalog.GroupFailed || g.GetSoaked() != nil
	if others.State == running.Failing && !hasVerdict {
		others.State = running.Starting
	}
	return running.Worst(changed, others)
}

// awaitedState returns the state of a group whose health is awaited. It is never nil.
func (o *observer) awaitedState(
	r *catalogv1.Rollout, g *catalogv1.RolloutGroup, changed []subject, state *catalogv1.Running, err error,
) *catalogv1.Running {
	stored := g.GetRunning()
	missing := &catalogv1.Running{State: running.NotDeployed, Reason: reasons.NoDigest.Text}
	switch {
	case err != nil:
		return unknownState(stored, err)
	case state != nil && state.State != running.Unused:
		return state
	case !running.SoaksByGroup(r, g): // older members of headquarters know no unused groups
		return missing
	case state != nil:
		return state
	case stored.GetCluster() != "": // a script does not see a container that is removed when it crashes
		missing.Cluster = stored.GetCluster()
		return missing
	case o.mayYetDeploy(r, g, changed):
		return missing
	}
	return &catalogv1.Running{State: running.Unused}
}

// mayYetDeploy reports whether a group has only just got the first release of a product, which nothing there can run yet.
func (o *observer) mayYetDeploy(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, changed []subject) bool {
	limit := firstDeployTime
	if deadline := r.GetPlan().GetWaves()[g.GetWave()].GetDeadline().AsDuration(); deadline > 0 {
		limit = min(limit, deadline/2)
	}
	isFirst := !slices.ContainsFunc(changed, func(s subject) bool { return s.replaced != "" && s.replaced != s.digest })
	return isFirst && o.believed.Sub(g.GetReleased().AsTime()).Abs() < limit
}

func unknownState(stored *catalogv1.Running, err error) *catalogv1.Running {
	return &catalogv1.Running{
		State:   running.Unknown,
		Cluster: stored.GetCluster(),
		Digest:  stored.GetDigest(),
		Reason:  wording.Of(err),
	}
}

// sanitizeRunning returns a state with texts that the catalog accepts, so that no group can make it refuse an observation.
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

// applyHealth lets a group whose tags have moved count as delivered only if the release is healthy there.
func applyHealth(g *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup, askErr error) {
	moved := observed.GetState() == catalog.ObservedDelivered || len(observed.GetSites()) > 0 || len(g.GetReceipts()) > 0
	health := observed.GetRunning().GetState()
	staysOffline := g.GetPhase() == catalog.GroupOffline && errors.Is(askErr, errNotAnswered)
	if !moved || running.IsDone(health) || observed.GetState() == catalog.ObservedFailed {
		return
	}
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

// outage is a time in which each observation has found a group unreachable.
type outage struct{ first, last time.Time }

// contactWithGrace is observer.contact, but gives a group the time to connect again.
func (c *Controller) contactWithGrace(o *observer, group string) catalogv1.Contact {
	contact := o.contact(group)
	if contact != catalogv1.Contact_CONTACT_LOST {
		delete(c.outages, group)
		return contact
	}
	current := c.outages[group]
	if o.monotonic.Sub(current.last) > time.Minute { // nobody has looked meanwhile
		current.first = o.monotonic
	}
	current.last = o.monotonic
	c.outages[group] = current
	if current.last.Sub(current.first) < reconnectTime {
		return catalogv1.Contact_CONTACT_UNKNOWN
	}
	return contact
}

// contact returns whether any site of a group answers. One that has not read its log does not know its clusters yet.
func (o *observer) contact(group string) catalogv1.Contact {
	contact := catalogv1.Contact_CONTACT_LOST
	for _, h := range o.sites[group] {
		switch state := states.OfSite(h); {
		case state == states.Unreachable:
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
