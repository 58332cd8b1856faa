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
//     [ErrNotRoot] was never in the log. After [ErrUnknownOutcome], it may or may not be committed.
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

// Node is one member of a group. [New] creates it, and [Node.Run] makes it take part in the group.
type Node struct {
	cfg Config
	// id is the raft server ID: the site and its incarnation, the random ID of the data directory.
	id raft.ServerID
	// runID is a random ID of this process. It distinguishes agents that run on copies of one data directory,
	// and thus have the same server ID.
	runID string
	// level is the newest feature level that this agent supports.
	level   uint32
	log     *slog.Logger
	metrics *metrics

	// fsm is raft's state machine, which has the catalog.
	fsm *fsm
	// trust has the keys with which records are signed and verified.
	trust *trustState

	// ownTable has the health of this site only, and ownSource identifies the site's reports in it.
	ownTable  *health.Table
	ownSource *health.Source

	// rosterChanged notifies when the leader or the [Roster] has changed.
	rosterChanged notify.Notifier
	healthChanged notify.Notifier

	// indexChildren caches the results of HealthView.Children.
	indexChildren lru.Cache[string, []string]
	// lastDemand caches the group's demand, which is computed from the catalog.
	lastDemand demandCache
	// siteGroups caches the groups in which the catalog lists each site below.
	siteGroups siteGroups

	// raftAddresses has the current addresses of the members that have moved.
	raftAddresses addressBook
	// known has the addresses of other agents that this member has learned and stored.
	known *known.Book
	// callers are sites of this group whose raft has called this member, and which it does not know.
	callers unknownCallers
	// lag measures how far this member is behind its leader, if it is a standby.
	lag standbyLag

	// raft is nil unless Run is running.
	raft atomic.Pointer[raft.Raft]
	// disk is nil until Run has opened the raft log.
	disk atomic.Pointer[raftio.Disk]
	// lastIndexAtStart is the last index that the raft log had when Run began.
	lastIndexAtStart uint64
	// caughtUp caches a true result of CaughtUp.
	caughtUp atomic.Bool
	// campaign starts an election immediately. It is nil until raft is started.
	campaign func(context.Context)

	// leadership is nil unless this member is the leader.
	leadership atomic.Pointer[leadership]
	// lastRoster is the last roster that this member has received from a leader, or has sent as the leader.
	lastRoster atomic.Pointer[treev1.Roster]
	// identifiedLeader has the fabric address of a leader that the catalog does not list yet.
	identifiedLeader atomic.Pointer[identifiedLeader]

	// stored is the content of serversFile, which keeps this member's server ID and the other voters in case
	// the raft log is lost. storedMu is held while the field and the file are updated.
	stored   atomic.Pointer[storedServers]
	storedMu sync.Mutex

	// shared is the result of the last call of SetShared or KeepShared. It is nil if Config.Shared applies.
	shared atomic.Pointer[sharedStorage]
	// externalURL is the argument of the last call of SetExternalURL. It is nil before the first call.
	externalURL atomic.Pointer[string]
	// checksums are the checksums of this member's catalog for the leader's last request, with which the
	// members compare their states. It is nil if there was no request since New.
	checksums atomic.Pointer[treev1.Checksums]

	// reportedMembers are the sites that other members have reported as members of the group. Until this member
	// has the catalog, that is its only source for the members that its configuration does not list.
	reportedMembers atomic.Pointer[map[string]bool]
	// removedByPeer is set when another member reports that this site was removed from the group.
	removedByPeer atomic.Bool
	// otherGroupReason explains why the group on this leader's disk may not be the configured group. It is nil
	// or empty if there is no sign of that.
	otherGroupReason atomic.Pointer[string]
	// claimant is the last restored headquarters that has asked whether this headquarters is alive.
	claimant atomic.Pointer[contact]

	// stopped is closed when Run returns.
	stopped chan struct{}

	// mu guards the fields below.
	mu sync.Mutex
	// started is set when Run is called.
	started bool
	// ended is set when Run has stopped raft. No goroutine may be added to streams after that.
	ended bool
	// waitingReason explains why this member sees no leader. See Waiting.
	waitingReason string
	// streams tracks the goroutines that serve streams, so that Run can wait for them.
	streams sync.WaitGroup
}

// New checks a configuration, and returns a node that is not running yet.
func New(cfg Config) (*Node, error) {
	cfg.Members = maps.Clone(cfg.Members)
	if err := cfg.validateAndSetDefaults(); err != nil {
		return nil, fmt.Errorf("configuring site %s: %w", cfg.Site, err)
	}
	if err := checkDiverged(cfg.DataDir); err != nil {
		return nil, err
	}

	// The gauges read n when they are scraped. It is assigned below.
	var n *Node
	revision := func() float64 { return float64(n.Catalog().Position().GetRevision()) }
	members := func() float64 { return n.countConnected() }
	level := func() float64 { return float64(n.Catalog().Level()) }
	stateDiffers := func() float64 { return n.stateDiffersValue() }
	m, err := newMetrics(cfg.Registerer, revision, members, level, stateDiffers)
	if err != nil {
		return nil, fmt.Errorf("registering metrics: %w", err)
	}

	isMember := func(string) bool { return true } // ownTable has only this site
	n = &Node{
		cfg:           cfg,
		id:            serverID(cfg.Site, cfg.Incarnation),
		runID:         randomID(),
		log:           cfg.Logger,
		metrics:       m,
		fsm:           newFSM(cfg.DataDir, cfg.SnapshotBytes),
		ownTable:      health.NewTable(isMember),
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

// stateDiffersValue returns 1 if the roster reports that the catalogs of the members differ, and otherwise 0.
func (n *Node) stateDiffersValue() float64 {
	if n.currentRoster().GetSplit() != "" {
		return 1
	}
	return 0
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
	if err := n.markStarted(); err != nil {
		return err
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

	n.awaitStreams()
	return err
}

// markStarted records that Run was called. It returns an error if Run was called before.
func (n *Node) markStarted() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.started {
		return errors.New("a node runs once")
	}
	n.started = true
	return nil
}

// awaitStreams waits for the goroutines that serve streams, and lets no new ones start.
func (n *Node) awaitStreams() {
	n.mu.Lock()
	n.ended = true
	n.mu.Unlock()
	n.streams.Wait()
}

// runWorkers runs the background goroutines of a member until ctx ends or the state machine breaks. It returns
// when they have stopped.
func (n *Node) runWorkers(ctx context.Context, r *raft.Raft, disk *raftio.Disk) error {
	// The workers do not stop as soon as ctx ends, because the transfer of the leadership still needs them.
	workerCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	// On return, the deferred calls first release the workers that wait for the disk, then cancel all workers,
	// and finally wait for them.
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
		// Tests stop a node with the cause errKilled to simulate a crash, which transfers nothing.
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
	o := raft.NewObserver(ch, false /* blocking */, func(o *raft.Observation) bool {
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
