package expiry

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
)

// askedNode counts the searches, and answers each with the same tombstones.
type askedNode struct {
	Node
	machine  *catalog.Machine
	answer   []*catalogv1.Record
	searches int
}

func (n *askedNode) Catalog() *catalog.Snapshot { return n.machine.Snapshot() }

func (n *askedNode) Tombstones(context.Context, map[catalog.Ref]uint64) ([]*catalogv1.Record, error) {
	n.searches++
	return n.answer, nil
}

// TestApplyMissed_Restart: a start searches only if a tombstone may have been missed, or is not applied yet.
func TestApplyMissed_Restart(t *testing.T) { synctest.Test(t, testApplyMissedRestart) }

func testApplyMissedRestart(t *testing.T) {
	s := parttest.New(t, &config.Config{Site: "sz-a", Group: "hq/sz"})
	node := &askedNode{}
	start := func(when string, want int) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		node.searches = 0
		c := &Collector{Node: node, Desired: s.Desired, Refs: s.Refs, Queue: s.Queue, Store: s.Store, Logger: s.Logger}
		if c.applyMissed(ctx); node.searches != want {
			t.Errorf("%s: %d searches, want %d", when, node.searches, want)
		}
	}
	resync := func(epoch, scope string, revision, pruned uint64) {
		t.Helper()
		im := &catalogv1.Import{Resync: "r", End: true, Pruned: pruned,
			Position: &catalogv1.Position{Epoch: epoch, Scope: scope, Revision: revision, Sum: make([]byte, 16)}}
		node.machine = catalog.New()
		change := &catalogv1.Change{Kind: &catalogv1.Change_Import{Import: im}}
		if r := node.machine.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{change}}); r[0].Err != nil {
			t.Fatal(r[0].Err)
		}
	}
	resync("e1", "s1", 10, 5)
	start("at first", 1)
	start("without a change", 0)
	resync("e1", "s1", 20, 10)
	start("after a prune of what it has seen", 0)
	resync("e2", "s1", 20, 10)
	start("in another epoch", 1)
	resync("e2", "s2", 20, 10)
	start("in another scope", 1)

	resync("e2", "s2", 40, 30)
	node.answer = []*catalogv1.Record{{Repository: "app", Tag: "v1", Deleted: true, Revision: 30}}
	if err := s.Store.PutRefState("app:v1", store.RefState{Base: "sha256:a", BaseRevision: 1}); err != nil {
		t.Fatal(err)
	}
	start("after a prune of what it has not seen", 1)
	start("while the tag is not removed", 1)
	node.answer = nil
	start("when the tag is removed", 1)
	start("after that", 0)
}
