package tree

import (
	"context"
	"io"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// ErrKilled exports errKilled.
var ErrKilled = errKilled

// ApplyRaw appends an entry to the log without checks.
func (n *Node) ApplyRaw(data []byte) error { return n.raft.Load().Apply(data, time.Second).Error() }

// KnowLevel sets the feature level that the node supports. Call it before Run.
func (n *Node) KnowLevel(level uint32) { n.level = level }

// InstallSnapshot restores a snapshot in the node's state machine, like raft with a snapshot from the leader.
func (n *Node) InstallSnapshot(r io.Reader) error { return n.fsm.Restore(io.NopCloser(r)) }

// Alter changes only this member's state, like a fault.
func (n *Node) Alter(c *catalogv1.Change) {
	n.fsm.mu.Lock()
	defer n.fsm.mu.Unlock()
	n.fsm.machine.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{c}})
}

// Summed returns the index of the raft log up to which this member has compared its state.
func (n *Node) Summed() uint64 { return n.checksums.Load().GetIndex() }

// ReadHello exports readHello.
var ReadHello = readHello

// FailDisk calls fault before every write to the raft log. Call it before Run.
func (n *Node) FailDisk(fault func() error) {
	e := *n.cfg.Env
	e.DiskFault = func(string) error { return fault() }
	n.cfg.Env = &e
}

// CheckFromParent validates a message from a parent as a child of headquarters does.
func CheckFromParent(group string, r *treev1.AttachResponse) error {
	cfg := Config{Group: group, AuthorizePeer: func(context.Context, string, string) error { return nil }}
	switch k := r.GetKind().(type) {
	case *treev1.AttachResponse_Welcome:
		a := &attachClient{leader: &leadership{node: &Node{cfg: cfg}}}
		return a.checkWelcome(noStream{}, k.Welcome)
	case *treev1.AttachResponse_Parents:
		return checkParents(k.Parents)
	case *treev1.AttachResponse_Records:
		return checkManifests(k.Records.GetManifests())
	}
	return nil
}

type noStream struct{ attachClientStream }

func (noStream) Context() context.Context { return context.Background() }

// CheckRoster exports checkRoster.
func CheckRoster(r *treev1.Roster) error { return checkRoster(r) }

// ImportOf returns the import that a child proposes for a parent's records.
func ImportOf(r *treev1.Records) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_Import{Import: importOf(r, nil, nil)}}
}

// InterruptRestore proposes all parts of a restore except the last, like a root that dies halfway.
func (n *Node) InterruptRestore(ctx context.Context, saved *catalog.Snapshot) (parts int, err error) {
	records := func(yield func(*catalogv1.Record, error) bool) {
		saved.Records()(func(rec *catalogv1.Record) bool { return yield(rec, nil) })
	}
	var changes []*catalogv1.Change
	for c := range restoreParts(saved, records, nil, n.cfg.Group, &catalogv1.RestoreCatalog{Id: randomID(), Epoch: randomID()}) {
		changes = append(changes, c)
	}
	for _, c := range changes[:len(changes)-1] {
		if _, err := n.leadership.Load().propose(ctx, "test", []*catalogv1.Change{c}); err != nil {
			return 0, err
		}
	}
	return len(changes), nil
}

// PrunableAt returns the revision up to which tombstones could be dropped at a time.
func (n *Node) PrunableAt(now time.Time) uint64 {
	return n.PruneAt(now, maxWaitingTombstones).GetThrough()
}

// PruneAt returns the prune that would be due at a time, if only some tombstones may wait.
func (n *Node) PruneAt(now time.Time, limit int) *catalogv1.Prune {
	prune, _ := n.leadership.Load().planPrune(n.Catalog(), now, limit)
	return prune
}

// TakeSnapshot makes raft take a snapshot.
func (n *Node) TakeSnapshot() error { return n.raft.Load().Snapshot().Error() }

// DetachedReason returns the reason that operators see after a stream to a parent ended with a status. from
// is the parent group.
func DetachedReason(status error, from string) string {
	return detachedReason(fromStream(status), from)
}

// EndOfTerm returns the status with which a root ends its streams after losing its leadership.
func EndOfTerm() error { return toStatus(ErrNotRoot) }

// StoredAddress returns the address of a site in raft's configuration.
func (n *Node) StoredAddress(site string) string {
	if r := n.raft.Load(); r != nil {
		for _, s := range r.GetConfiguration().Configuration().Servers {
			if isServerOf(s, site) {
				return string(s.Address)
			}
		}
	}
	return ""
}

// Verified returns how many records this member has verified since its start.
func (n *Node) Verified() int { return n.trust.verified.Len() }

// VerifiedThrough returns the revision of the member's verifiedMark.
func (n *Node) VerifiedThrough() uint64 {
	n.trust.mark.mu.Lock()
	defer n.trust.mark.mu.Unlock()
	return n.trust.mark.current.Revision
}
