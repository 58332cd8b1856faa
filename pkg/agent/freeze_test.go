package agent

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestFreeze: a freeze keeps the tags of a group, and of the groups below it, unchanged. Content is still
// delivered. When the freeze ends, the tags move.
func TestFreeze(t *testing.T) { inWorld(t, testFreeze) }

func testFreeze(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd", "hq/gd/sz")
	hq, gd, city := tree["hq"], tree["hq/gd"], tree["hq/gd/sz"]
	one := hq.push("app/web:1")
	city.waitServes("app/web:1", one)
	city.waitRefState("app/web:1", "")
	until := time.Now().Add(time.Hour)
	gd.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{Freeze: &catalogv1.Freeze{
		Group: "hq/gd", Reason: "the fair", By: "user/li", Until: timestamppb.New(until),
	}}}})
	eventually(t, "the city knows the freeze", func() error {
		if f := city.Node.Catalog().Freezes(time.Now()); len(f) != 1 || f[0].GetGroup() != "hq/gd" {
			return fmt.Errorf("it knows of %v", f)
		}
		return nil
	})
	eventually(t, "headquarters knows the freeze", func() error {
		for _, g := range hq.Node.Health().Groups {
			if g.GetGroup() == "hq/gd" && g.GetFreeze().GetReason() == "the fair" {
				return nil
			}
		}
		return fmt.Errorf("not yet")
	})
	for _, g := range hq.overview.Tree("hq/gd").GetGroups() {
		if frozen := g.GetGroup() == "hq/gd"; (g.GetFreeze() != nil) != frozen ||
			strings.Contains(g.GetReason(), "frozen in hq/gd by user/li until ") != frozen {
			t.Errorf("tree reports %s as %s, %v", g.GetGroup(), g.GetReason(), g.GetFreeze())
		}
	}
	told := func(reason, words string) {
		t.Helper()
		eventually(t, "headquarters reports "+reason, func() error {
			all, _, _ := hq.Events.Since(0)
			for _, ev := range all {
				if ev.GetReason() == reason && strings.Contains(ev.GetMessage(), words) {
					return nil
				}
			}
			return fmt.Errorf("not yet")
		})
	}
	told("GroupFrozen", "hq/gd is frozen until "+until.UTC().Format(time.RFC3339)+" by user/li: the fair")
	two := hq.push("app/web:1")
	for _, l := range []*live{gd, city} {
		l.waitRefState("app/web:1", "held", "frozen in hq/gd by user/li until ", "the fair")
		l.waitHeld("app/web:1", two)
		if d := l.servedDigest("app/web:1"); d != one {
			t.Errorf("%s shows %s, want %s", l.Config.Group, d, one)
		}
	}
	eventually(t, "headquarters reports the reason", func() error {
		raw, _ := hq.desired.Record(refOf("app/web:1"))
		for _, s := range hq.overview.Where(refOf("app/web:1"), raw).GetSites() {
			if frozen := s.GetGroup() != "hq"; (s.GetState() == "held" && strings.Contains(s.GetReason(), "the fair")) != frozen {
				return fmt.Errorf("of %s: %s: %s", s.GetGroup(), s.GetState(), s.GetReason())
			}
		}
		return nil
	})
	below, err := city.admin.SetFreeze(t.Context(), &adminv1.SetFreezeRequest{Thaw: true})
	if err != nil || len(below.GetAbove()) != 1 || below.GetAbove()[0].GetGroup() != "hq/gd" {
		t.Errorf("a thaw of the city does not name the province's freeze: %v %v", below, err)
	}
	for _, frozen := range []bool{true, false} { // the second request reports that nothing is frozen
		r, err := gd.admin.SetFreeze(t.Context(), &adminv1.SetFreezeRequest{Thaw: true})
		if err != nil || r.GetThawed() != frozen || r.GetFreeze() != nil || len(r.GetAbove()) > 0 {
			t.Errorf("thawed, %t: %v %v", frozen, r, err)
		}
	}
	told("GroupThawed", "hq/gd")
	for _, l := range []*live{gd, city} {
		l.waitServes("app/web:1", two)
		l.waitRefState("app/web:1", "")
	}
}

// TestFreeze_FromAbove: headquarters freezes and thaws a city, and has it go back from an image that was rolled back. The
// province between them passes that on, and everything else in the city stays frozen.
func TestFreeze_FromAbove(t *testing.T) { inWorld(t, testFreezeFromAbove) }

func testFreezeFromAbove(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd", "hq/gd/sz")
	hq, city := tree["hq"], tree["hq/gd/sz"]
	good, kept := hq.push("app/web:1"), hq.push("app/db:1")
	city.waitServes("app/web:1", good)
	bad := hq.push("app/web:1")
	city.waitServes("app/web:1", bad)
	city.waitServes("app/db:1", kept)
	ask := func(req *adminv1.SetFreezeRequest) *adminv1.SetFreezeResponse {
		t.Helper()
		var resp *adminv1.SetFreezeResponse
		eventually(t, "a freeze of the city", func() (err error) {
			req.Group = "hq/gd/sz/"
			resp, err = hq.admin.SetFreeze(t.Context(), req)
			return err
		})
		return resp
	}
	f := ask(&adminv1.SetFreezeRequest{Reason: "the fair", Until: timestamppb.New(time.Now().Add(time.Hour))}).GetFreeze()
	if f.GetGroup() != "hq/gd/sz" || f.GetBy() != "local at hq" {
		t.Errorf("the freeze: %v", f)
	}
	fixed, newer := hq.push("app/web:1"), hq.push("app/db:1")
	city.waitRefState("app/web:1", "held", "frozen in hq/gd/sz by local at hq until ", "the fair")
	city.waitRefState("app/db:1", "held", "frozen in hq/gd/sz")
	ask(&adminv1.SetFreezeRequest{Exception: &catalogv1.FreezeException{Rollout: "r1", Reason: "it leaks", Returns: []*catalogv1.FrozenReturn{
		{Repository: "app/web", Tag: "1", Digest: bad, Before: good}}}})
	city.waitServes("app/web:1", good)
	city.waitRefState("app/web:1", "held", "frozen in hq/gd/sz")
	eventually(t, "the tree explains it", func() error {
		for _, g := range hq.overview.Tree("hq/gd/sz").GetGroups() {
			if strings.Contains(g.GetReason(), "(the fair), except for images that were rolled back: rollout r1 by local at hq (it leaks)") {
				return nil
			}
		}
		return fmt.Errorf("%v", hq.overview.Tree("hq/gd/sz").GetGroups())
	})
	if d := city.servedDigest("app/db:1"); d != kept {
		t.Errorf("the city shows %s, want %s", d, kept)
	}
	ask(&adminv1.SetFreezeRequest{Thaw: true})
	if all, _, _ := hq.Events.Since(0); !strings.Contains(fmt.Sprint(all), "hq/gd/sz, by local") {
		t.Errorf("no event of headquarters names who thawed the city: %v", all)
	}
	city.waitServes("app/db:1", newer)
	city.waitServes("app/web:1", fixed)
}

// TestFreeze_NewerPolicy: headquarters names the tags that a policy lets change before a freeze ends, also if the policy is
// newer than their last push. Tags that the group doesn't show don't count.
func TestFreeze_NewerPolicy(t *testing.T) { inWorld(t, testFreezeNewerPolicy) }

func testFreezeNewerPolicy(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	hq.push("app/web:1")
	gd.waitServes("prod/web:2", hq.push("prod/web:2"))
	hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{
		{Name: "releases", Repositories: []string{"prod/**"}, Delivery: catalog.DeliveryStaged, MaxFreeze: durationpb.New(time.Minute)},
	}}}})
	hq.push("prod/web:1") // only headquarters shows it
	gd.waitRefState("prod/web:1", "held")
	for group, want := range map[string]string{"hq/gd": "1 prod/web:2", "hq": "2 prod/web:1"} {
		eventually(t, "a freeze of "+group, func() error {
			r, err := hq.admin.SetFreeze(t.Context(), &adminv1.SetFreezeRequest{
				Group: group, Reason: "the fair", Until: timestamppb.New(time.Now().Add(time.Hour))})
			if err != nil {
				return err
			}
			x := r.GetShorter()
			if len(x) != 1 || fmt.Sprint(x[0].GetRefs(), " ", x[0].GetExample()) != want ||
				!x[0].GetUntil().AsTime().Equal(r.GetFreeze().GetSince().AsTime().Add(time.Minute)) {
				t.Errorf("%s: %v, want %s", group, x, want)
			}
			return nil
		})
	}
}

// TestFreeze_RolledBackBelowANewerRelease: a province is frozen with a release that was rolled back. A newer one with the
// same two refs was promoted since. If frozen groups are to go back, too, both tags there show what they showed before the
// first release, and the newer one waits for the end of the freeze.
func TestFreeze_RolledBackBelowANewerRelease(t *testing.T) {
	inWorld(t, testFreezeRolledBackBelowANewerRelease)
}

func testFreezeRolledBackBelowANewerRelease(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	const web, db = "prod/web:live", "prod/db:live"
	show := func(l *live, images [2]string) {
		t.Helper()
		l.waitServes(web, images[0])
		l.waitServes(db, images[1])
	}
	good := [2]string{hq.push(web), hq.push(db)}
	show(gd, good)
	hq.setStagedPolicy("prod/**")
	bad := [2]string(hq.pushAndPromote("r1", "2", 0, "web", "db"))
	show(gd, bad)
	hq.waitPhase("r1", catalog.RolloutSucceeded)
	gd.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{Freeze: &catalogv1.Freeze{
		Group: "hq/gd", Reason: "the fair", By: "user/li", Until: timestamppb.New(time.Now().Add(time.Hour)),
	}}}})
	gd.waitRefState(web, "")
	hq.steer("r1", catalog.SteerRollback)
	show(hq, good)
	hq.waitPhase("r1", catalog.RolloutRolledBack)
	newer := [2]string(hq.pushAndPromote("r2", "3", 0, "web", "db"))
	show(hq, newer)
	hq.waitPhase("r2", catalog.RolloutSucceeded)
	gd.waitHeld(web, newer[0])
	show(gd, bad)

	hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{
		Id: "r1", Verb: catalog.SteerRollback, Past: catalog.PastFreezes, Reason: "it leaks"}}})
	show(gd, good)
	gd.waitRefState(web, "held", "frozen in hq/gd")
	gd.waitRefState(db, "held", "frozen in hq/gd")
	show(gd, good)
	gd.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{}}})
	show(gd, newer)
}

// TestFreeze_RolledBackBelowAHotfix: a province is frozen while a release of two refs soaks. A hotfix of one of them reaches
// only headquarters. The release is rolled back, also where frozen: then the province shows both refs as before the release.
func TestFreeze_RolledBackBelowAHotfix(t *testing.T) { inWorld(t, testFreezeRolledBackBelowAHotfix) }

func testFreezeRolledBackBelowAHotfix(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	const web, db = "prod/web:live", "prod/db:live"
	good := []string{hq.push(web), hq.push(db)}
	gd.waitServes(web, good[0])
	gd.waitServes(db, good[1])
	hq.setStagedPolicy("prod/**")
	bad := hq.pushAndPromote("r1", "2", time.Hour, "web", "db")
	gd.waitServes(web, bad[0])
	gd.waitServes(db, bad[1])
	gd.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{Freeze: &catalogv1.Freeze{
		Group: "hq/gd", Reason: "the fair", By: "user/li", Until: timestamppb.New(time.Now().Add(time.Hour)),
	}}}})
	fix := hq.pushAndPromote("r2", "3", 0, "db")
	hq.waitServes(db, fix[0])
	hq.waitPhase("r2", catalog.RolloutSucceeded)
	gd.waitRefState(db, "held", "frozen in hq/gd")

	back := func(id string) {
		t.Helper()
		hq.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{
			Id: id, Verb: catalog.SteerRollback, Past: catalog.PastFreezes, Reason: "it leaks"}}})
		hq.waitPhase(id, catalog.RolloutRolledBack)
		for _, g := range hq.Node.Catalog().Rollout(id).GetGroups() {
			if g.GetPhase() != catalog.GroupRolledBack {
				t.Errorf("%s: %v", id, g)
			}
		}
		for i, ref := range []string{web, db} {
			if d := gd.servedDigest(ref); d != good[i] {
				t.Errorf("after the rollback of %s, %s shows %s, want %s", id, ref, d, good[i])
			}
		}
	}
	back("r1")
	hq.waitServes(web, good[0])
	hq.waitServes(db, fix[0])
	back("r2")
	hq.waitServes(db, good[1])
}

// TestFreeze_EndsDuringADelivery: content arrives while its tag is frozen, and the freeze ends before all of it is there.
// The tag changes at once, and not with the next sweep.
func TestFreeze_EndsDuringADelivery(t *testing.T) { inWorld(t, testFreezeEndsDuringADelivery) }

func testFreezeEndsDuringADelivery(t *testing.T) {
	g := newGate(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq/gd": g}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	gd.waitServes("app/web:1", hq.push("app/web:1"))
	gd.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{Freeze: &catalogv1.Freeze{
		Group: "hq/gd", Reason: "the fair", By: "user/li", Until: timestamppb.New(time.Now().Add(time.Hour)),
	}}}})
	arrives, goesOn := make(chan struct{}), make(chan struct{})
	arrive, goOn := sync.OnceFunc(func() { close(arrives) }), sync.OnceFunc(func() { close(goesOn) })
	defer goOn()
	g.refuseRequests(func(r *http.Request) bool {
		if r.Method == http.MethodPut && strings.HasPrefix(r.URL.Path, "/v2/app/web/manifests/") {
			arrive()
			<-goesOn
		}
		return false
	})
	two := hq.push("app/web:1")
	<-arrives
	gd.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{}}})
	eventually(t, "the site knows that the freeze has ended", func() error {
		all, _, _ := gd.Events.Since(0)
		for _, ev := range all {
			if ev.GetReason() == "Thawed" {
				return nil
			}
		}
		return fmt.Errorf("not yet")
	})
	goOn()
	gd.waitServes("app/web:1", two)
}
