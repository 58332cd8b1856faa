package tree_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// claimant attaches to a site as the root of a child group.
type claimant struct {
	t      *testing.T
	stream treev1.TreeService_AttachClient
}

func attachAs(t *testing.T, parent *site, group, name string) (*claimant, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	conn, err := parent.dialTest(parent.cfg.FabricAdvertise)
	if err != nil {
		t.Fatal(err)
	}
	c := &claimant{t: t}
	if c.stream, err = treev1.NewTreeServiceClient(conn).Attach(ctx); err != nil {
		t.Fatal(err)
	}
	hello := &treev1.Hello{Group: group, Site: name, Demand: &catalogv1.Scope{
		AnyOf: []*catalogv1.Subscription{{Repositories: []string{"**"}}}}}
	// io.EOF: the parent has ended the stream already, and Recv says why.
	if err := c.stream.Send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Hello{Hello: hello}}); err != nil && !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}
	_, err = c.stream.Recv()
	return c, err
}

func (c *claimant) send(r *treev1.AttachRequest) {
	c.t.Helper()
	if err := c.stream.Send(r); err != nil {
		c.t.Fatal(err)
	}
}

// report reports on a group and its sites, all of which have everything up to a revision.
func (c *claimant) report(group string, revision uint64, sites ...string) {
	c.t.Helper()
	g := &treev1.GroupHealth{Group: group, State: "synced", Root: sites[0]}
	u := &treev1.HealthUpdate{Full: true, Groups: []*treev1.GroupHealth{g}}
	for _, name := range sites {
		g.Sites = append(g.Sites, &catalogv1.GroupSite{Site: name, RegistryType: "oci"})
		u.Sites = append(u.Sites, &treev1.SiteHealth{Site: name, Group: group, State: "synced", Version: "v1",
			Revision: revision, RegistryOk: true})
	}
	c.send(&treev1.AttachRequest{Kind: &treev1.AttachRequest_Health{Health: u}})
}

// sitesOf returns the sites of a group below, as a catalog has them.
func sitesOf(s *site, group string) (names []string) {
	g, _ := s.node.Catalog().Group(group)
	for _, m := range g.GetSites() {
		names = append(names, m.GetSite())
	}
	return names
}

// TestNewcomer_SpeaksOnlyForItself: a site that is not known as one of its group's can't replace the group's
// root. While the root is down it is served, but what it says of the known sites does not count.
func TestNewcomer_SpeaksOnlyForItself(t *testing.T) { inWorld(t, testNewcomerSpeaksOnlyForItself) }

func testNewcomerSpeaksOnlyForItself(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})[0]
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")[0]
	f.start("hq-a", "gd-a")
	gd.node.Report(&treev1.SiteHealth{State: "synced", RegistryOk: true}, nil)
	until(t, "headquarters knows the site", func() bool {
		return slices.Equal(sitesOf(hq, "hq/gd"), []string{"gd-a"}) &&
			siteOf(hq.node.Health(), "gd-a").GetState() == "synced"
	})
	attachments := gd.counter("fanout_tree_attachments_total")
	for range 3 {
		if _, err := attachAs(t, hq, "hq/gd", "gd-x"); status.Code(err) != codes.PermissionDenied {
			t.Errorf("it attached in place of the root: %v", err)
		}
	}
	if n := gd.counter("fanout_tree_attachments_total"); n != attachments {
		t.Errorf("the root attached %v times more", n-attachments)
	}

	gd.kill()
	var x *claimant
	until(t, "the newcomer is served once the root is down", func() bool {
		c, err := attachAs(t, hq, "hq/gd", "gd-x")
		x = c
		return err == nil
	})
	revision := hq.publish("app", "v1", "1")
	x.report("hq/gd", revision, "gd-x", "gd-a")
	until(t, "what it says of itself counts", func() bool {
		return siteOf(hq.node.Health(), "gd-x").GetRevision() == revision
	})
	v := hq.node.Health()
	if s := siteOf(v, "gd-a"); s.GetState() != "unreachable" || s.GetRevision() == revision {
		t.Errorf("it spoke for a site that is down: %v", s)
	}
	if g := groupOf(v, "hq/gd"); g.GetState() != "unreachable" || !has(g.GetReason(), "gd-x") {
		t.Errorf("it spoke for the group: %v", g)
	}
	if got := sitesOf(hq, "hq/gd"); !slices.Equal(got, []string{"gd-a"}) {
		t.Errorf("it changed the group's sites to %v", got)
	}

	// A new root of headquarters has no reports yet, only the catalog.
	hq.kill()
	hq.start()
	until(t, "the newcomer attaches again", func() bool {
		c, err := attachAs(t, hq, "hq/gd", "gd-x")
		x = c
		return err == nil && has(groupOf(hq.node.Health(), "hq/gd").GetReason(), "gd-x")
	})
	if g := groupOf(hq.node.Health(), "hq/gd"); len(g.GetSites()) != 1 || len(g.GetDemand().GetAnyOf()) == 0 {
		t.Errorf("what the group should have is not known any more: %v", g)
	}

	gd.start()
	until(t, "the root is back and has replaced it", func() bool {
		return gd.shows("app", "v1", "1") && groupOf(hq.node.Health(), "hq/gd").GetState() != "unreachable"
	})
	for err := error(nil); err == nil; {
		_, err = x.stream.Recv()
	}
}

// TestNewcomer_TakesOver: if all members were replaced, the new ones speak for the group after a while. Former
// members may still return.
func TestNewcomer_TakesOver(t *testing.T) { inWorld(t, testNewcomerTakesOver) }

func testNewcomerTakesOver(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})[0]
	hq.cfg.Timeouts.Newcomer = 500 * time.Millisecond
	old := f.group("hq/gd", []string{"gd-a"}, "hq-a")[0]
	f.group("hq/gd", []string{"gd-b"}, "hq-a")
	f.start("hq-a", "gd-a")
	known := func(site string) func() bool {
		return func() bool { return slices.Equal(sitesOf(hq, "hq/gd"), []string{site}) }
	}
	until(t, "headquarters knows the site", known("gd-a"))
	old.kill()
	f.start("gd-b")
	until(t, "the new site has replaced the old one", known("gd-b"))
	until(t, "the group is reachable", func() bool {
		return groupOf(hq.node.Health(), "hq/gd").GetState() != "unreachable"
	})
	old.start()
	until(t, "the old site is back", known("gd-a"))
}

// TestNewcomer_NewRoot: a former site may also return if headquarters has another root than when a newcomer took its
// place, and that newcomer is attached.
func TestNewcomer_NewRoot(t *testing.T) { inWorld(t, testNewcomerNewRoot) }

func testNewcomerNewRoot(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	for _, s := range hq {
		s.cfg.Timeouts.Newcomer = 500 * time.Millisecond
	}
	old := f.group("hq/gd", []string{"gd-a"}, three...)[0]
	f.group("hq/gd", []string{"gd-b"}, three...)
	f.start("hq-a", "hq-b", "hq-c", "gd-a")
	speaks := func(site string) func() bool {
		return func() bool {
			v := root(t, hq).node.Health()
			g := groupOf(v, "hq/gd")
			return slices.Equal(sitesOf(root(t, hq), "hq/gd"), []string{site}) && g.GetRoot() == site && !g.GetLost()
		}
	}
	until(t, "headquarters knows the site", speaks("gd-a"))
	old.kill()
	f.start("gd-b")
	until(t, "the new site has replaced the old one", speaks("gd-b"))
	root(t, hq).kill()
	until(t, "the new site is attached to the new root", speaks("gd-b"))
	old.start()
	until(t, "the old site is back", speaks("gd-a"))
}

// TestNewcomer_Restart: a former site may also return if headquarters was restarted since a newcomer took its place, and
// its log no longer has that.
func TestNewcomer_Restart(t *testing.T) { inWorld(t, testNewcomerRestart) }

func testNewcomerRestart(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})[0]
	hq.cfg.Timeouts.Newcomer, hq.cfg.SnapshotBytes = 500*time.Millisecond, 1
	old := f.group("hq/gd", []string{"gd-a"}, "hq-a")[0]
	f.group("hq/gd", []string{"gd-b"}, "hq-a")
	f.start("hq-a", "gd-a")
	speaks := func(site string) func() bool {
		return func() bool {
			return slices.Equal(sitesOf(hq, "hq/gd"), []string{site}) && groupOf(hq.node.Health(), "hq/gd").GetRoot() == site
		}
	}
	until(t, "headquarters knows the site", speaks("gd-a"))
	old.kill()
	f.start("gd-b")
	until(t, "the new site has replaced the old one", speaks("gd-b"))
	snapshots := func() []string {
		found, err := filepath.Glob(filepath.Join(f.dir, hq.cfg.Site, "raft", "snapshots", "*-*-*"))
		if err != nil {
			t.Fatal(err)
		}
		return slices.DeleteFunc(found, func(path string) bool { return filepath.Ext(path) != "" })
	}
	before, n := snapshots(), 0
	until(t, "all snapshots are newer", func() bool {
		hq.publish("app", "v1", fmt.Sprint(n))
		n++
		now := snapshots()
		return len(now) > 1 && !slices.ContainsFunc(now, func(s string) bool { return slices.Contains(before, s) })
	})
	hq.kill()
	hq.start()
	until(t, "the new site is attached again", speaks("gd-b"))
	old.start()
	until(t, "the old site is back", speaks("gd-a"))
}

// TestHealth_OnlyOfOwnSites: a child can't report on a site of another group, also while that is down, nor
// claim a revision that does not exist yet.
func TestHealth_OnlyOfOwnSites(t *testing.T) { inWorld(t, testHealthOnlyOfOwnSites) }

func testHealthOnlyOfOwnSites(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})[0]
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")[0]
	f.start("hq-a", "gd-a")
	gd.node.Report(&treev1.SiteHealth{State: "syncing"}, nil)
	until(t, "headquarters knows the site", func() bool {
		return len(sitesOf(hq, "hq/gd")) == 1 && siteOf(hq.node.Health(), "gd-a").GetState() == "syncing"
	})
	revision := hq.publish("app", "v1", "1")
	gd.kill()
	until(t, "it is down", func() bool {
		return siteOf(hq.node.Health(), "gd-a").GetState() == "unreachable"
	})
	hn, err := attachAs(t, hq, "hq/hn", "hn-a")
	if err != nil {
		t.Fatal(err)
	}
	hn.report("hq/hn", 1<<40, "hn-a", "gd-a")
	until(t, "the report has arrived", func() bool { return len(sitesOf(hq, "hq/hn")) > 0 })
	v := hq.node.Health()
	if s := siteOf(v, "hn-a"); s.GetRevision() != revision {
		t.Errorf("revision %d is believed, and the newest is %d", s.GetRevision(), revision)
	}
	if s := siteOf(v, "gd-a"); s.GetGroup() != "hq/gd" || s.GetState() == "synced" {
		t.Errorf("it spoke for a site of another group: %v", s)
	}
	if got := sitesOf(hq, "hq/hn"); !slices.Equal(got, []string{"hn-a"}) {
		t.Errorf("it calls %v its own", got)
	}
}
