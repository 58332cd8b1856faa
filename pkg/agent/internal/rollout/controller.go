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
	// observeInterval is how often rollouts are observed at least: soaks, deadlines and windows end without an event.
	observeInterval = time.Second
	// minObservePause is the shortest time between two observations.
	minObservePause = 100 * time.Millisecond
	// joinCheckInterval is how often all rollouts are checked for groups that joined since, also those that have succeeded.
	joinCheckInterval = 5 * time.Second
)

// Controller observes the groups of all rollouts, asks the addresses of checks, checks windows and measures time, and
// proposes what it has seen. The catalog decides what follows from that. The controller lives for one term of
// leadership: it works with the catalog as it is at each observation, and keeps nothing that the next root would
// need.
type Controller struct {
	Group   string // headquarters
	Env     *env.Env
	Catalog func() *catalog.Snapshot
	Health  func(refs ...catalog.Ref) FabricView
	Propose func(context.Context, *catalogv1.Change) error
	// AskRunning asks a group how some images run, and verifies its answer.
	AskRunning   func(context.Context, *adminv1.RunningRequest) (*adminv1.RunningAnswer, error)
	loadLocation func(string) (*time.Location, error)
	Client       *http.Client // for checks
	// MeasureClient is for checks whose answers are judged.
	MeasureClient *http.Client
	Logger        *slog.Logger

	signatures *signaturePublisher // nil: none are followed
	exceptions exceptionRequests
	running    *runningWatch
	promoted   promotedTags
	outages    map[string]outage // by group

	active        map[string]*progress // by rollout
	joinCheckedAt time.Time            // when rollouts that have succeeded were checked last
	failures      *failureCounter
	checkResults  chan checkResult
	background    sync.WaitGroup
}

// progress is what the controller knows of one rollout.
type progress struct {
	soakEndedAt map[string]time.Time // since when a group's soak only waits for it to confirm its health

	// proposedAt is when an observation was proposed last, by the monotonic clock; zero if none was in this term.
	proposedAt time.Time
	// The last complete observation: of which version of the rollout it was, and when.
	groups         []*catalogv1.ObservedGroup
	version        uint64
	fullProposedAt time.Time
	wave           uint32
	windowOpen     bool
	joined         []*catalogv1.JoinedGroup

	gate          gateKey // of the check that is due
	nextAttemptAt time.Time
	cancelAttempt context.CancelFunc // ends the attempt that is running; nil if there is none
	attempt       int                // counts attempts, to recognise results of those that were canceled
	result        *catalogv1.ObservedCheck
}

type checkResult struct {
	rollout string
	attempt int
	check   *catalogv1.ObservedCheck
	// unanswered means that there was nothing to judge.
	unanswered bool
}

func (c *Controller) init() *Controller {
	c.active = map[string]*progress{}
	c.checkResults = make(chan checkResult)
	c.failures = &failureCounter{earlier: map[failureKey]uint32{}}
	c.running = newRunningWatch(c.AskRunning)
	c.outages = map[string]outage{}
	c.exceptions.groups = map[exceptionKey]*exceptionState{}
	return c
}

// Run observes the rollouts until ctx ends. It calls observed with each catalog that it works with.
func (c *Controller) Run(ctx context.Context, catalogChanged, healthChanged <-chan struct{}, onSnapshot func(*catalog.Snapshot)) {
	ctx, stop := context.WithCancel(ctx)
	defer c.background.Wait()
	defer c.running.pollers.Wait()
	defer stop()
	tick := time.NewTicker(observeInterval)
	defer tick.Stop()
	for {
		snap := c.Catalog()
		if c.signatures.publish(ctx, snap) {
			snap = c.Catalog()
		}
		onSnapshot(snap)
		if groups := c.observeAll(ctx, snap); !wait.Sleep(ctx, pauseFor(groups)) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-catalogChanged:
		case <-healthChanged:
		case result := <-c.checkResults:
			if p := c.active[result.rollout]; p != nil && p.cancelAttempt != nil && p.attempt == result.attempt {
				p.cancelAttempt()
				p.cancelAttempt = nil
				p.result = result.check
				if retry := time.Now().Add(measureRetryDelay); result.unanswered && retry.Before(p.nextAttemptAt) {
					p.nextAttemptAt = retry
				}
			}
		}
	}
}

// pauseFor returns the time between two observations of some groups. Each step of a wave sends its records to all sites,
// so a large tree gets the time to answer together. Otherwise each few answers would lead to another step.
func pauseFor(groups int) time.Duration {
	return min(observeInterval, minObservePause*time.Duration(1+groups/50))
}

// observeAll observes all rollouts that need it, and returns the number of groups that it looked at. The catalog must be
// read before the health of the sites: otherwise an old report could be taken for an answer to a newer record.
func (c *Controller) observeAll(ctx context.Context, snap *catalog.Snapshot) (groups int) {
	defer c.running.commit(ctx)
	now := time.Now()
	believed := c.Env.Believed()
	var toObserve []*catalogv1.Rollout
	var refs []catalog.Ref
	active := map[string]bool{}
	signatureRefs := map[string][]catalog.Ref{}
	checksJoins := snap.Level() >= feature.FlexibleRollouts && now.Sub(c.joinCheckedAt) >= joinCheckInterval
	if checksJoins {
		c.joinCheckedAt = now
	}
	for _, r := range snap.Rollouts() {
		if !isActive(snap, r, believed) && !(checksJoins && catalog.TakesIn(r)) {
			continue
		}
		toObserve = append(toObserve, r)
		active[r.GetId()] = true
		for _, it := range r.GetItems() {
			refs = append(refs, catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
		}
		signatureRefs[r.GetId()] = c.signatures.requiredRefs(snap, r)
		refs = append(refs, signatureRefs[r.GetId()]...)
	}
	for id, p := range c.active {
		if !active[id] {
			p.stopCheck()
			delete(c.active, id)
		}
	}
	c.failures.retain(active)
	c.exceptions.retain(active)
	if len(toObserve) == 0 {
		return 0
	}
	o := NewObserver(c.Group, c.Env.Now(), snap, c.Health(refs...), c.failures)
	o.signatureRefs = signatureRefs
	o.checksJoins = checksJoins
	o.believed = believed
	o.monotonic = now
	for _, r := range slices.Backward(toObserve) { // a group that joined gets a hotfix before the release that it corrects
		if ctx.Err() != nil {
			break
		}
		c.observe(ctx, o, r)
	}
	return len(o.groups)
}

// isActive reports whether a rollout must be observed: while it runs, until its result is final, and until all its
// groups have finished what they began. After a rollback, that includes their clusters.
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
		return g.GetAttempts() > 0
	}
	return catalog.LeftBehind(r, g)
}

// observe observes one rollout, and proposes what is new.
func (c *Controller) observe(ctx context.Context, o *observer, r *catalogv1.Rollout) {
	p := c.active[r.GetId()]
	if p == nil {
		p = &progress{}
		c.active[r.GetId()] = p
	}
	if c.pauseIfUnauthorized(ctx, o.snap.Access(), r) {
		return
	}
	c.startDueCheck(ctx, p, o.monotonic, r)
	observation := &catalogv1.ObserveRollout{
		Id:         r.GetId(),
		Seen:       r.GetVersion(),
		Check:      p.result,
		WindowOpen: c.isWindowOpen(r, o.now),
	}
	var confirmed map[string]bool
	if !p.proposedAt.IsZero() {
		var elapsed time.Duration
		elapsed, confirmed = c.confirmSoaks(p, r, o.monotonic)
		observation.Elapsed = durationpb.New(elapsed)
	}
	for _, g := range r.GetGroups() {
		group := o.observeGroup(r, g)
		c.requestFreezeExceptions(ctx, o, r, g, group)
		c.addRunning(o, r, g, group)
		group.Confirmed = confirmed[g.GetGroup()]
		group.Reason, group.Why = storedtext.Fields(phrase.PrintableLine(group.GetReason(), maxGroupReason), group.GetWhy())
		observation.Groups = append(observation.Groups, group)
	}
	if c.skipShadowGroups(ctx, r, observation.GetGroups()) {
		return
	}
	observation.Joined = p.joined
	if o.checksJoins {
		observation.Joined = o.joinedGroups(r)
	}
	kind := p.neededProposal(o, r, observation)
	if kind == proposeNothing {
		return
	}
	sent := observation
	if kind == proposeElapsed {
		sent = &catalogv1.ObserveRollout{
			Id:         observation.Id,
			Seen:       observation.Seen,
			Elapsed:    observation.Elapsed,
			WindowOpen: observation.WindowOpen,
		}
	}
	err := c.Propose(ctx, &catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: sent}})
	var refusal *catalog.Refusal
	switch {
	case err == nil:
	case errors.As(err, &refusal): // the same observation would be refused again, so it counts as proposed
		c.Logger.Warn("the catalog refused an update of a rollout", "rollout", r.GetId(), "error", err)
	case errors.Is(err, tree.ErrUnknownOutcome): // it may be in the catalog, and no time may count twice
		p.proposedAt = o.monotonic
		return
	default:
		if ctx.Err() == nil {
			c.Logger.Warn("can't update a rollout in the catalog; retrying every second", "rollout", r.GetId(),
				"error", err)
		}
		return
	}
	p.proposedAt = o.monotonic
	if kind == proposeAll {
		p.groups = observation.Groups
		p.version = observation.Seen
		p.fullProposedAt = o.monotonic
		p.wave = r.GetWave()
		p.windowOpen = observation.WindowOpen
		p.result = nil
		p.joined = observation.GetJoined()
	}
}

// isWindowOpen reports whether the window of the current or next wave is open.
func (c *Controller) isWindowOpen(r *catalogv1.Rollout, now time.Time) bool {
	if int(r.GetWave()) >= len(r.GetWaves()) {
		return false
	}
	window := r.GetPlan().GetWaves()[r.GetWave()].GetWindow()
	if window == nil {
		return false // it is not used
	}
	tz, err := c.loadLocation(r.GetPlan().GetTimezone())
	if err != nil {
		c.Logger.Error("the time zone of a rollout is not known here; its windows stay closed", "rollout",
			r.GetId(), "error", err)
		return false
	}
	return plan.Open(window, tz, now)
}
