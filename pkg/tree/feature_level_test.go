package tree_test

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protodelim"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// level waits until a group's members are at a feature level.
func level(t *testing.T, sites []*site, want uint32) {
	t.Helper()
	for _, s := range sites {
		until(t, s.cfg.Site+" is at the level", func() bool {
			return s.node == nil || s.node.Catalog().Level() == want
		})
	}
}

// upgrade restarts a site with the current version.
func (s *site) upgrade() {
	s.f.t.Helper()
	s.kill()
	s.old = false
	s.start()
}

func TestLevel_GroupOfOneHasItsOwnAtOnce(t *testing.T) {
	inWorld(t, testLevelGroupOfOneHasItsOwnAtOnce)
}

func testLevelGroupOfOneHasItsOwnAtOnce(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"solo"})
	hq[0].old = true
	f.start("solo")
	hq[0].publish("app", "v1", "1")
	if got := hq[0].node.Catalog().Level(); got != 0 {
		t.Fatalf("level %d with the first release alone", got)
	}
	hq[0].upgrade()
	level(t, hq, catalog.FeatureLevel)
	if got := hq[0].counter("fanout_tree_feature_level"); got != catalog.FeatureLevel {
		t.Errorf("the metric is %v", got)
	}
	hq[0].publish("app", "v1", "2")
}

// TestLevel_FollowsTheOldestMember upgrades a group member by member. The level rises with the last one, even
// if a member is down, and stays after elections, restarts and snapshots.
func TestLevel_FollowsTheOldestMember(t *testing.T) { inWorld(t, testLevelFollowsTheOldestMember) }

func testLevelFollowsTheOldestMember(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	for _, s := range hq {
		s.old = true
	}
	f.start(three...)
	entered := func(s *site, want uint32) {
		t.Helper()
		until(t, "the group knows the level of "+s.cfg.Site, func() bool {
			m := root(t, hq).node.Catalog().Member(s.cfg.Site)
			return m.GetIncarnation() != "" && m.GetLevel() == want
		})
	}
	for _, s := range hq {
		entered(s, 0)
	}
	hq[0].upgrade()
	entered(hq[0], catalog.FeatureLevel)
	hq[1].upgrade()
	entered(hq[1], catalog.FeatureLevel)
	hq[2].kill() // its last reported level counts
	hq[0].publish("app", "v1", "1")
	if got := root(t, hq).node.Catalog().Level(); got != 0 {
		t.Fatalf("level %d while %s is of the first release", got, hq[2].cfg.Site)
	}
	hq[2].old = false
	hq[2].start()
	level(t, hq, catalog.FeatureLevel)

	r := root(t, hq)
	r.kill()
	level(t, hq, catalog.FeatureLevel)
	r.start()
	for _, s := range hq {
		s.publish("app", s.cfg.Site, "2")
		if err := s.node.TakeSnapshot(); err != nil {
			t.Fatal(err)
		}
	}
	for _, s := range hq {
		s.kill()
	}
	f.start(three...)
	level(t, hq, catalog.FeatureLevel)
}

// TestLevel_RefusesMembersThatAreTooOld: a joining member, and one that was replaced by an older version, are
// refused. Both can continue after an upgrade.
func TestLevel_RefusesMembersThatAreTooOld(t *testing.T) {
	inWorld(t, testLevelRefusesMembersThatAreTooOld)
}

func testLevelRefusesMembersThatAreTooOld(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	level(t, hq, catalog.FeatureLevel)

	r := root(t, hq)
	var back *site
	for _, s := range hq {
		if s != r {
			back = s
		}
	}
	back.kill()
	back.old = true
	back.start()
	until(t, "the group reports why it can't follow", func() bool {
		h := siteOf(root(t, hq).node.Health(), back.cfg.Site)
		return h.GetState() == "unreachable" && has(h.GetReason(), "too old")
	})
	r.publish("app", "v1", "1")
	back.upgrade()
	until(t, "it follows again", func() bool {
		return siteOf(root(t, hq).node.Health(), back.cfg.Site).GetState() != "unreachable"
	})
	until(t, "it has what came meanwhile", func() bool { return back.shows("app", "v1", "1") })

	late := f.newcomer("late", r, hq...)
	late.old = true
	add(t, hq, late)
	late.start()
	until(t, "it shows why it cannot join", func() bool { return has(late.node.Waiting(), "too old") })
	late.upgrade()
	until(t, "it has joined", func() bool { return late.shows("app", "v1", "1") })
}

// TestLevel_LateRequest: a request that a member sent before its upgrade arrives after it. The member still counts as
// reachable.
func TestLevel_LateRequest(t *testing.T) { inWorld(t, testLevelLateRequest) }

func testLevelLateRequest(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	level(t, hq, catalog.FeatureLevel)
	r := root(t, hq)
	member := hq[slices.IndexFunc(hq, func(s *site) bool { return s != r })]
	reachable := func() bool {
		h := siteOf(r.node.Health(), member.cfg.Site)
		return h != nil && h.GetState() != "unreachable"
	}
	until(t, "it follows", reachable)

	conn, err := member.dial(t.Context(), r.cfg.FabricAdvertise)
	if err != nil {
		t.Fatal(err)
	}
	stream, err := treev1.NewTreeServiceClient(conn).Follow(t.Context())
	if err == nil {
		err = stream.Send(&treev1.FollowRequest{Member: &catalogv1.Member{Site: member.cfg.Site}})
	}
	if err == nil {
		_, err = stream.Recv()
	}
	if err == nil || !has(err.Error(), "too old") {
		t.Fatalf("the request was answered with %v", err)
	}
	if !reachable() {
		t.Error("the member counts as unreachable")
	}
}

// TestRun_EndsAtNewerSnapshot: raft alone would request the same snapshot forever.
func TestRun_EndsAtNewerSnapshot(t *testing.T) { inWorld(t, testRunEndsAtNewerSnapshot) }

func testRunEndsAtNewerSnapshot(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"solo"})
	f.start("solo")
	root(t, hq)
	var b bytes.Buffer
	header := &catalogv1.SnapshotHeader{Format: 2, Level: catalog.FeatureLevel + 1,
		Position: &catalogv1.Position{}}
	if _, err := protodelim.MarshalTo(&b, &catalogv1.SnapshotItem{
		Kind: &catalogv1.SnapshotItem_Header{Header: header}}); err != nil {
		t.Fatal(err)
	}
	if err := hq[0].node.InstallSnapshot(&b); err != nil {
		t.Error(err)
	}
	if err := <-hq[0].done; !errors.Is(err, tree.ErrBroken) || !errors.Is(err, catalog.ErrNewer) {
		t.Errorf("Run ended with %v", err)
	}
	hq[0].done <- nil
}
