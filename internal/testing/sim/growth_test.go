package sim

import (
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// A group that grows begins with one member, its founder. The groups below join then, so their files name nobody else.
// The founder is a witness, and is none of the group's sites, since it is gone before the schedule begins.

// drawGrowth chooses the parents that grow. Only secured trees do, since only those can be installed with 'join'.
func (s *sim) drawGrowth(r *rand.Rand) {
	for _, g := range s.groups {
		isLargeParent := len(g.children) > 0 && len(g.sites) == 3
		if s.secured() && isLargeParent && r.IntN(4) > 0 {
			s.addFounder(g)
		}
	}
}

func (s *sim) addFounder(g *group) {
	name := path.Base(g.path) + "-first"
	g.founder = &site{s: s, name: name, group: g, host: s.world.Host(name, g.path)}
	s.founders = append(s.founders, g.founder)
}

// configuredMembers returns the members that the site's file lists: those that were there when it joined.
func (t *site) configuredMembers() []*site {
	g := t.group
	if t.standby {
		return append(slices.Clone(t.s.hq().sites), t)
	}
	if g.founder == nil || g.rebuilt {
		return g.sites
	}
	return append([]*site{g.founder}, g.sites[:slices.Index(g.sites, t)+1]...)
}

// grow waits until the groups below have attached to this founder, and then adds the other members.
func (t *site) grow() {
	s, founder := t.s, t.alone()
	for _, child := range t.group.children {
		s.until(child.path+" has attached to "+t.name, func() error {
			_, attached := t.running().supervisor.Agent().Node.Catalog().Group(child.path)
			return unless(attached, "it has not")
		})
	}
	for _, member := range t.group.sites {
		s.command(t.group, "add "+member.name, func() error {
			_, err := ask(founder, (*process).AddMember,
				&adminv1.AddMemberRequest{Site: member.name, RaftAddress: member.host.Addr(raftPort)})
			return err
		})
		s.until(member.name+" has a vote", func() error { _, err := member.voterID(); return err })
	}
	s.say("%s has grown", t.group.path)
}

// alone returns a group in which ask calls only this site.
func (t *site) alone() *group { return &group{sites: []*site{t}} }

// loseFounders destroys the first machine of each group that has grown. A push must arrive before anybody removes it.
func (s *sim) loseFounders(r *rand.Rand) {
	if len(s.founders) == 0 {
		return
	}
	for _, t := range s.founders {
		defer s.disturb(t.group)()
		t.crash(r.IntN(2) == 0)
	}
	f := s.ref("app/grown:v1")
	s.publish(r, f, s.newImage(r, f, 1<<10))
	s.until("the push has arrived without the first members", s.equal)
	for _, t := range s.founders {
		s.command(t.group, "remove "+t.name, func() error {
			_, err := ask(t.group, (*process).RemoveMember, &adminv1.RemoveMemberRequest{Site: t.name})
			return err
		})
	}
	s.until("headquarters lists no first member", s.listsNoFounder)
	s.converge()
}

func (s *sim) listsNoFounder() error {
	trees, err := ask(s.hq(), all((*process).Tree), &adminv1.TreeRequest{})
	if err != nil {
		return err
	}
	for _, g := range trees[0].GetGroups() {
		for _, m := range g.GetMembers() {
			if slices.Contains(s.founders, s.site(m.GetSite())) {
				return fmt.Errorf("%s is %q", m.GetSite(), m.GetState())
			}
		}
	}
	return nil
}

// TestGrownParent: the file of a province names only the lost first member of headquarters, and that of the second
// member names no other. Both then lose their data.
func TestGrownParent(t *testing.T) {
	scenario(t, func(s *sim) {
		s.certificates = 4 * time.Minute
		hq := s.addGroup(nil, "hq", groupSpec{registries: 2, witness: true})
		north := s.addGroup(hq, "north", groupSpec{registries: 1})
		s.addFounder(hq)
		s.start()
		r, web := rand.New(rand.NewPCG(1, 1)), s.ref("app/web:v1")
		s.loseFounders(r)
		north.sites[0].lose(wholeDataDir, false, 0)
		hq.sites[0].lose(wholeDataDir, false, 0)
		s.publish(r, web, s.newImage(r, web, 1<<10))
		s.converge()
	})
}
