package tree_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestAccess_ReachesAllGroups: headquarters' table reaches each group, through one that itself can't store it
// yet, because it has a member of the first release.
func TestAccess_ReachesAllGroups(t *testing.T) { inWorld(t, testAccessReachesAllGroups) }

func testAccessReachesAllGroups(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")
	fs := f.group("hq/gd/fs", []string{"fs-a"}, "gd-a")
	gd[0].old = true
	f.start("hq-a", "gd-a", "fs-a")
	founded(t, hq[0])
	set := func(s *site, role string) error {
		_, err := s.node.Propose(t.Context(), "alice", &catalogv1.Change{Kind: &catalogv1.Change_SetAccess{
			SetAccess: &catalogv1.SetAccess{Access: &catalogv1.Access{Bindings: []*catalogv1.AccessBinding{
				{Role: role, Users: []string{"alice"}}}, People: []*catalogv1.Person{{Names: []string{"carol"}}}}}}})
		return err
	}
	knows := func(s *site, role string, version uint64) {
		t.Helper()
		until(t, s.cfg.Site+" knows who is "+role, func() bool {
			a := s.node.Catalog().Access()
			return a.GetVersion() == version && a.GetBindings()[0].GetRole() == role
		})
	}
	level(t, hq, catalog.FeatureLevel)
	if err := set(hq[0], "admin"); err != nil {
		t.Fatal(err)
	}
	knows(hq[0], "admin", 1)
	level(t, fs, catalog.FeatureLevel)
	if a := gd[0].node.Catalog().Access(); a != nil {
		t.Errorf("a group at level 0 stored %v", a)
	}
	if err := set(gd[0], "admin"); !errors.Is(err, tree.ErrRefused) {
		t.Errorf("at level 0: %v", err)
	}
	gd[0].upgrade()
	knows(gd[0], "admin", 1)
	knows(fs[0], "admin", 1)
	if err := set(hq[0], "viewer"); err != nil {
		t.Fatal(err)
	}
	knows(fs[0], "viewer", 2)
	fs[0].kill()
	fs[0].start()
	knows(fs[0], "viewer", 2)
	for s, want := range map[*site]int{hq[0]: 1, gd[0]: 0, fs[0]: 0} {
		if got := s.node.Catalog().Access().GetPeople(); len(got) != want {
			t.Errorf("%s has the people %v", s.cfg.Site, got)
		}
	}
}

// TestAccess_ComesBeforeRecords: a new group has the table with its budgets before it has anything to fetch, although
// its level rises only when its last member has answered.
func TestAccess_ComesBeforeRecords(t *testing.T) { inWorld(t, testAccessComesBeforeRecords) }

func testAccessComesBeforeRecords(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a", "gd-b", "gd-c"}, "hq-a")
	f.start("hq-a")
	founded(t, hq[0])
	level(t, hq, catalog.FeatureLevel)
	hq[0].publish("app", "v1", "one")
	_, err := hq[0].node.Propose(t.Context(), "alice", &catalogv1.Change{Kind: &catalogv1.Change_SetAccess{
		SetAccess: &catalogv1.SetAccess{Access: &catalogv1.Access{
			Bindings: []*catalogv1.AccessBinding{{Role: "admin", Users: []string{"alice"}}}}}}})
	if err != nil {
		t.Fatal(err)
	}

	f.start("gd-a", "gd-b", "gd-c")
	leader := root(t, gd)
	until(t, "the record arrives", func() bool { return leader.shows("app", "v1", "one") })
	if leader.node.Catalog().Access() == nil {
		t.Error("the group has a record, but not the access table")
	}
}

// TestAccess_Grants: a city that subscribes to everything gets what headquarters grants, and so does the
// province between.
func TestAccess_Grants(t *testing.T) { inWorld(t, testAccessGrants) }

func testAccessGrants(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})[0]
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")[0]
	fs := f.group("hq/gd/fs", []string{"fs-a"}, "gd-a")[0]
	f.start("hq-a", "gd-a", "fs-a")
	founded(t, hq)
	level(t, []*site{hq, gd, fs}, catalog.FeatureLevel)
	grant := func(grants ...*catalogv1.Grant) {
		t.Helper()
		results, err := hq.node.Propose(t.Context(), "alice", &catalogv1.Change{Kind: &catalogv1.Change_SetAccess{
			SetAccess: &catalogv1.SetAccess{Access: &catalogv1.Access{Grants: grants}}}})
		if err != nil || results[0].Err != nil {
			t.Fatal(err, results)
		}
	}
	all := []string{"app/web", "secret/plans", "tools/make"}
	has := func(s *site, want ...string) {
		t.Helper()
		until(t, fmt.Sprint(s.cfg.Site, " has ", want), func() bool {
			var got []string
			for _, repo := range all {
				if s.shows(repo, "v1", "1") {
					got = append(got, repo)
				}
			}
			return slices.Equal(got, want)
		})
	}
	grant(&catalogv1.Grant{Groups: []string{"hq/gd/**"}, Repositories: []string{"app/**"}})
	for _, repo := range all {
		hq.publish(repo, "v1", "1")
	}
	has(gd, "app/web")
	has(fs, "app/web")
	grant(&catalogv1.Grant{Groups: []string{"hq/gd"}, Repositories: []string{"app/**"}},
		&catalogv1.Grant{Groups: []string{"hq/gd/fs"}, Repositories: []string{"tools/*"}})
	has(fs, "tools/make")
	has(gd, "app/web", "tools/make") // it passes on what the city gets
	grant()
	has(gd, all...)
	has(fs, all...)
}
