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
	// observeEvery is how often rollouts are observed at least: soaks, deadlines and windows end without an event.
	observeEvery = time.Second
	// observePause is the shortest time between two observations.
	observePause = 100 * time.Millisecond
	// joinEvery is how often all rollouts are checked for groups that joined since, also those that have succeeded.
	joinEvery = 5 * time.Second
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
	AskRunning func(context.Context, *adminv1.RunningRequest) (*adminv1.RunningAnswer, error)
	zone       func(string) (*time.Location, error)
	Client     *http.Client // for checks
	// MeasureClient is for checks whose answers are judged.
	MeasureClient *http.Client
	Logger        *slog.Logger

	signatures *signatures // nil: none are followed
	exceptions exceptions
	running    *runningWatch
	promoted   promotedTags
	outages    map[string]outage // by group

	active   map[string]*progress // by rollout
	joinedAt time.Time            // when rollouts that have succeeded were checked last
	failures *failureCounter
	results  chan checkResult
	checking sync.WaitGroup
}

// progress is what the controller knows of one rollout.
type progress struct {
	soakEnds map[string]time.Time // since when a group's soak only waits for it to confirm its health

	// at is when an observation was proposed last, by the monotonic clock; zero if none was in this term.
	at time.Time
	// The last complete observation: of which version of the rollout it was, and when.
	groups  []*catalogv1.ObservedGroup
	version uint64
	whole   time.Time
	wave    uint32
	window  bool
	joined  []*catalogv1.JoinedGroup

	gate    gateKey // of the check that is due
	next    time.Time
	cancel  context.CancelFunc // ends the attempt that is running; nil if there is none
	attempt int                // counts attempts, to recognise results of those that were canceled
	result  *catalogv1.ObservedCheck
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
	c.results = make(chan checkResult)
	c.failures = &failureCounter{earlier: map[failureKey]uint32{}}
	c.running = newRunningWatch(c.AskRunning)
	c.outages = map[string]outage{}
	c.exceptions.groups = map[exceptionKey]*exceptionState{}
	return c
}

// Run observes the rollouts until ctx ends. It calls observed with each catalog that it works with.
func (c *Controller) Run(ctx context.Context, changed, health <-chan struct{}, observed func(*catalog.Snapshot)) {
	ctx, stop := context.WithCancel(ctx)
	defer c.checking.Wait()
	defer c.running.asking.Wait()
	defer stop()
	tick := time.NewTicker(observeEvery)
	defer tick.Stop()
	for {
		snap := c.Catalog()
		if c.signatures.publish(ctx, snap) {
			snap = c.Catalog()
		}
		observed(snap)
		if groups := c.observeAll(ctx, snap); !wait.Sleep(ctx, pauseFor(groups)) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-changed:
		case <-health:
		case r := <-c.results:
			if p := c.active[r.rollout]; p != nil && p.cancel != nil && p.attempt == r.attempt {
				p.cancel()
				p.cancel = nil
				p.result = r.check
				if retry := time.Now().Add(measureRetry); r.unanswered && retry.Before(p.next) {
					p.next = retry
				}
			}
		}
	}
}

// pauseFor returns the time between two observations of some groups. Each step of a wave sends its records to all sites,
// so a large tree gets the time to answer together. Otherwise each few answers would lead to another step.
func pauseFor(groups int) time.Duration {
	return min(observeEvery, observePause*time.Duration(1+groups/50))
}

// observeAll observes all rollouts that need it, and returns the number of groups that it looked at. The catalog must be
// read before the health of the sites: otherwise an old report could be taken for an answer to a newer record.
func (c *Controller) observeAll(ctx context.Context, snap *catalog.Snapshot) (groups int) {
	defer c.running.commit(ctx)
	now := time.Now()
	believed := c.Env.Believed()
	var todo []*catalogv1.Rollout
	var refs []catalog.Ref
	active := map[string]bool{}
	signed := map[string][]catalog.Ref{}
	late := snap.Level() >= feature.FlexibleRollouts && now.Sub(c.joinedAt) >= joinEvery
	if late {
		c.joinedAt = now
	}
	for _, r := range snap.Rollouts() {
		if !isActive(snap, r, believed) && !(late && catalog.TakesIn(r)) {
			continue
		}
		todo = append(todo, r)
		active[r.GetId()] = true
		for _, it := range r.GetItems() {
			refs = append(refs, catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
		}
		signed[r.GetId()] = c.signatures.of(snap, r)
		refs = append(refs, signed[r.GetId()]...)
	}
	for id, p := range c.active {
		if !active[id] {
			p.stopCheck()
			delete(c.active, id)
		}
	}
	c.failures.keep(active)
	c.exceptions.keep(active)
	if len(todo) == 0 {
		return 0
	}
	o := NewObserver(c.Group, c.Env.Now(), snap, c.Health(refs...), c.failures)
	o.signatures = signed
	o.late = late
	o.believed = believed
	o.instant = now
	for _, r := range slices.Backward(todo) { // a group that joined gets a hotfix before the release that it corrects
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
		return unfinished(r, g) || isAskedAfterRollback(r, g, now)
	})
}

// unfinished reports whether the state of a group may still change after its rollout has ended.
func unfinished(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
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
	if c.pauseWithoutAuthor(ctx, o.snap.Access(), r) {
		return
	}
	c.check(ctx, p, o.instant, r)
	seen := &catalogv1.ObserveRollout{
		Id:         r.GetId(),
		Seen:       r.GetVersion(),
		Check:      p.result,
		WindowOpen: c.windowOpen(r, o.now),
	}
	var confirmed map[string]bool
	if !p.at.IsZero() {
		var elapsed time.Duration
		elapsed, confirmed = c.confirmSoaks(p, r, o.instant)
		seen.Elapsed = durationpb.New(elapsed)
	}
	for _, g := range r.GetGroups() {
		group := o.group(r, g)
		c.passFreezes(ctx, o, r, g, group)
		c.addRunning(o, r, g, group)
		group.Confirmed = confirmed[g.GetGroup()]
		group.Reason, group.Why = storedtext.Fields(phrase.PrintableLine(group.GetReason(), maxGroupReason), group.GetWhy())
		seen.Groups = append(seen.Groups, group)
	}
	if c.skipWatched(ctx, r, seen.GetGroups()) {
		return
	}
	seen.Joined = p.joined
	if o.late {
		seen.Joined = o.joined(r)
	}
	news := p.news(o, r, seen)
	if news == noNews {
		return
	}
	sent := seen
	if news == timePassed {
		sent = &catalogv1.ObserveRollout{
			Id:         seen.Id,
			Seen:       seen.Seen,
			Elapsed:    seen.Elapsed,
			WindowOpen: seen.WindowOpen,
		}
	}
	err := c.Propose(ctx, &catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: sent}})
	var refusal *catalog.Refusal
	switch {
	case err == nil:
	case errors.As(err, &refusal): // the same observation would be refused again, so it counts as proposed
		c.Logger.Warn("the catalog refused an update of a rollout", "rollout", r.GetId(), "error", err)
	case errors.Is(err, tree.ErrUnknownOutcome): // it may be in the catalog, and no time may count twice
		p.at = o.instant
		return
	default:
		if ctx.Err() == nil {
			c.Logger.Warn("can't update a rollout in the catalog; retrying every second", "rollout", r.GetId(),
				"error", err)
		}
		return
	}
	p.at = o.instant
	if news == somethingNew {
		p.groups = seen.Groups
		p.version = seen.Seen
		p.whole = o.instant
		p.wave = r.GetWave()
		p.window = seen.WindowOpen
		p.result = nil
		p.joined = seen.GetJoined()
	}
}

// windowOpen reports whether the window of the current or next wave is open.
func (c *Controller) windowOpen(r *catalogv1.Rollout, now time.Time) bool {
	if int(r.GetWave()) >= len(r.GetWaves()) {
		return false
	}
	window := r.GetPlan().GetWaves()[r.GetWave()].GetWindow()
	if window == nil {
		return false // it is not used
	}
	tz, err := c.zone(r.GetPlan().GetTimezone())
	if err != nil {
		c.Logger.Error("the time zone of a rollout is not known here; its windows stay closed", "rollout",
			r.GetId(), "error", err)
		return false
	}
	return plan.Open(window, tz, now)
}
