package integration

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/remote"
	"golang.org/x/sync/errgroup"
)

// TestMassDeletionWaitsForApproval_Long: most tags disappear from a registry of headquarters, once while its agent
// runs and once while it is down. Other sites keep them until a person approves the deletions.
func TestMassDeletionWaitsForApproval_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	const policy, often = "publish: {deletes: propagate}\n", "sweep: {interval: 2s}\n"
	sites := start(t, spec{name: "hq-a", group: "hq", extra: policy + often, registry: true}, spec{name: "hq-b", group: "hq", extra: policy + often},
		spec{name: "hq-c", group: "hq", extra: policy + often}, spec{name: "gd-a", group: "hq/gd", extra: often})
	hq := sites["hq-a"]
	const all, lost = 60, 40
	img := image(t, 1<<12, 1)
	ref := func(i int) string { return fmt.Sprintf("app/r%d:v%d", i%3, i) }
	var digest string
	for i := range all {
		digest = push(t, hq, ref(i), img)
	}
	showsAll := func(s *site, from int) {
		t.Helper()
		for i := from; i < all; i++ {
			eventually(t, s.name+" shows "+ref(i), func() error { return checkServes(t, s, ref(i), digest) })
		}
	}
	showsAll(sites["gd-a"], 0)
	showsAll(sites["hq-b"], 0)
	remove := func(from, to int) {
		t.Helper()
		var g errgroup.Group // at once, since a few deletions now and then are carried out
		for i := from; i < to; i++ {
			g.Go(func() error { return remote.Delete(reference(t, hq, ref(i))) })
		}
		if err := g.Wait(); err != nil {
			t.Fatal(err)
		}
	}
	held := func(want int) {
		t.Helper()
		eventually(t, fmt.Sprintf("%d deletions are held", want), func() error {
			if n := hq.heldDeletions(); n != want {
				return fmt.Errorf("%d are held", n)
			}
			return nil
		})
	}
	remove(0, lost)
	held(lost)
	// By now, each agent has checked its registry.
	for _, s := range []*site{hq, sites["hq-b"], sites["gd-a"]} {
		s.kill()
		s.start()
		s.waitReady()
	}
	eventually(t, "the tree says so", func() error {
		out, _ := sites["hq-b"].ctl("tree")
		if !strings.Contains(string(out), fmt.Sprintf("deletions here that wait for approval: %d", lost)) {
			return errors.New(string(out))
		}
		return nil
	})
	if out, _ := sites["hq-b"].ctl("status", "-o", "json"); strings.Contains(string(out), `"degraded"`) {
		t.Errorf("the deletions are also listed as a failure of their site:\n%s", out)
	}
	showsAll(sites["gd-a"], 0)
	showsAll(sites["hq-b"], 0)
	for i := range lost {
		if err := checkGone(t, hq, ref(i)); err != nil {
			t.Error(err)
		}
	}
	var where struct {
		Sites []struct{ Site, State, Reason string }
	}
	sites["hq-c"].ctlJSON(&where, "where", ref(0))
	for _, s := range where.Sites {
		if (s.State == "held") != (s.Site == "hq-a") || s.Site == "hq-a" && !strings.Contains(s.Reason, "deletions list") {
			t.Errorf("where says %+v", s)
		}
	}

	// A tag that is pushed again is no longer held.
	push(t, hq, ref(0), img)
	held(lost - 1)
	// Ten approved deletions are carried out everywhere, and no others.
	var resolved struct{ Settled, Changed int }
	allowed := []string{"deletions", "allow"}
	for i := 1; i <= 10; i++ {
		allowed = append(allowed, ref(i))
	}
	sites["hq-c"].ctlJSON(&resolved, allowed...)
	if resolved.Settled != 10 || resolved.Changed != 0 {
		t.Errorf("allow said %+v", resolved)
	}
	for i := 1; i <= 10; i++ {
		for _, s := range []string{"hq-b", "gd-a"} {
			eventually(t, ref(i)+" goes at "+s, func() error { return checkGone(t, sites[s], ref(i)) })
		}
	}
	held(lost - 11)
	showsAll(sites["gd-a"], 11)
	// The other tags are restored.
	sites["hq-b"].ctlJSON(&resolved, "deletions", "restore", "--all")
	if resolved.Settled != lost-11 {
		t.Errorf("restore said %+v", resolved)
	}
	showsAll(hq, 11)
	held(0)
	showsAll(sites["gd-a"], 11)
	eventually(t, "nothing waits", func() error {
		var d deletions
		if hq.ctlJSON(&d, "deletions"); len(d.Deletions) > 0 {
			return fmt.Errorf("%+v", d)
		}
		return nil
	})

	// Many tags also disappear while the agent is down. All remaining deletions are approved.
	hq.kill()
	remove(11, 50)
	hq.start()
	hq.waitReady()
	held(39)
	showsAll(sites["gd-a"], 11)
	hq.ctlJSON(&resolved, "deletions", "allow", "--all")
	for i := 11; i < 50; i++ {
		eventually(t, ref(i)+" goes", func() error { return checkGone(t, sites["gd-a"], ref(i)) })
	}
	showsAll(sites["gd-a"], 50)
	showsAll(hq, 50)
}

// TestDeletionsOfARemovedSite: deletions that are held at a site are no longer listed after the site was
// removed from its group, and what it had lost stays published.
func TestDeletionsOfARemovedSite(t *testing.T) {
	t.Parallel()
	const policy = "publish: {deletes: propagate}\n"
	sites := start(t, spec{name: "hq-a", group: "hq", extra: policy, registry: true}, spec{name: "hq-b", group: "hq", extra: policy},
		spec{name: "hq-w", group: "hq", extra: policy + "registry: {type: none}\n"})
	hq := sites["hq-a"]
	const all = 12
	img := image(t, 1<<10, 1)
	ref := func(i int) string { return fmt.Sprintf("app/web:v%d", i) }
	var digest string
	for i := range all {
		digest = push(t, hq, ref(i), img)
	}
	for i := range all {
		waitServes(t, sites["hq-b"], ref(i), digest)
	}
	for i := range all {
		if err := remote.Delete(reference(t, hq, ref(i))); err != nil {
			t.Fatal(err)
		}
	}
	var d deletions
	eventually(t, "the deletions are held", func() error { // the first may be published before the others are noticed
		sites["hq-b"].ctlJSON(&d, "deletions", "list")
		left := 0
		for i := range all {
			if checkGone(t, sites["hq-b"], ref(i)) != nil {
				left++
			}
		}
		if n := sites["hq-b"].heldDeletions(); n < all/2 || n != left || n != len(d.Deletions) {
			return fmt.Errorf("%d are, of %d tags: %+v", n, left, d)
		}
		return nil
	})
	held := d.Deletions[0].Ref
	hq.kill()
	sites["hq-b"].mustCtl("member", "remove", "hq-a")
	d = deletions{}
	if sites["hq-w"].ctlJSON(&d, "deletions", "list"); len(d.Deletions) > 0 {
		t.Errorf("still listed: %+v", d)
	}
	waitServes(t, sites["hq-b"], held, digest)
}
