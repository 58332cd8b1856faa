package tree

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/notify"
	"github.com/fanout-io/fanout/pkg/tree/internal/raftio"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// fsm is raft's state machine. It applies the commands of the raft log to the catalog.
//
// Invariant: a committed entry is applied, or the fsm is broken for good. A broken fsm applies nothing more
// and gives raft no snapshot, so that a missing change is never treated as applied. The node's Run then
// returns the error.
type fsm struct {
	// changed notifies when a command, a snapshot or a raft configuration was applied. It skips the commands
	// that concern no watcher: see concernsWatchers.
	changed notify.Notifier
	// applied notifies after every applied command and every restored snapshot.
	applied notify.Notifier
	// logRead is set once the entries that the log had at the start are known to be applied: see Node.LogRead.
	logRead atomic.Bool
	// reconfigured notifies when a change of the servers or their votes was applied.
	reconfigured notify.Notifier

	// snapshotDue receives a value when so much of the log was applied that a snapshot should be taken.
	snapshotDue chan struct{}
	// broken is closed when err is set.
	broken chan struct{}
	// checksumRequests holds the latest request for checksums, until Node.compareState reads it. The leader
	// puts such requests into the log, so that all members can compare their catalogs at the same index.
	checksumRequests chan checksumRequest

	// mu guards the fields below, except configuration.
	mu sync.Mutex
	// machine has the catalog, and applies commands to it.
	machine *catalog.Machine
	// former has the sites that each child group had before all of them were replaced at once.
	former formerSites
	// formerPath is the file in which the former sites are stored.
	formerPath string
	// err is the reason why the fsm is broken. It is nil while the fsm works.
	err error
	// index is the raft index of the last applied command or restored snapshot.
	index uint64
	// restored is set if no command was applied since a snapshot was restored.
	restored bool

	// A snapshot is due when appliedBytes exceeds both lastSnapshotBytes and minSnapshotBytes.
	appliedBytes      int64 // the size of the commands that were applied since the last snapshot
	lastSnapshotBytes int64
	minSnapshotBytes  int64

	// configuration is the last raft configuration that was applied, so all log entries before it are applied
	// too. It is nil if there is none yet.
	configuration atomic.Pointer[raft.Configuration]
}

func newFSM(dataDir string, minSnapshotBytes int64) *fsm {
	path := filepath.Join(dataDir, "raft", formerSitesFile)
	return &fsm{
		machine:          catalog.New(),
		former:           readFormerSites(path),
		formerPath:       path,
		minSnapshotBytes: minSnapshotBytes,
		snapshotDue:      make(chan struct{}, 1),
		broken:           make(chan struct{}),
		checksumRequests: make(chan checksumRequest, 1),
	}
}

// snapshot returns the current state of the catalog, as an immutable value in memory. Such values are made only
// on request, so that replaying a long log copies nothing. The snapshots that raft stores come from Snapshot.
func (f *fsm) snapshot() *catalog.Snapshot {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.machine.Snapshot()
}

// snapshotWithIndex returns the current state and its raft index.
func (f *fsm) snapshotWithIndex() (*catalog.Snapshot, uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.machine.Snapshot(), f.index
}

// appliedIndex returns the raft index of the last applied command or restored snapshot.
func (f *fsm) appliedIndex() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.index
}

// isFromSnapshot reports whether the state comes from a restored snapshot, with no command applied since. In
// that case the applied index may belong to a log entry that is not a command. The members that have applied
// the log itself never have such an applied index.
func (f *fsm) isFromSnapshot() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.restored
}

// failure returns the reason why the fsm is broken, or nil.
func (f *fsm) failure() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}

// Apply implements raft.FSM. The response is a []catalog.Result or an error.
func (f *fsm) Apply(log *raft.Log) any {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return f.err
	}

	cmd, err := decodeCommand(log.Data)
	if err != nil {
		return f.fail(fmt.Errorf("%w: raft index %d: %w", ErrBroken, log.Index, err))
	}
	results := f.apply(cmd)
	f.index = log.Index
	f.restored = false

	if id := cmd.GetChecksum(); id != "" {
		f.queueChecksumRequest(checksumRequest{id: id, index: log.Index, snap: f.machine.Snapshot()})
	}

	f.countTowardsSnapshot(len(log.Data))

	f.applied.Notify()
	if f.concernsWatchers(cmd) {
		f.changed.Notify()
	}
	return results
}

// countTowardsSnapshot adds the size of an applied command, and signals when a snapshot is due. The caller must
// hold f.mu.
func (f *fsm) countTowardsSnapshot(commandBytes int) {
	f.appliedBytes += int64(commandBytes)
	if f.appliedBytes > max(f.minSnapshotBytes, f.lastSnapshotBytes) {
		select {
		case f.snapshotDue <- struct{}{}:
		default:
		}
	}
}

// concernsWatchers reports whether the watchers of f.changed must be notified of an applied command.
func (f *fsm) concernsWatchers(cmd *catalogv1.Command) bool {
	// After a start, watchers wait for the last entry of the log, whatever its command is.
	if !f.logRead.Load() {
		return true
	}
	// No watcher acts on episodes.
	return !hasOnlyEpisodes(cmd)
}

// hasOnlyEpisodes reports whether a command does nothing but add episodes, the entries of the history of
// problems.
func hasOnlyEpisodes(cmd *catalogv1.Command) bool {
	return len(cmd.GetChanges()) == 1 && cmd.GetChanges()[0].GetNoteEpisodes() != nil
}

// fail breaks the fsm for good, and returns the first error that has broken it. The caller must hold f.mu.
func (f *fsm) fail(err error) error {
	if f.err == nil {
		f.err = err
		close(f.broken)
	}
	return f.err
}

// StoreConfiguration implements raft.ConfigurationStore. Raft calls it in the order of the log, so all entries
// before the configuration are already applied.
func (f *fsm) StoreConfiguration(_ uint64, conf raft.Configuration) {
	f.configuration.Store(&conf)
	f.reconfigured.Notify()
	f.changed.Notify()
}

// Snapshot implements raft.FSM.
func (f *fsm) Snapshot() (raft.FSMSnapshot, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return nil, f.err
	}
	f.appliedBytes = 0
	return &fsmSnapshot{fsm: f, snap: f.machine.Snapshot(), former: maps.Clone(f.former)}, nil
}

// Restore implements raft.FSM. It builds a new catalog from a snapshot, and replaces the current one.
//
// A snapshot that a newer version of fanout has written breaks the fsm, but Restore returns no error for it.
// After an error, raft would use an older snapshot, or request the same one again and again.
func (f *fsm) Restore(r io.ReadCloser) error {
	machine, err := catalog.Restore(r)
	if errors.Is(err, catalog.ErrNewer) {
		f.mu.Lock()
		defer f.mu.Unlock()
		_ = f.fail(fmt.Errorf("%w: %w", ErrBroken, asNewer(err))) // Run returns it
		return nil
	}
	if err != nil {
		return err
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	f.replaceMachine(machine)
	meta := raftio.MetaOf(r)
	f.appliedBytes = 0
	f.index = meta.Index
	f.restored = true
	f.configuration.Store(&meta.Configuration)

	f.applied.Notify()
	f.reconfigured.Notify()
	f.changed.Notify()
	return nil
}

// fsmSnapshot implements raft.FSMSnapshot. It has the catalog and the former sites at one raft index.
type fsmSnapshot struct {
	fsm    *fsm
	snap   *catalog.Snapshot
	former formerSites
}

// Persist implements raft.FSMSnapshot. It may run concurrently with Apply, because the snapshot is immutable.
func (s *fsmSnapshot) Persist(sink raft.SnapshotSink) error {
	// The former sites are written first. After the snapshot, raft may drop the log entries from which they
	// were learned.
	if err := s.former.write(s.fsm.formerPath); err != nil {
		_ = sink.Cancel() // the first error matters
		return err
	}
	size, err := s.snap.WriteTo(sink)
	if err != nil {
		_ = sink.Cancel() // the first error matters
		return err
	}
	if err := sink.Close(); err != nil {
		return fmt.Errorf("closing the snapshot: %w", err)
	}

	s.fsm.mu.Lock()
	s.fsm.lastSnapshotBytes = size
	s.fsm.mu.Unlock()
	return nil
}

// Release implements raft.FSMSnapshot.
func (s *fsmSnapshot) Release() {}

func encodeCommand(cmd *catalogv1.Command) ([]byte, error) {
	data, err := proto.Marshal(cmd)
	if err != nil {
		return nil, fmt.Errorf("encoding a command: %w", err)
	}
	return data, nil
}
