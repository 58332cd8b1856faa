package tree

import (
	"io"

	"github.com/hashicorp/raft"
)

// observedFSM wraps an fsm, and reports each state of the catalog to a test. See env.Env.Applied.
type observedFSM struct {
	*fsm
	observe func(index uint64, state any)
}

// observedBy returns the state machine to give to raft. It calls observe with the raft index and the catalog
// after each command and each restored snapshot. If observe is nil, it is f itself.
func (f *fsm) observedBy(observe func(index uint64, state any)) raft.FSM {
	if observe == nil {
		return f
	}
	return observedFSM{f, observe}
}

// Apply implements raft.FSM.
func (f observedFSM) Apply(log *raft.Log) any {
	response := f.fsm.Apply(log)
	f.observe(log.Index, f.snapshot())
	return response
}

// Restore implements raft.FSM.
func (f observedFSM) Restore(r io.ReadCloser) error {
	if err := f.fsm.Restore(r); err != nil {
		return err
	}
	state, index := f.snapshotWithIndex()
	f.observe(index, state)
	return nil
}
