package tree_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// sync fails the test unless the site's catalog becomes current in time.
func (s *site) sync() {
	s.f.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := s.node.Sync(ctx); err != nil {
		s.f.t.Fatalf("%s: %v", s.cfg.Site, err)
	}
}

func TestSync_ShowsAcknowledgedChanges(t *testing.T) { inWorld(t, testSyncShowsAcknowledgedChanges) }

func testSyncShowsAcknowledgedChanges(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	root(t, hq)
	for i := range 60 {
		at, other := hq[i%3], hq[(i+1+i%2)%3]
		tag := fmt.Sprint("v", i)
		at.publish("app", tag, tag)
		if i == 30 { // whichever member is the root then
			r := root(t, hq)
			r.kill()
			r.start()
		}
		other.sync()
		if !other.shows("app", tag, tag) {
			t.Fatalf("%s was acknowledged at %s, and is not visible at %s", tag, at.cfg.Site, other.cfg.Site)
		}
	}
}

// TestSync_NeedsMajority: a root that is cut off stays leader for a while, and does not know
// what the others commit.
func TestSync_NeedsMajority(t *testing.T) { inWorld(t, testSyncNeedsMajority) }

func testSyncNeedsMajority(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	for _, s := range hq {
		// Long enough that it is still the leader during the call.
		s.cfg.Timeouts.Heartbeat, s.cfg.Timeouts.Election, s.cfg.Timeouts.Lease = 3*time.Second, 3*time.Second,
			3*time.Second
	}
	f.start(three...)
	r := root(t, hq)
	r.publish("app", "v1", "1")
	r.sync()
	for _, s := range hq {
		if s != r {
			s.kill()
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	if !r.node.IsRoot() {
		t.Fatal("it gave up its leadership before it was asked")
	}
	if err := r.node.Sync(ctx); !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, tree.ErrNoRoot) {
		t.Errorf("a root without a majority confirmed its leadership: %v", err)
	}
}

// TestSync_AsksNextRoot: the root hangs during the call, and another one is elected.
func TestSync_AsksNextRoot(t *testing.T) { inWorld(t, testSyncAsksNextRoot) }

func testSyncAsksNextRoot(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	r := root(t, hq)
	var me, next *site
	for _, s := range hq {
		if s != r {
			me, next = s, me
		}
	}
	until(t, "all are connected", func() bool {
		return len(me.node.Roster().Members) == 2 && len(r.node.Roster().Members) == 2
	})
	ln, err := f.listen(f.addr(7400))
	if err != nil {
		t.Fatal(err)
	}
	hung := &hungRoot{asked: make(chan struct{}, 10)}
	server := grpc.NewServer()
	treev1.RegisterTreeServiceServer(server, hung)
	served := make(chan struct{})
	go func() { defer close(served); _ = server.Serve(ln) }()
	defer func() { server.Stop(); <-served }()
	f.mu.Lock()
	me.detour = map[string]string{r.cfg.FabricAdvertise: ln.Addr().String()}
	f.mu.Unlock()
	me.cut()

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	done := make(chan error, 1)
	for asked := false; !asked; {
		go func() { done <- me.node.Sync(ctx) }()
		select {
		case <-hung.asked:
			asked = true
		case err := <-done: // on a busy machine, another member may have been elected meanwhile
			if err != nil {
				t.Fatal(err)
			}
			if now := root(t, hq); now != r {
				if _, err := now.node.Lead(ctx, r.cfg.Site); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	if _, err := r.node.Lead(ctx, next.cfg.Site); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Errorf("the next root was not asked: %v", err)
	}
}

// TestSync_AfterASnapshot: a member that restored its state from a snapshot knows its index.
func TestSync_AfterASnapshot(t *testing.T) { inWorld(t, testSyncAfterASnapshot) }

func testSyncAfterASnapshot(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	r := root(t, hq)
	for i := range 10 {
		r.publish("app", fmt.Sprint("v", i), fmt.Sprint(i))
	}
	var me *site
	for _, s := range hq {
		if s != r {
			me = s
		}
	}
	me.sync()
	until(t, "the group's members are in its catalog",
		func() bool { return len(me.node.Catalog().Members()) == 3 })
	me.sync()
	if err := me.node.TakeSnapshot(); err != nil {
		t.Fatal(err)
	}
	if err := me.stop(); err != nil {
		t.Fatal(err)
	}
	me.start()
	me.sync()
	if _, ok := me.node.Catalog().Get(catalog.Ref{Repository: "app", Tag: "v9"}); !ok {
		t.Error("what the snapshot has is not to be seen")
	}
}

// TestSync_OfOneMember writes no entry to the log, because the disk may be full.
func TestSync_OfOneMember(t *testing.T) { inWorld(t, testSyncOfOneMember) }

func testSyncOfOneMember(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"solo"})
	f.start("solo")
	root(t, hq)
	hq[0].publish("app", "v1", "1")
	hq[0].full.Store(true)
	hq[0].sync()
	hq[0].full.Store(false)
}

// TestSync_OfARootFromASnapshot: the last entry of a snapshot may not be a command, and then no other
// member's state ever reports that index.
func TestSync_OfARootFromASnapshot(t *testing.T) { inWorld(t, testSyncOfARootFromASnapshot) }

func testSyncOfARootFromASnapshot(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	r := root(t, hq)
	r.publish("app", "v1", "1")
	until(t, "the group's members are in its catalog",
		func() bool { return len(r.node.Catalog().Members()) == 3 })
	var me *site
	for _, s := range hq {
		if s.sync(); s != r {
			me = s
		}
	}
	if err := r.node.TakeSnapshot(); err != nil {
		t.Fatal(err)
	}
	if err := r.stop(); err != nil {
		t.Fatal(err)
	}
	r.start()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	until(t, r.cfg.Site+" is the root again", func() bool {
		if next := root(t, hq); next != r {
			_, _ = next.node.Lead(ctx, r.cfg.Site) // until it succeeds
		}
		return r.node.IsRoot()
	})
	me.sync()
}
