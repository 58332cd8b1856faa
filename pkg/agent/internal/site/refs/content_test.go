package refs

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// TestRepairs: a repair survives a restart, and damage that is found during a repair is repaired, too.
func TestRepairs(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.must(f.RequestRepair(v1))
	f.restart(nil)
	first := f.RepairNumber(v1)
	if first == 0 || f.RepairNumber(v2) != 0 || f.queue.Idle() {
		t.Fatal("the repair was not queued again after a restart")
	}
	f.must(f.RequestRepair(v1))
	if f.must(f.CloseRepair(v1, first)); !f.IsIncomplete(v1, "") {
		t.Fatal("the later damage is forgotten")
	}
	f.must(f.CloseRepair(v1, f.RepairNumber(v1)))
	if f.restart(nil); f.RepairNumber(v1) != 0 {
		t.Fatal("a repaired ref stays")
	}
}

// TestLacking: an image without its foreign layers is not reported as synced, and is tried again later.
func TestLacking(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		digest := f.record(v1).GetTarget().GetDigest()
		f.SetMissingLayers(v1, digest, &transfer.OlderVersionError{Site: "gd-a", What: transfer.ForeignLayers})
		f.must(f.MarkDelivered(f.record(v1), time.Now()))
		if p := f.Pending(v1); p.GetState() != Accepted || f.IsIncomplete(v1, digest) {
			t.Errorf("at first: %v", p)
		}
		if key, _ := f.queue.Next(t.Context()); key != queue.KeyOf(v1) || !f.IsIncomplete(v1, digest) {
			t.Errorf("later, %v is queued", key)
		}
	})
}
