package tree_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// clone returns a copy of a site that is down, with its disk and with other addresses.
func (s *site) clone() *site {
	f := s.f
	f.t.Helper()
	c := &site{f: f, cfg: s.cfg, incarnation: s.incarnation, disk: s.cfg.Site + "-copy"}
	if err := os.CopyFS(filepath.Join(f.dir, c.disk), os.DirFS(filepath.Join(f.dir, s.cfg.Site))); err != nil {
		f.t.Fatal(err)
	}
	c.moveTo(f.addr(7401))
	f.sites[c.disk] = c
	return c
}

// startSynced starts sites that report that they have revision 1.
func startSynced(sites ...*site) {
	for _, s := range sites {
		s.start()
		s.node.Report(&treev1.SiteHealth{State: "synced", Revision: 1, RegistryOk: true}, nil)
	}
}

// untilCounted waits until the root of headquarters has the reports of some sites.
func untilCounted(t *testing.T, hq []*site, sites ...*site) {
	t.Helper()
	for _, s := range sites {
		until(t, s.cfg.Site+" counts", func() bool {
			h := siteOf(root(t, hq).node.Health(), s.cfg.Site)
			return h.GetState() == "synced" && h.GetRevision() == 1
		})
	}
}

// untilCloned waits until the root of headquarters names two addresses for a site, and counts nothing there.
func untilCloned(t *testing.T, hq []*site, site, x, y string) {
	t.Helper()
	until(t, site+" is reported as cloned", func() bool {
		h := siteOf(root(t, hq).node.Health(), site)
		return h.GetCloned() && has(h.GetReason(), x) && has(h.GetReason(), y) && h.GetState() == "degraded" &&
			h.GetRevision() == 0
	})
}

func TestClone_OfAGroupBelow(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"gd-a", "sz-a"} {
		subtestInWorld(t, name, func(t *testing.T) {
			f := newFabric(t)
			hq := f.group("hq", []string{"hq-a"})
			gd, sz := f.group("hq/gd", []string{"gd-a"}, "hq-a")[0], f.group("hq/gd/sz", []string{"sz-a"}, "gd-a")[0]
			startSynced(hq[0])
			root(t, hq).publish("app", "v1", "1")
			startSynced(gd, sz)
			untilCounted(t, hq, gd, sz)
			s := f.sites[name]
			s.kill()
			c := s.clone()
			startSynced(s)
			untilCounted(t, hq, gd, sz)
			startSynced(c)
			untilCloned(t, hq, name, s.cfg.FabricAdvertise, c.cfg.FabricAdvertise)
			root(t, hq).publish("app", "v2", "2")
			for _, each := range []*site{s, c} {
				until(t, "both get records, and know of each other", func() bool {
					return each.shows("app", "v2", "2") && has(each.node.Roster().Cloned, c.cfg.FabricAdvertise)
				})
			}
			untilCounted(t, hq, slices.DeleteFunc([]*site{gd, sz}, func(other *site) bool { return other == s })...)
			c.kill()
			untilCounted(t, hq, gd, sz)
			until(t, "the original knows that it is alone", func() bool { return s.node.Roster().Cloned == "" })
		})
	}
}

// TestClone_OfAMember: the copy does not take the place of the original until that is gone.
func TestClone_OfAMember(t *testing.T) {
	t.Parallel()
	for _, leads := range []bool{false, true} {
		subtestInWorld(t, map[bool]string{false: "follower", true: "root"}[leads], func(t *testing.T) {
			f := newFabric(t)
			hq := f.group("hq", three)
			for _, s := range hq {
				s.cfg.Timeouts.Stream, s.cfg.Timeouts.Grace = s.cfg.Timeouts.Call/5, s.cfg.Timeouts.Call // for a busy machine
			}
			startSynced(hq...)
			root(t, hq).publish("app", "v1", "1")
			untilCounted(t, hq, hq...)
			s := hq[2]
			s.kill()
			c := s.clone()
			startSynced(s)
			untilCounted(t, hq, hq...)
			until(t, "the right member leads", func() bool {
				want := map[bool]*site{false: hq[0], true: s}[leads]
				_, _ = root(t, hq).node.Lead(t.Context(), want.cfg.Site) // the result is checked
				return want.node.IsRoot()
			})
			startSynced(c)
			untilCloned(t, hq, "hq-c", s.cfg.RaftListen, c.cfg.RaftListen)
			until(t, "the copy says why it is refused", func() bool { return has(c.node.Waiting(), "two agents claim") })
			root(t, hq).publish("app", "v2", "2")
			until(t, "the original gets records", func() bool { return s.shows("app", "v2", "2") })
			if got := hq[0].node.StoredAddress("hq-c"); got != s.cfg.RaftListen || c.shows("app", "v2", "2") {
				t.Errorf("the copy has taken the place of the original, whose address is now %s", got)
			}
			s.kill()
			hq[2] = c
			untilAddressesAreStored(t, hq)
			untilCounted(t, hq, hq...)
		})
	}
}

// TestClone_NeedsTwoLiveStreams: streams that were replaced may stay open and deliver old messages, as after a restart,
// a move or an election behind a slow link. That is no clone. Two roots that both keep answering are one.
func TestClone_NeedsTwoLiveStreams(t *testing.T) { inWorld(t, testCloneNeedsTwoLiveStreams) }

func testCloneNeedsTwoLiveStreams(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	hq[0].cfg.Timeouts.Silence, hq[0].cfg.Timeouts.Call = timeout, timeout
	hq[0].start()
	founded(t, root(t, hq))
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	conn, err := hq[0].dial(ctx, hq[0].cfg.FabricAdvertise)
	if err != nil {
		t.Fatal(err)
	}
	type agent = treev1.TreeService_AttachClient
	next := func(a agent) *treev1.Heartbeat {
		for {
			resp, err := a.Recv()
			if err != nil {
				t.Fatal(err)
			}
			if h := resp.GetHeartbeat(); h != nil {
				return h
			}
		}
	}
	confirm := func(a agent, h *treev1.Heartbeat) {
		if err := a.Send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Ack{
			Ack: &treev1.Ack{Heartbeat: h.GetNumber()}}}); err != nil {
			t.Fatal(err)
		}
	}
	attach := func(site, addr string) agent {
		a, err := treev1.NewTreeServiceClient(conn).Attach(ctx)
		if err == nil {
			err = a.Send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Hello{Hello: &treev1.Hello{
				Group: "hq/gd", Site: site, Stream: addr, FabricAddress: addr}}})
		}
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	ended := attach("gd-a", "before:7400")
	old := next(ended)
	moved := attach("gd-a", "after:7400")
	for range 3 {
		h := next(moved)
		if h.GetCloned() != "" {
			t.Fatalf("after a move: %s", h.GetCloned())
		}
		confirm(moved, h)
		confirm(ended, old)
	}
	elected := attach("gd-b", "other:7400")
	for round := 0; ; round++ {
		h := next(elected)
		if h.GetCloned() != "" {
			if round < 5 || !has(h.GetCloned(), "gd-a at after:7400 and gd-b at other:7400") {
				t.Errorf("after %d heartbeats: %s", round, h.GetCloned())
			}
			return
		}
		confirm(elected, h)
		confirm(moved, next(moved))
	}
}
