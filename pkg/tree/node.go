// Package tree connects the sites of one group with each other, and the group with its parent group. A [Node] is
// one member of a group. It keeps the group's catalog in a raft log. It leads the group while it is the elected
// leader, and otherwise follows the leader. Exported names, such as [Node.IsRoot], call the leader "root".
//
// The package moves no content and calls no registry. It records which image should be at which site, and the
// health of each site. pkg/agent acts on that.
//
// # Life cycle
//
// [New] checks the configuration. [Node.Run] opens the raft log, joins the group, and blocks until its context
// ends, the raft listener fails, or a committed command can't be applied. All methods are safe for concurrent
// use, also before and after Run. The catalog is then empty or old, and nothing can be proposed. No goroutine
// outlives Run, except for the goroutines of gRPC's own handlers.
//
// # Where state is kept
//
//   - Raft stores the catalog (its records and its position), the group's members and settings, and the groups
//     below with their demands. A demand is what a group and the groups below it subscribe to.
//   - Each member has a file with the addresses of other agents that it has learned. See package known.
//   - The leader keeps connections, health and the [Roster] in memory, for one term. The next leader learns
//     them again from the streams that reach it.
//   - How far a child group has followed is not stored. The child sends its position each time it attaches.
//
// # Invariants
//
//   - A group is founded only once: see joinGroup. A member that has lost its disk is a new raft server, and
//     never acts in the name of the old one: see raftListener.
//   - A change that is reported as committed is on the disks of a majority. A change that has failed with
//     [ErrNotRoot] was never in the log. Any other error is [ErrUnknownOutcome].
//   - Only the leader assigns revisions, sends records to children and imports records from the parent. All of
//     that ends with its term: see leadership. A leader that was replaced and has not noticed it yet can commit
//     nothing, and serves only committed state.
//   - A child can attach at any time, from any position in the history of the catalog's epoch, and catches up.
//     A change that it receives twice is applied once.
package tree

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	"github.com/fanout-io/fanout/pkg/tree/internal/notify"
	"github.com/fanout-io/fanout/pkg/tree/internal/raftio"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Node is one member of a group.
type Node struct {
	cfg       Config
	id        raft.ServerID
	runID     string // a random ID of this process: copies of a data directory have the same server ID
	log       *slog.Logger
	metrics   *metrics
	fsm       *fsm
	ownTable  *health.Table  // this site's health only
	ownSource *health.Source // of own
	// indexChildren has the results of HealthView.Children.
	indexChildren lru.Cache[string, []string]

	trust *trustState

	rosterChanged notify.Notifier
	healthChanged notify.Notifier

	lastDemand    demandCache
	siteGroups    siteGroups
	raftAddresses addressBook
	known         *known.Book
	callers       unknownCallers
	lag           standbyLag

	raft atomic.Pointer[raft.Raft] // while Run runs
	// caughtUp caches a true result of CaughtUp.
	caughtUp         atomic.Bool
	lastIndexAtStart uint64                      // of the raft log when Run began
	disk             atomic.Pointer[raftio.Disk] // set once Run has opened it
	leadership       atomic.Pointer[leadership]  // while this member is the root
	lastRoster       atomic.Pointer[treev1.Roster]
	identifiedLeader atomic.Pointer[identifiedLeader]
	stored           atomic.Pointer[storedServers]
	storedMu         sync.Mutex // held while stored is written
	// shared is what SetShared has set; nil if Config.Shared applies.
	shared atomic.Pointer[string]
	// externalURL is what SetExternalURL has set; nil if it was not called.
	externalURL atomic.Pointer[string]
	// checksums of this member's state, as last requested; nil if none were since New.
	checksums atomic.Pointer[treev1.Checksums]
	// reportedMembers are sites that other members call members of the group. Until this member has the
	// catalog, it knows those missing in its configuration only from them.
	reportedMembers atomic.Pointer[map[string]bool]
	// removedByPeer is set when another member reports that this site was removed from the group.
	removedByPeer atomic.Bool
	// level is the newest feature level that this agent supports.
	level uint32
	// otherGroupReason explains why the group on this root's disk may not be the configured one; nil or "" if it
	// is.
	otherGroupReason atomic.Pointer[string]
	// claimant is the restored headquarters that has last asked whether this one is alive.
	claimant atomic.Pointer[contact]
	// campaign starts an election immediately.
	campaign func(context.Context)
	stopped  chan struct{}

	mu            sync.Mutex
	started       bool
	ended         bool // no new tracked goroutines may start
	waitingReason string
	streams       sync.WaitGroup
}

// New checks a configuration, and returns a node that is not running yet.
func New(cfg Config) (*Node, error) {
	cfg.Members = maps.Clone(cfg.Members)
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("configuring site %s: %w", cfg.Site, err)
	}
	if err := checkDiverged(cfg.DataDir); err != nil {
		return nil, err
	}
	var n *Node
	m, err := newMetrics(cfg.Registerer, func() float64 {
		return float64(n.Catalog().Position().GetRevision())
	}, func() float64 { return n.countConnected() },
		func() float64 { return float64(n.Catalog().Level()) },
		func() float64 { return float64(min(1, len(n.currentRoster().GetSplit()))) })
	if err != nil {
		return nil, fmt.Errorf("registering metrics: %w", err)
	}

	n = &Node{
		cfg:           cfg,
		id:            serverID(cfg.Site, cfg.Incarnation),
		runID:         randomID(),
		log:           cfg.Logger,
		metrics:       m,
		fsm:           newFSM(cfg.DataDir, cfg.SnapshotBytes),
		ownTable:      health.NewTable(func(string) bool { return true }),
		stopped:       make(chan struct{}),
		waitingReason: "starting",
		level:         feature.Latest,
	}

	n.known = openKnownAddresses(&cfg)
	n.indexChildren = lru.New[string, []string](maxCachedIndexes)
	n.ownTable.Env = cfg.Env
	n.stored.Store(new(readServers(cfg.DataDir)))
	n.ownSource = n.ownTable.Join(cfg.Group, cfg.Site)
	n.siteGroups.node = n
	n.trust = newTrustState(&n.cfg, n.log)
	return n, nil
}

// countConnected returns the number of members that are connected to this leader, including itself. It returns
// 0 if this member is not the leader.
func (n *Node) countConnected() float64 {
	l := n.leadership.Load()
	if l == nil {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return float64(len(l.followers) + 1)
}

// Run takes part in the group until ctx ends, and then returns nil. A leader transfers its leadership before
// it returns. Run may be called only once.
func (n *Node) Run(ctx context.Context) (err error) {
	n.mu.Lock()
	alreadyStarted := n.started
	n.started = true
	n.mu.Unlock()
	if alreadyStarted {
		return errors.New("a node runs once")
	}
	defer close(n.stopped)

	stores, err := n.openStores()
	if err != nil {
		return err
	}
	defer func() {
		if e := stores.bolt.Close(); e != nil {
			err = errors.Join(err, fmt.Errorf("closing the raft log: %w", e))
		}
	}()
	if err := n.resetHalfBootstrap(stores); err != nil {
		return err
	}

	listener, err := n.listenRaft()
	if err != nil {
		return err
	}
	listener.wg.Go(listener.serve)
	defer listener.stop()

	r, err := n.startRaft(stores, listener)
	if err != nil {
		return err
	}
	n.lastIndexAtStart = r.LastIndex()
	n.raft.Store(r)

	err = n.runWorkers(ctx, r, stores.disk)

	listener.closeNonvoters()
	n.raft.Store(nil)
	// When Shutdown returns, raft's goroutines have ended and its files are closed.
	if e := r.Shutdown().Error(); e != nil {
		err = errors.Join(err, fmt.Errorf("stopping raft: %w", e))
	}

	// Wait for the goroutines that serve streams, and let no new ones start.
	n.mu.Lock()
	n.ended = true
	n.mu.Unlock()
	n.streams.Wait()
	return err
}

// runWorkers runs the background goroutines of a member until ctx ends or the state machine breaks. It returns
// when they have stopped.
func (n *Node) runWorkers(ctx context.Context, r *raft.Raft, disk *raftio.Disk) error {
	// The workers do not stop as soon as ctx ends, because the transfer of the leadership still needs them.
	workerCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	defer disk.Stop() // ends pending retries of disk writes

	observer, observed := n.observeLeaderChanges(r)
	defer r.DeregisterObserver(observer)

	wg.Go(func() { n.forwardLeaderChanges(workerCtx, observed) })
	wg.Go(func() { n.forwardOwnHealth(workerCtx) })
	wg.Go(func() { n.takeSnapshots(workerCtx, r) })
	wg.Go(func() { n.leadWhenElected(workerCtx, r) })
	wg.Go(func() { n.follow(workerCtx, r) })
	wg.Go(func() { n.joinGroup(workerCtx, r) })
	wg.Go(func() { n.locateMembers(workerCtx, r) })
	wg.Go(func() { n.saveKnownAddresses(workerCtx) })
	wg.Go(func() { n.watchFallbackSetting(workerCtx) })
	wg.Go(func() { n.compareState(workerCtx) })

	select {
	case <-ctx.Done():
		if !errors.Is(context.Cause(ctx), errKilled) {
			n.transferLeadershipOnStop(r)
		}
		return nil
	case <-n.fsm.broken:
		// The other members may be able to continue.
		n.transferLeadershipOnStop(r)
		return n.fsm.failure()
	}
}

// observeLeaderChanges subscribes to raft's changes of the leader. Raft drops observations while the channel
// is full. That does no harm, because one pending observation is enough to notify the watchers.
func (n *Node) observeLeaderChanges(r *raft.Raft) (*raft.Observer, <-chan raft.Observation) {
	ch := make(chan raft.Observation, 1)
	o := raft.NewObserver(ch, false, func(o *raft.Observation) bool {
		_, ok := o.Data.(raft.LeaderObservation)
		return ok
	})
	r.RegisterObserver(o)
	return o, ch
}

// forwardLeaderChanges notifies the watchers of the roster after each change of the leader, until ctx ends.
func (n *Node) forwardLeaderChanges(ctx context.Context, observed <-chan raft.Observation) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-observed:
			n.rosterChanged.Notify()
		}
	}
}

// forwardOwnHealth notifies the watchers of the health after each change of this site's own health, until ctx
// ends. At the leader it does nothing, because forwardHealth does that for the whole group.
func (n *Node) forwardOwnHealth(ctx context.Context) {
	changed, stop := n.ownTable.Changed.Watch()
	defer stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
			if n.leadership.Load() == nil {
				n.healthChanged.Notify()
			}
		}
	}
}

// Catalog returns the group's catalog as far as this member has replicated it.
func (n *Node) Catalog() *catalog.Snapshot { return n.fsm.snapshot() }

// Watch returns a channel that receives a value after each change of the catalog, and a function that stops
// the watch.
func (n *Node) Watch() (<-chan struct{}, func()) { return n.fsm.changed.Watch() }

// RootSince returns when this member became the leader. It returns the zero time if it is not the leader.
func (n *Node) RootSince() time.Time {
	if l := n.leadership.Load(); l != nil {
		return l.elected
	}
	return time.Time{}
}

// IsRoot reports whether this member is the leader of its group.
func (n *Node) IsRoot() bool { return n.leadership.Load() != nil }
