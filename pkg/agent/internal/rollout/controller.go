package rollout

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/storedtext"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// observeInterval is the longest time between two observations. Polling is needed because soaks, deadlines
	// and windows end without an event.
	observeInterval = time.Second
	// minObservePause is the shortest time between two observations.
	minObservePause = 100 * time.Millisecond
	// groupsPerPause is the number of groups for which the pause grows by another minObservePause.
	groupsPerPause = 50
	// joinCheckInterval is how often the rollouts, including those that have succeeded, are checked for groups
	// that have joined the fabric since they started.
	joinCheckInterval = 5 * time.Second
)

// Controller observes the running rollouts, and proposes its observations to the catalog. It determines the
// state of each group, runs the checks of gates, evaluates windows and measures time. The catalog's state
// machine then decides how each rollout advances.
//
// An observation describes one rollout at one time, for example "hq/gd has the release, hq/sh is offline, and
// 30 seconds have passed". The controller makes one at least every second. It proposes all of it, only the
// elapsed time, or nothing, depending on what has changed.
//
// A Controller lives for one term of leadership at headquarters. Each observation starts from the current
// catalog, and the controller keeps nothing that the next leader would need.
type Controller struct {
	// Group is the path of headquarters.
	Group string
	// Site is the member on which the controller runs.
	Site    string
	Env     *env.Env
	Catalog func() *catalog.Snapshot
	// Health returns the latest reports of all sites, including their states of the given refs.
	Health func(refs ...catalog.Ref) FabricView
	// Propose applies a change to the catalog.
	Propose func(context.Context, *catalogv1.Change) error
	// AskRunning asks a group how some images run in its clusters, and verifies its answer.
	AskRunning func(context.Context, *adminv1.RunningRequest) (*adminv1.RunningAnswer, error)
	// loadLocation loads the time zone of a plan, like time.LoadLocation.
	loadLocation func(string) (*time.Location, error)
	// Client is for checks that only test the HTTP status.
	Client *http.Client
	// MeasureClient is for checks that evaluate conditions on the answer.
	MeasureClient *http.Client
	Logger        *slog.Logger

	// signatures publishes the signatures of promoted images. If it is nil, signatures are ignored.
	signatures *signaturePublisher
	// exceptions tracks the requests that ask frozen groups to let a rollback through.
	exceptions exceptionRequests
	// running polls the groups for the state of the release in their clusters.
	running *runningWatch
	// promoted caches searches among the promoted tags of repositories.
	promoted promotedTags
	// outages contains the groups that were unreachable at their last observation, by path.
	outages map[string]outage

	// active contains the progress of each observed rollout, by ID.
	active map[string]*progress
	// joinCheckedAt is when the rollouts were last checked for groups that have joined.
	joinCheckedAt time.Time
	// failures counts the failed deliveries at each site.
	failures *failureCounter
	// checkResults receives the results of the attempts of checks, which run in the background.
	checkResults chan checkResult
	// background tracks the goroutines that run checks and request freeze exceptions.
	background sync.WaitGroup
}

// progress is the controller's in-memory state of one rollout.
type progress struct {
	// soakEndedAt contains the groups whose soak time is over, and that only have to confirm their health. The
	// value is the time at which the controller first noticed that.
	soakEndedAt map[string]time.Time

	// proposedAt is when an observation was last proposed, by the monotonic clock. It is zero if none was proposed in
	// this term.
	proposedAt time.Time

	// lastFull describes the last observation that was proposed in full.
	lastFull fullProposal

	// nextAttemptAt has the earliest time of the next attempt for each check that is due.
	nextAttemptAt map[gateKey]time.Time
	// gate is the gate of the latest attempt.
	gate gateKey
	// cancelAttempt ends the running attempt. It is nil if none is running.
	cancelAttempt context.CancelFunc
	// attempt is the number of the latest attempt. It serves to ignore the results of canceled attempts.
	attempt int
	// result is the result of the latest attempt, until it is proposed.
	result *catalogv1.ObservedCheck
}

// fullProposal is what the controller remembers of an observation that it has proposed in full.
type fullProposal struct {
	at         time.Time // when it was proposed, by the monotonic clock
	version    uint64    // the version of the rollout that was observed
	wave       uint32
	windowOpen bool
	groups     []*catalogv1.ObservedGroup
	joined     []*catalogv1.JoinedGroup
}

// checkResult is the result of one attempt of a check.
type checkResult struct {
	rollout string
	attempt int
	check   *catalogv1.ObservedCheck
	// unanswered is true if a check that needs an answer with a verdict has got none.
	unanswered bool
}

// init initializes the controller's internal state, and returns c.
func (c *Controller) init() *Controller {
	c.active = map[string]*progress{}
	c.checkResults = make(chan checkResult)
	c.failures = &failureCounter{earlier: map[failureKey]uint32{}}
	c.running = newRunningWatch(c.AskRunning)
	c.outages = map[string]outage{}
	c.exceptions.groups = map[exceptionKey]*exceptionState{}
	return c
}

// Run observes the rollouts until ctx ends. A signal on either channel causes an earlier observation. Run
// calls onSnapshot with each catalog that it is about to observe.
func (c *Controller) Run(
	ctx context.Context, catalogChanged, healthChanged <-chan struct{}, onSnapshot func(*catalog.Snapshot),
) {
	ctx, stop := context.WithCancel(ctx)
	defer c.background.Wait()
	defer c.running.pollers.Wait()
	defer stop()

	tick := time.NewTicker(observeInterval)
	defer tick.Stop()

	for {
		snap := c.Catalog()
		if changed := c.signatures.publish(ctx, snap); changed {
			snap = c.Catalog()
		}
		onSnapshot(snap)
		groups := c.observeAll(ctx, snap)
		if !wait.Sleep(ctx, pauseFor(groups)) {
			return
		}

		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-catalogChanged:
		case <-healthChanged:
		case result := <-c.checkResults:
			c.storeCheckResult(result)
		}
	}
}

// storeCheckResult keeps the result of a check for the next observation of its rollout. It ignores the result of an
// attempt that was canceled.
func (c *Controller) storeCheckResult(result checkResult) {
	p := c.active[result.rollout]
	if p == nil || p.cancelAttempt == nil || p.attempt != result.attempt {
		return
	}

	p.cancelAttempt()
	p.cancelAttempt = nil
	p.result = result.check

	retryAt := time.Now().Add(measureRetryDelay)
	if result.unanswered && retryAt.Before(p.nextAttemptAt[p.gate]) {
		p.nextAttemptAt[p.gate] = retryAt
	}
}

// pauseFor returns the pause between two observations, which grows with the number of groups. Each step of a wave
// sends records to all sites, so steps are expensive in a large tree. A longer pause lets the reports of many
// groups cause one step together.
func pauseFor(groups int) time.Duration {
	return min(observeInterval, minObservePause*time.Duration(1+groups/groupsPerPause))
}

// observeAll observes all rollouts that need it. It returns the number of groups in the fabric, or 0 if no
// rollout was observed.
//
// It reads the health of the sites only after the caller has read snap. In the other order, an old report
// could be treated as the answer to a newer record.
func (c *Controller) observeAll(ctx context.Context, snap *catalog.Snapshot) (groups int) {
	defer c.running.commit(ctx) // the observations below decide which groups are polled from now on
	now := time.Now()
	// believed is the time of day, except that it stands still while the clock is in doubt.
	believed := c.Env.Believed()
	checksJoins := snap.Level() >= feature.FlexibleRollouts && now.Sub(c.joinCheckedAt) >= joinCheckInterval
	if checksJoins {
		c.joinCheckedAt = now
	}

	var toObserve []*catalogv1.Rollout
	for _, r := range snap.Rollouts() {
		// A rollout that still accepts new groups (catalog.TakesIn) is observed for joins, even if it is not
		// active.
		mayGainGroups := checksJoins && catalog.TakesIn(r)
		if isActive(snap, r, believed) || mayGainGroups {
			toObserve = append(toObserve, r)
		}
	}
	refs, signatureRefs := c.refsToObserve(snap, toObserve)
	c.forgetAllExcept(toObserve)
	if len(toObserve) == 0 {
		return 0
	}

	o := NewObserver(c.Group, c.Env.Now(), snap, c.Health(refs...), c.failures)
	o.signatureRefs = signatureRefs
	o.checksJoins = checksJoins
	o.believed = believed
	o.monotonic = now

	// Newer rollouts come first, so that a group that has joined gets a hotfix before the release that it corrects.
	for _, r := range slices.Backward(toObserve) {
		if ctx.Err() != nil {
			break
		}
		c.observe(ctx, o, r)
	}
	return len(o.groups)
}

// refsToObserve returns all refs whose states at the sites matter to the given rollouts: their own refs, and
// the signature tags of their images. signatureRefs lists only the latter, by rollout ID.
func (c *Controller) refsToObserve(
	snap *catalog.Snapshot, rollouts []*catalogv1.Rollout,
) (all []catalog.Ref, signatureRefs map[string][]catalog.Ref) {
	signatureRefs = map[string][]catalog.Ref{}
	for _, r := range rollouts {
		for _, it := range r.GetItems() {
			all = append(all, catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
		}
		signatureRefs[r.GetId()] = c.signatures.requiredRefs(snap, r)
		all = append(all, signatureRefs[r.GetId()]...)
	}
	return all, signatureRefs
}

// forgetAllExcept drops the controller's state of all rollouts but the given ones, and stops their checks.
func (c *Controller) forgetAllExcept(rollouts []*catalogv1.Rollout) {
	isObserved := map[string]bool{}
	for _, r := range rollouts {
		isObserved[r.GetId()] = true
	}

	for id, p := range c.active {
		if !isObserved[id] {
			p.stopCheck()
			delete(c.active, id)
		}
	}
	c.failures.retain(isObserved)
	c.exceptions.retain(isObserved)
}

// isActive reports whether a rollout must be observed. That is true in these cases:
//
//   - The rollout has not ended.
//   - It is due to settle. Its result then becomes final, so that it can no longer be rolled back.
//   - One of its groups has not finished what it began, or may still run a release that was rolled back.
//
// The last case does not apply to a settled rollout, unless it was rolled back.
func isActive(snap *catalog.Snapshot, r *catalogv1.Rollout, now time.Time) bool {
	if !catalog.Ended(r) || snap.SettleDue(r, now) {
		return true
	}
	if r.GetSettled() && r.GetPhase() != catalog.RolloutRolledBack {
		return false
	}
	return slices.ContainsFunc(r.GetGroups(), func(g *catalogv1.RolloutGroup) bool {
		return isGroupUnfinished(r, g) || isAskedAfterRollback(r, g, now)
	})
}

// isGroupUnfinished reports whether the state of a group may still change after its rollout has ended.
func isGroupUnfinished(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	switch g.GetPhase() {
	case catalog.GroupRunning, catalog.GroupRollingBack:
		return true
	case catalog.GroupOffline, catalog.GroupFailed:
		// If the group was given the release, that release may still arrive.
		return everReleased(g)
	}

	// A rollback may have ended without a group that still has the release.
	return catalog.LeftBehind(r, g)
}

// observe observes one rollout, and proposes the observation to the catalog if it contains something new.
func (c *Controller) observe(ctx context.Context, o *observer, r *catalogv1.Rollout) {
	p := c.active[r.GetId()]
	if p == nil {
		p = &progress{}
		c.active[r.GetId()] = p
	}

	if c.pauseIfUnauthorized(ctx, o.snap.Access(), r) {
		return
	}
	c.startDueCheck(ctx, p, o, r)

	observation := c.buildObservation(ctx, o, p, r)
	if c.skipShadowGroups(ctx, r, observation.GetGroups()) {
		return // Skipping a group in shadow mode changes the rollout, so this observation is outdated.
	}
	// Between two checks for groups that have joined, repeat the last result.
	observation.Joined = p.lastFull.joined
	if o.checksJoins {
		observation.Joined = o.joinedGroups(r)
	}

	switch p.neededProposal(o, r, observation) {
	case proposeNothing:
	case proposeElapsed:
		c.proposeObservation(ctx, p, o.monotonic, &catalogv1.ObserveRollout{
			Id:         observation.Id,
			Seen:       observation.Seen,
			Elapsed:    observation.Elapsed,
			WindowOpen: observation.WindowOpen,
		})
	case proposeAll:
		if !c.proposeObservation(ctx, p, o.monotonic, observation) {
			return
		}
		p.result = nil
		p.lastFull = fullProposal{
			at:         o.monotonic,
			version:    observation.Seen,
			wave:       r.GetWave(),
			windowOpen: observation.WindowOpen,
			groups:     observation.Groups,
			joined:     observation.Joined,
		}
	}
}

// buildObservation returns the current observation of a rollout, without the groups that have joined. It also
// starts the requests to frozen groups that a rollback needs.
func (c *Controller) buildObservation(
	ctx context.Context, o *observer, p *progress, r *catalogv1.Rollout,
) *catalogv1.ObserveRollout {
	observation := &catalogv1.ObserveRollout{
		Id:         r.GetId(),
		Seen:       r.GetVersion(),
		Check:      p.result,
		WindowOpen: c.isWindowOpen(r, o.now),
	}
	// confirmed is true for the groups that have confirmed their health after the end of their soak, which is the
	// time for which a wave waits after its release.
	var confirmed map[string]bool
	// Time is measured between two proposals, so the first observation of a term has no elapsed time.
	if !p.proposedAt.IsZero() {
		var elapsed time.Duration
		elapsed, confirmed = c.confirmSoaks(p, r, o.monotonic)
		observation.Elapsed = durationpb.New(elapsed)
	}

	for _, g := range r.GetGroups() {
		group := o.observeGroup(r, g)
		c.requestFreezeExceptions(ctx, o, r, g, group)
		c.addRunning(o, r, g, group) // adds how the release runs in the group's clusters
		group.Confirmed = confirmed[g.GetGroup()]
		reason := phrase.PrintableLine(group.GetReason(), maxGroupReason)
		group.Reason, group.Why = storedtext.Fields(reason, group.GetWhy())
		observation.Groups = append(observation.Groups, group)
	}
	return observation
}

// proposeObservation proposes an observation that was made at now, and updates p.proposedAt. done is false if
// what was observed must be proposed again.
func (c *Controller) proposeObservation(
	ctx context.Context, p *progress, now time.Time, observation *catalogv1.ObserveRollout,
) (done bool) {
	change := &catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: observation}}
	err := c.Propose(ctx, change)

	var refusal *catalog.Refusal
	switch {
	case err == nil:
		p.proposedAt = now
		return true
	case errors.As(err, &refusal):
		// The same observation would be refused again, so it counts as proposed.
		c.Logger.Warn("the catalog refused an update of a rollout", "rollout", observation.GetId(), "error", err)
		p.proposedAt = now
		return true
	case errors.Is(err, tree.ErrUnknownOutcome):
		// The observation may be in the catalog. So advance proposedAt, or its elapsed time could be counted
		// twice.
		p.proposedAt = now
		return false
	default:
		if ctx.Err() == nil {
			c.Logger.Warn("can't update a rollout in the catalog; retrying every second", "rollout", observation.GetId(),
				"error", err)
		}
		return false
	}
}

// isWindowOpen reports whether the window of the current or next wave is open. A window is the hours in which
// a wave may move tags.
func (c *Controller) isWindowOpen(r *catalogv1.Rollout, now time.Time) bool {
	if int(r.GetWave()) >= len(r.GetWaves()) {
		return false
	}
	window := r.GetPlan().GetWaves()[r.GetWave()].GetWindow()
	if window == nil {
		return false // The catalog ignores the result for a wave without a window.
	}

	tz, err := c.loadLocation(r.GetPlan().GetTimezone())
	if err != nil {
		c.Logger.Error("the time zone of a rollout is not known here; its windows stay closed", "rollout",
			r.GetId(), "error", err)
		return false
	}
	return plan.Open(window, tz, now)
}
