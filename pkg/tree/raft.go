package tree

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/fanout-io/fanout/pkg/tree/internal/raftio"
)

const (
	// logCacheEntries is the number of log entries that are kept in memory. It is small, because an entry can
	// have a megabyte. Members that are further behind are served from disk.
	logCacheEntries = 4

	// maxRequestsInFlight is the number of AppendEntries requests in flight to each member. It is 1 to turn off
	// raft's pipelining, in which a goroutine of a former leader may block forever, so that raft can't be
	// stopped. That costs little, because waiting entries are sent together in the next request.
	maxRequestsInFlight = 1
	// raftPoolSize is the number of idle connections that raft keeps to each member.
	raftPoolSize = 3

	// Raft checks once in snapshotInterval whether snapshotEntries entries were added, and then takes a
	// snapshot. That limits the replay of many small entries. takeSnapshots handles large entries.
	snapshotEntries  = 1 << 16
	snapshotInterval = 10 * time.Minute
	// trailingLogs is the number of entries that stay in the log after a snapshot.
	trailingLogs = 512

	// logLockTimeout limits the wait for the lock on the file of the log, which another agent may hold.
	logLockTimeout = 2 * time.Second
	// keyCurrentTerm is the key under which hashicorp/raft stores its term in the stable store.
	keyCurrentTerm = "CurrentTerm"
)

// raftStores are the stores in which raft keeps its state on disk.
type raftStores struct {
	// bolt is the database with the log, the term and the vote.
	bolt *raftio.File
	// disk wraps bolt for raft. It retries failed writes, and notices writes that hang.
	disk      *raftio.Disk
	snapshots *raft.FileSnapshotStore
}

// openStores opens raft's stores in the data directory, and creates them if necessary. The caller must close
// the field bolt of the result.
func (n *Node) openStores() (*raftStores, error) {
	dir := filepath.Join(n.cfg.DataDir, "raft")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("making %s: %w", dir, err)
	}

	// storeServers writes this member's server ID to a file. Do that before the log is created. Otherwise a
	// crash could leave a new log beside the ID of an old one.
	if err := n.storeServers(); err != nil {
		return nil, err
	}

	path := filepath.Join(dir, "raft.db")
	bolt, err := raftio.OpenFile(raftboltdb.Options{
		Path:   path,
		NoSync: n.cfg.Env.NoSync,
		BoltOptions: &bbolt.Options{
			Timeout:        logLockTimeout,
			NoFreelistSync: true,
			FreelistType:   bbolt.FreelistMapType,
			NoSync:         n.cfg.Env.NoSync,
			NoGrowSync:     n.cfg.Env.NoSync,
		},
	}, n.log)
	if err != nil {
		return nil, fmt.Errorf("opening the raft log %s (does another agent use it?): %w", path, err)
	}

	snaps, err := raft.NewFileSnapshotStoreWithLogger(dir, raftio.SnapshotsKept, raftio.NewLogger(n.log))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("opening the raft snapshots in %s: %w", dir, err), bolt.Close())
	}

	disk := raftio.NewDisk(bolt, n.cfg.Env.DiskFault, n.log, n.canYieldLeadership, n.diskChanged)
	n.disk.Store(disk)
	return &raftStores{bolt: bolt, disk: disk, snapshots: snaps}, nil
}

// resetHalfBootstrap repairs the raft state of the member that founds the group, after a crash between the two
// writes of raft's bootstrap. The term is then set but the log is empty, and raft would refuse to bootstrap
// forever. The repair resets the term to zero.
//
// That is safe only at the founder. While the founder's log is empty, the founder has never been a candidate,
// and no other member lists it as a voter. So the reset can't make it forget a vote.
func (n *Node) resetHalfBootstrap(stores *raftStores) error {
	if n.founder() != n.cfg.Site {
		return nil
	}

	last, err := stores.bolt.LastIndex()
	if err != nil {
		return fmt.Errorf("reading the raft log: %w", err)
	}
	snaps, err := stores.snapshots.List()
	if err != nil {
		return fmt.Errorf("listing raft snapshots: %w", err)
	}
	isBootstrapped := last > 0 || len(snaps) > 0
	if isBootstrapped {
		return nil
	}

	term, err := stores.bolt.GetUint64([]byte(keyCurrentTerm))
	if err != nil || term == 0 {
		// No term is stored, so no bootstrap was interrupted. The store returns an error for a missing key.
		return nil
	}
	if err := stores.bolt.SetUint64([]byte(keyCurrentTerm), 0); err != nil {
		return fmt.Errorf("resetting the raft term: %w", err)
	}
	return nil
}

// canYieldLeadership reports whether this member is the leader, and another voter could take over if this
// member can't write its raft log.
func (n *Node) canYieldLeadership() bool {
	r := n.raft.Load()
	return r != nil && r.State() == raft.Leader && n.countVoters() > 1
}

// isStalled reports whether this member must act as if it were cut off, because its disk does not answer. Raft
// waits for the disk but keeps sending heartbeats, so the others would not replace such a leader. Stepping
// aside helps only with at least three voters, where the others are still a majority.
func (n *Node) isStalled() bool {
	return n.DiskTrouble() == raftio.ErrStalled && n.countVoters() > 2
}

func (n *Node) countVoters() (voters int) {
	for _, s := range n.Servers() {
		if s.Voter {
			voters++
		}
	}
	return voters
}

// diskChanged is called when the result of DiskTrouble has changed, which affects the roster and the health.
func (n *Node) diskChanged() {
	n.rosterChanged.Notify()
	n.healthChanged.Notify()
}

// DiskTrouble returns why the raft log can't be written, or nil if it can. The error is raftio.ErrStalled if a
// write hangs. A failed write is retried every second. Until it succeeds, this member takes no part in the
// group.
func (n *Node) DiskTrouble() error {
	if d := n.disk.Load(); d != nil {
		return d.Err()
	}
	return nil
}

// startRaft starts raft on the stores. layer provides the connections to the other members.
func (n *Node) startRaft(stores *raftStores, layer raft.StreamLayer) (*raft.Raft, error) {
	logger := raftio.NewLogger(n.log)
	conf := n.raftConfig()
	conf.Logger = logger

	cache, err := raft.NewLogCache(logCacheEntries, stores.disk)
	if err != nil {
		return nil, fmt.Errorf("making the log cache: %w", err)
	}

	network := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:                  layer,
		MaxPool:                 raftPoolSize,
		Timeout:                 n.cfg.Timeouts.Call,
		Logger:                  logger,
		MsgpackUseNewTimeFormat: true,
		MaxRPCsInFlight:         maxRequestsInFlight,
	})
	transport := raftio.NewTransport(network, n.isStalled)
	// As the leader, send fewer heartbeats to a standby: a member at another place that never votes.
	standbyInterval, _ := n.cfg.Timeouts.followerTiming(true /* isStandby */)
	transport.ThrottleIdle(standbyInterval, n.isStandby)
	n.campaign = transport.Campaign

	machine := n.fsm.observedBy(n.cfg.Env.Applied)
	snapshots := raftio.IndexedSnapshots{SnapshotStore: stores.snapshots}
	r, err := raft.NewRaft(conf, machine, cache, stores.disk, snapshots, transport)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("starting raft: %w", err), transport.Close())
	}
	return r, nil
}

// raftConfig returns raft's configuration for this member, without a logger.
func (n *Node) raftConfig() *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = n.id

	conf.HeartbeatTimeout = n.cfg.Timeouts.Heartbeat
	if n.cfg.Standby {
		// A standby gets fewer heartbeats, so it must tolerate a longer silence.
		_, standbySilence := n.cfg.Timeouts.followerTiming(true /* isStandby */)
		conf.HeartbeatTimeout = max(conf.HeartbeatTimeout, standbySilence)
	}
	conf.ElectionTimeout = max(n.cfg.Timeouts.Election, conf.HeartbeatTimeout)
	conf.LeaderLeaseTimeout = n.cfg.Timeouts.Lease
	conf.CommitTimeout = min(conf.CommitTimeout, n.cfg.Timeouts.Heartbeat/2)

	conf.ShutdownOnRemove = false // a member that was removed by mistake can join again
	conf.SnapshotThreshold = snapshotEntries
	conf.SnapshotInterval = snapshotInterval
	conf.TrailingLogs = trailingLogs
	conf.NoLegacyTelemetry = true
	return conf
}

// takeSnapshots takes a snapshot whenever enough bytes of the log were applied, until ctx ends. Raft itself
// only counts entries, but the sizes of our entries differ by four orders of magnitude.
func (n *Node) takeSnapshots(ctx context.Context, r *raft.Raft) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.fsm.snapshotDue:
		}

		err := r.Snapshot().Error()
		isHarmless := errors.Is(err, raft.ErrNothingNewToSnapshot) || errors.Is(err, raft.ErrRaftShutdown)
		if err != nil && !isHarmless {
			n.log.Warn("taking a raft snapshot", "error", err)
			if !pause(ctx, n.cfg.Timeouts.Backoff) {
				return
			}
		}
	}
}
