package tree_test

import (
	"maps"
	"net"
	"testing"
)

// moveTo gives a site that is down another raft address, and a fabric address on the same host. Its own file and
// those of some others get the new one.
func (s *site) moveTo(raftAddr string, corrected ...*site) {
	host, _, _ := net.SplitHostPort(raftAddr)
	s.cfg.RaftListen, s.cfg.FabricAdvertise = raftAddr, net.JoinHostPort(host, "7400")
	for _, other := range append(corrected, s) {
		other.cfg.Members = maps.Clone(other.cfg.Members)
		other.cfg.Members[s.cfg.Site] = raftAddr
	}
}

// untilAddressesAreStored waits until all members have the current addresses of all in raft and in the catalog.
func untilAddressesAreStored(t *testing.T, group []*site) {
	t.Helper()
	for _, at := range group {
		for _, s := range group {
			until(t, at.cfg.Site+" has stored the addresses of "+s.cfg.Site, func() bool {
				m := at.node.Catalog().Member(s.cfg.Site)
				return at.node.StoredAddress(s.cfg.Site) == s.cfg.RaftListen &&
					m.GetRaftAddress() == s.cfg.RaftListen && m.GetFabricAddress() == s.cfg.FabricAdvertise
			})
		}
	}
}

func TestAddresses_Change(t *testing.T) {
	t.Parallel()
	for name, move := range map[string]func(f *fabric, hq []*site){
		"all": func(f *fabric, hq []*site) {
			for _, s := range hq {
				s.moveTo(f.addr(7401), hq...)
			}
		},
		"one, in its own file only": func(f *fabric, hq []*site) { hq[0].moveTo(f.addr(7401)) },
		"all, and each file has only one other": func(f *fabric, hq []*site) {
			hq[0].moveTo(f.addr(7401), hq...)
			hq[1].moveTo(f.addr(7401))
			hq[2].moveTo(f.addr(7401))
		},
		"each takes the address of the next": func(_ *fabric, hq []*site) {
			first := hq[0].cfg.RaftListen
			hq[0].moveTo(hq[1].cfg.RaftListen, hq...)
			hq[1].moveTo(hq[2].cfg.RaftListen, hq...)
			hq[2].moveTo(first, hq...)
		},
	} {
		subtestInWorld(t, name, func(t *testing.T) {
			f := newFabric(t)
			hq := f.group("hq", three)
			f.start(three...)
			root(t, hq).publish("app", "v1", "1")
			untilAddressesAreStored(t, hq)
			for _, s := range hq {
				s.kill()
			}
			move(f, hq)
			gd := f.group("hq/gd", []string{"gd-a"}, "hq-b")[0]
			f.start("hq-a", "hq-b", "hq-c", "gd-a")
			root(t, hq).publish("app", "v2", "2")
			untilAddressesAreStored(t, hq)
			until(t, "the child has both", func() bool { return gd.shows("app", "v1", "1") && gd.shows("app", "v2", "2") })
			if got := voters(hq[0]); got != "hq-a hq-b hq-c" {
				t.Errorf("the voters are %q", got)
			}
		})
	}
}

// TestAddresses_GroupOfOneMovesAndGrows: the second member even gets the address that the first had.
func TestAddresses_GroupOfOneMovesAndGrows(t *testing.T) {
	inWorld(t, testAddressesGroupOfOneMovesAndGrows)
}

func testAddressesGroupOfOneMovesAndGrows(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	a, old := hq[0], hq[0].cfg.RaftListen
	a.start()
	root(t, hq).publish("app", "v1", "1")
	a.kill()
	a.moveTo(f.addr(7401))
	a.start()
	untilAddressesAreStored(t, hq)
	b := f.newcomer("hq-b", a, a)
	b.moveTo(old)
	add(t, hq, b)
	b.start()
	until(t, "the second member votes", func() bool { return voters(b) == "hq-a hq-b" && b.shows("app", "v1", "1") })
}
