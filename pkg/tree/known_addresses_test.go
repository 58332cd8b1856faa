package tree_test

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/testing/world"
)

// grow adds members to a group, one at a time. The file of each lists the members of that moment.
func (f *fabric) grow(group []*site, names ...string) []*site {
	for _, name := range names {
		s := f.newcomer(name, group[0], group...)
		add(f.t, group, s)
		s.start()
		until(f.t, name+" has a vote", s.node.CaughtUp)
		group = append(slices.Clip(group), s)
	}
	time.Sleep(time.Second) // for the news to spread
	return group
}

// powerOff ends a site, and lets its addresses drop everything.
func (s *site) powerOff() {
	ip, _, _ := net.SplitHostPort(s.cfg.FabricAdvertise)
	host, _ := s.f.hosts.Load(ip)
	s.f.world.Link(host.(*world.Host).Name, world.Anywhere).Silence()
	s.kill()
}

// replaceFirst adds a member to a group, and removes its first one.
func (f *fabric) replaceFirst(group []*site, name string, end func(*site)) []*site {
	group = f.grow(group, name)
	if err := remove(f.t, group, group[0].cfg.Site); err != nil {
		f.t.Fatal(err)
	}
	end(group[0])
	return group[1:]
}

// follows publishes a tag at headquarters, and waits until the site has it.
func (s *site) follows(hq []*site, tag string) {
	s.f.t.Helper()
	root(s.f.t, hq).publish("app", tag, tag)
	until(s.f.t, s.cfg.Site+" has "+tag, func() bool { return s.shows("app", tag, tag) })
}

func TestKnown_ParentReplacesAllMachines(t *testing.T) {
	for name, end := range map[string]func(*site){
		"refusing": (*site).kill, "silent": (*site).powerOff, "still running": func(*site) {},
	} {
		subtestInWorld(t, name, func(t *testing.T) {
			f := newFabric(t)
			hq := f.group("hq", []string{"hq-a"})
			gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")[0]
			f.start("hq-a", "gd-a")
			for _, next := range []string{"hq-b", "hq-c"} {
				hq = f.replaceFirst(hq, next, end)
				gd.follows(hq, next)
			}
			until(t, "removed members are forgotten", func() bool {
				return slices.Equal(gd.node.Above().Learned(), []string{hq[0].cfg.FabricAdvertise})
			})
			gd.kill()
			began := time.Now()
			gd.start()
			gd.follows(hq, "restarted")
			if took := time.Since(began); took >= gd.cfg.Timeouts.Call {
				t.Errorf("the configured address has delayed the others by %s", took)
			}
		})
	}
}

func TestKnown_LaterMemberLeads(t *testing.T) { inWorld(t, testKnownLaterMemberLeads) }

func testKnownLaterMemberLeads(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")
	gd[0].cfg.Timeouts.Silence = 2 * timeout // silence alone does not end its stream
	f.start("hq-a", "gd-a")
	hq = f.grow(hq, "hq-b", "hq-c")
	hq[0].powerOff()
	gd[0].follows(hq, "v1")
	gd = f.replaceFirst(gd, "gd-b", (*site).kill)
	gd[0].follows(hq, "v2")
}

func TestKnown_SilentAddressesDelayNothing(t *testing.T) {
	inWorld(t, testKnownSilentAddressesDelayNothing)
}

func testKnownSilentAddressesDelayNothing(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	gd := f.group("hq/gd", []string{"gd-a"})[0]
	gd.behindNAT(hq, root(t, hq))
	for _, s := range hq {
		private := newMute(t, f, s.cfg.FabricAdvertise)
		private.hang()
		gd.detour[s.cfg.FabricAdvertise] = private.addr
	}
	gd.start()
	until(t, "it knows the members without a forwarded port", func() bool { return len(gd.node.Above().Learned()) == 2 })
	began := time.Now()
	gd.cut()
	gd.follows(hq, "v1")
	if took := time.Since(began); took >= gd.cfg.Timeouts.Stream {
		t.Errorf("it took %s to attach again", took)
	}
}

func TestKnown_FallbackParent(t *testing.T) { inWorld(t, testKnownFallbackParent) }

func testKnownFallbackParent(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")
	sz := f.group("hq/gd/sz", []string{"sz-a"}, "gd-a")[0]
	sz.cfg.FallbackParents = []string{hq[0].cfg.FabricAdvertise}
	f.start("hq-a", "gd-a", "sz-a")
	hq = f.replaceFirst(hq, "hq-b", (*site).powerOff)
	gd = f.replaceFirst(gd, "gd-b", (*site).powerOff)
	gd[0].kill()
	sz.follows(hq, "v1")
	gd[0].start()
	until(t, "the city returns", func() bool { return sz.node.Roster().Parent == "hq/gd" })
}

// The file of a group's first member lists only itself.
func TestKnown_FirstMemberLosesItsData(t *testing.T) { inWorld(t, testKnownFirstMemberLosesItsData) }

func testKnownFirstMemberLosesItsData(t *testing.T) {
	f := newFabric(t)
	a := f.group("hq", []string{"hq-a"})[0]
	a.cfg.PeersDir = f.dir
	a.start()
	hq := f.grow([]*site{a}, "hq-b", "hq-c")
	for _, s := range hq {
		s.kill()
	}
	a.wipe()
	a.start()
	file := filepath.Join(f.dir, "peers-hq-a.json")
	until(t, "it founds no second group", func() bool { return has(a.node.Waiting(), file) })
	f.start("hq-b", "hq-c")
	a.follows(hq[1:], "v1")

	a.kill()
	a.wipe()
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	a.start()
	until(t, "without the file, it joins or reports its second group", func() bool {
		return a.shows("app", "v1", "v1") || has(a.node.Estranged(), "second group")
	})
}

func TestCallers_MemberKnowsOnlyFormerMembers(t *testing.T) {
	for name, lose := range map[string]func(*site){"it was away": func(*site) {}, "it has lost its data": (*site).wipe} {
		subtestInWorld(t, name, func(t *testing.T) {
			f := newFabric(t)
			hq := f.group("hq", three)
			f.start(three...)
			away := hq[2]
			away.follows(hq, "v1")
			away.kill()
			lose(away)
			hq = f.replaceFirst(hq[:2], "hq-d", (*site).kill)
			hq = f.replaceFirst(hq, "hq-e", (*site).kill)
			away.start()
			away.follows(hq, "v2")
			until(t, "it has a vote", away.node.CaughtUp)
		})
	}
}
