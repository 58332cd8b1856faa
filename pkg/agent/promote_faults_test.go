package agent

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestPromote_ProvinceCutOff: a province and the city below it lose their link in the middle of a wave, after
// they were released and before they learn about it. According to onOffline, the wave waits for them,
// continues without them, or counts them as failed. Each shows the release when it is back.
func TestPromote_ProvinceCutOff(t *testing.T) { inWorld(t, testPromoteProvinceCutOff) }

func testPromoteProvinceCutOff(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq := sites["hq-a"]
	link := hq.linkTo(sites["gd-a"])
	digest := ""
	by := map[string]startedRollout{}
	img := image(1<<16, 2)
	for _, word := range []string{"wait", "skip", "fail"} {
		digest = hq.push("app/"+word+":2", img)
		hq.waitDeliveredEverywhere("app/"+word+":2", digest)
	}
	for _, word := range []string{"wait", "skip", "fail"} {
		p := hq.promote("app/"+word+":2", "stable",
			`{name: all, groups: ["**"], maxConcurrent: 100%, gates: {before: [{approval: {}}]}, onOffline: `+word+"}")
		by[word] = p
		for _, g := range []string{"hq", "hq/gd", "hq/gd/sz"} {
			p.waitGroupPhase(g, "staged")
		}
	}
	link.Silence()
	for _, p := range by {
		p.steer("approve")
	}
	for _, p := range by {
		p.waitGroupPhase("hq", "succeeded")
		p.waitGroupPhase("hq/gd", "running")
	}
	link.Cut()

	by["fail"].waitPhase("paused", 0)
	by["fail"].waitGroupPhase("hq/gd", "failed", "offline", "unreachable")
	by["skip"].waitPhase("succeeded", 1)
	by["skip"].waitGroupPhase("hq/gd", "offline", "unreachable")
	by["skip"].waitGroupPhase("hq/gd/sz", "offline", "unreachable")
	by["wait"].waitGroupPhase("hq/gd", "running", "offline", "unreachable")
	by["wait"].waitPhase("running", 0)
	for word := range by {
		must(t, errors.Join(sites["gd-a"].checkGone("app/"+word+":stable"), sites["sz-a"].checkGone("app/"+word+":stable")))
	}

	link.Heal()
	for word, p := range by {
		sites["gd-a"].waitServes("app/"+word+":stable", digest)
		sites["sz-a"].waitServes("app/"+word+":stable", digest)
		p.waitGroupPhase("hq/gd", "succeeded")
		p.waitGroupPhase("hq/gd/sz", "succeeded")
	}
	by["wait"].waitPhase("succeeded", 1)
	by["fail"].waitPhase("paused", 0) // it waits for a person
	by["fail"].steer("resume")
	by["fail"].waitPhase("succeeded", 1)
	by["skip"].waitPhase("succeeded", 1)
}

// TestPromote_RegistryFails: a registry refuses a tag in the first wave. Without maxFailures, onFailure
// decides whether the rollout pauses, ends or is rolled back. With a percentage that allows the failure, the
// wave continues.
func TestPromote_RegistryFails(t *testing.T) { inWorld(t, testPromoteRegistryFails) }

func testPromoteRegistryFails(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true}, spec{name: "hn-a", group: "hq/hn"})
	hq, gd, hn := sites["hq-a"], sites["gd-a"], sites["hn-a"]
	words := []string{"pause", "abort", "rollback", "within"}
	old, release := image(1<<16, 1), image(1<<16, 2)
	was, is := "", ""
	for _, w := range words {
		was = hq.push("prod/"+w+":stable", old)
	}
	for _, w := range words {
		gd.waitServes("prod/"+w+":stable", was)
		hn.waitServes("prod/"+w+":stable", was)
	}
	hq.setStagedPolicy()
	by := map[string]startedRollout{}
	heal := map[string]func(){}
	for _, w := range words {
		is = hq.push("prod/"+w+":stable", release)
		heal[w] = gd.faulty.AddFault(harbortest.Fault{Match: harbortest.On("PUT", "/v2/prod/"+w+"/manifests/stable"),
			Status: 500, Code: "UNKNOWN", Message: "the database is down"})
		on, most := w, "0"
		if w == "within" {
			on, most = "abort", "50%"
		}
		by[w] = hq.promote("prod/"+w+":stable@"+is, "",
			"{name: provinces, groups: [hq/gd, hq/hn], maxConcurrent: 100%, maxFailures: "+most+", onFailure: "+on+"}",
			"{name: rest, groups: [hq], gates: {before: [{approval: {}}]}}")
	}

	r := by["pause"].waitPhase("paused", 0)
	if err := checkContains(r.GetReason(), "wave provinces", "1 group failed, and the limit is 0", "hq/gd"); err != nil {
		t.Error(err)
	}
	by["pause"].waitGroupPhase("hq/gd", "failed", "500", "UNKNOWN", "the database is down")
	by["abort"].waitPhase("failed", 0)
	by["rollback"].waitPhase("rolled-back", 0)
	by["within"].waitPhase("awaiting-approval", 1)
	by["within"].waitGroupPhase("hq/gd", "failed", "500", "UNKNOWN", "the database is down")
	by["within"].waitGroupPhase("hq/hn", "succeeded")
	for _, w := range words {
		if got := gd.faulty.Tag("prod/"+w, "stable"); got != was {
			t.Errorf("%s: the registry that fails shows %s", w, got)
		}
		heal[w]()
	}
	// Released tags are delivered in the end, and tags that were rolled back are not.
	for _, w := range []string{"abort", "pause", "within"} {
		gd.waitServes("prod/"+w+":stable", is)
		hn.waitServes("prod/"+w+":stable", is)
		by[w].waitGroupPhase("hq/gd", "succeeded")
	}
	by["pause"].waitPhase("paused", 0)
	by["pause"].steer("resume")
	by["pause"].waitPhase("awaiting-approval", 1)
	by["pause"].steer("approve")
	by["pause"].waitPhase("succeeded", 2)
	by["within"].steer("approve")
	by["within"].waitPhase("succeeded", 2)
	by["abort"].waitPhase("failed", 0)
	by["rollback"].waitPhase("rolled-back", 0)
	gd.waitServes("prod/rollback:stable", was)
	hn.waitServes("prod/rollback:stable", was)
}

// TestPromote_Gates: one gate says no, one hangs, one can't be reached, and one says yes in the end. The
// rollout shows the responses, how many there were and how long they took. Nothing moves behind a gate that
// failed, and onFailure takes effect.
func TestPromote_Gates(t *testing.T) { inWorld(t, testPromoteGates) }

func testPromoteGates(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"})
	hq := sites["hq-a"]
	var well atomic.Bool
	var asked atomic.Int64
	const slow = 200 * time.Millisecond
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(10 * time.Millisecond) // work takes no virtual time
		yes := well.Load()
		switch r.URL.Path {
		case "/hang":
			<-r.Context().Done()
			return
		case "/later":
			yes = asked.Add(1) > 2
			select { // a slow server
			case <-time.After(slow):
			case <-r.Context().Done():
			}
		}
		if !yes {
			w.WriteHeader(http.StatusServiceUnavailable)
			fmt.Fprintln(w, "error rate 7 %")
			return
		}
		fmt.Fprintln(w, "error rate 0 %")
	})}
	l, err := hq.host.Env().Listen("tcp", hq.host.Addr(80))
	must(t, err)
	go func() { _ = server.Serve(l) }() // it ends with an error when it is closed
	t.Cleanup(func() { _ = server.Close() })
	base, nowhere := "http://"+hq.host.Addr(80), "http://"+hq.host.Addr(81)+"/ok"

	img := image(1<<14, 1)
	digest := hq.push("app/web:1", img)
	hq.waitDeliveredEverywhere("app/web:1", digest)
	gates := []struct {
		tag, url, onFailure, phase string
		attempts                   uint32
		took                       time.Duration
		words                      []string
	}{
		{"no", base + "/no", "pause", "paused", 2, 0, []string{"status 503"}},
		{"hang", base + "/hang", "abort", "failed", 1, 2 * time.Second, []string{"no answer within"}},
		{"gone", nowhere, "rollback", "rolled-back", 2, 0, []string{"connection refused"}},
		{"later", base + "/later", "pause", "succeeded", 3, slow, []string{"status 200"}},
	}
	by := map[string]startedRollout{}
	for _, g := range gates {
		timeout := "3s"
		if g.phase == "succeeded" {
			timeout = "60s"
		}
		by[g.tag] = hq.promote("app/web:1", g.tag, fmt.Sprintf(
			"{name: all, groups: [hq], onFailure: %s, gates: {before: [{check: {url: %q, interval: 1s, timeout: %s}}]}}",
			g.onFailure, g.url, timeout))
	}
	for _, g := range gates {
		p := by[g.tag]
		wave := uint32(0)
		if g.phase == "succeeded" {
			wave = 1
		}
		p.waitPhase(g.phase, wave)
		doc := p.document()
		gate := doc.Waves[0].Gates[0]
		if gate.Attempts < g.attempts || gate.TookSeconds < g.took.Seconds() ||
			gate.TookSeconds == 0 && g.url != nowhere || gate.URL != g.url || gate.When != "before" {
			t.Errorf("%s: %+v", g.tag, gate)
		}
		if err := checkContains(gate.Detail, g.words...); err != nil {
			t.Errorf("%s: %v", g.tag, err)
		}
		if g.phase == "succeeded" {
			if gate.Result != "passed" {
				t.Errorf("%s: %+v", g.tag, gate)
			}
			continue
		}
		if gate.Result != "failed" || gate.WaitedSeconds < 3 || gate.WaitedSeconds > 30 {
			t.Errorf("%s: %+v", g.tag, gate)
		}
		if err := checkContains(doc.Waves[0].Reason, append(g.words, "no answer of 2xx within 3s", g.url, "asked by hq-a")...); err != nil {
			t.Errorf("%s: %v", g.tag, err)
		}
		if err := hq.checkGone("app/web:" + g.tag); err != nil {
			t.Errorf("%s: behind a gate that failed: %v", g.tag, err)
		}
	}
	hq.waitServes("app/web:later", digest)

	well.Store(true)
	by["no"].steer("resume") // the gate is checked again
	by["no"].waitPhase("succeeded", 1)
	if gate := by["no"].document().Waves[0].Gates[0]; gate.Result != "passed" || gate.Detail != "status 200" {
		t.Errorf("after it was resumed: %+v", gate)
	}
	hq.waitServes("app/web:no", digest)
}

// TestPromotionIsAskedForAtAnyMember: policies, plans and dry runs work at every member of headquarters, not
// only at the root, and freezes also at the groups above.
func TestPromotionIsAskedForAtAnyMember(t *testing.T) { inWorld(t, testPromotionIsAskedForAtAnyMember) }

func testPromotionIsAskedForAtAnyMember(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq"}, spec{name: "gd-a", group: "hq/gd", extra: "labels: {tier: province}\n"})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	digest := sites["hq-a"].push("app/web:1.0", image(1<<10, 2))
	sites["hq-a"].waitRefStatus("app/web:1.0", "gd-a", inState("delivered"))
	for _, name := range []string{"hq-a", "hq-b", "hq-c"} { // one of them is the root
		c := sites[name].admin
		set, err := c.SetPolicies(ctx, &adminv1.SetPoliciesRequest{Upsert: true, Policies: []*catalogv1.Policy{{Name: name, Repositories: []string{"prod/" + name}, Delivery: "staged"}}})
		if err != nil || set.GetPolicies()[len(set.GetPolicies())-1].GetName() != name {
			t.Fatalf("at %s: %v, %v", name, set, err)
		}
		dry, err := c.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{"app/web:1.0"}, As: "stable", DryRun: true, PlanName: "p.yaml", Plan: []byte(`apiVersion: fanout/v1
kind: Plan
metadata: {name: p}
spec:
  waves:
  - {name: first, selector: {matchLabels: {tier: province}}, soak: 1m}
`)})
		if err != nil {
			t.Fatalf("at %s: %v", name, err)
		}
		r := dry.GetRollout()
		if r.GetId() != "" || len(r.GetGroups()) != 1 || r.GetGroups()[0].GetGroup() != "hq/gd" || r.GetItems()[0].GetTarget().GetDigest() != digest || len(dry.GetWarnings()) != 1 {
			t.Errorf("at %s: %v", name, dry)
		}
		if p := dry.GetPreflight(); len(p) != 1 || p[0].GetSite() != "gd-a" || p[0].GetWave() != "first" || p[0].GetBytesMissing() != 0 {
			t.Errorf("at %s: %v", name, p)
		} else if c := p[0].GetChecks(); len(c) != 3 || c[0].GetName() != "registry" || c[0].GetState() != "ok" {
			t.Errorf("at %s the province reports about itself: %v", name, c)
		}
	}
	c := sites["hq-b"].admin
	policies, err := c.Policies(ctx, &adminv1.PoliciesRequest{})
	if err != nil || len(policies.GetPolicies()) != 3 {
		t.Errorf("%v, %v", policies, err)
	}
	var changing errgroup.Group
	for _, name := range []string{"hq-a", "hq-b", "hq-c"} { // all at once, and none is lost
		changing.Go(func() error {
			_, err := sites[name].admin.SetPolicies(ctx, &adminv1.SetPoliciesRequest{
				Upsert: true, Remove: []string{name}, Policies: []*catalogv1.Policy{{Name: name + "-2", Repositories: []string{"prod/" + name}, Delivery: "staged"}},
			})
			return err
		})
	}
	must(t, changing.Wait())
	policies, err = c.Policies(ctx, &adminv1.PoliciesRequest{})
	for _, p := range policies.GetPolicies() {
		if !strings.HasSuffix(p.GetName(), "-2") {
			t.Errorf("%s is still there", p.GetName())
		}
	}
	if err != nil || len(policies.GetPolicies()) != 3 {
		t.Errorf("%v, %v", policies, err)
	}
	_, err = c.SetPolicies(ctx, &adminv1.SetPoliciesRequest{Remove: []string{"hq-a-2", "none"}})
	requireCode(t, "a policy that is not there", err, codes.NotFound)
	_, err = c.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{"app/web:9"}})
	requireCode(t, "a ref that is not there", err, codes.NotFound)
	_, err = c.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{"app/web:1.0"}, As: "stable", Plan: []byte("kind: Plam")})
	requireCode(t, "a plan that is none", err, codes.InvalidArgument)
	_, err = c.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{"app/web:1.0@sha256:" + strings.Repeat("0", 64)}, As: "stable"})
	requireCode(t, "a digest that it never was", err, codes.FailedPrecondition)
	_, err = c.SteerRollout(ctx, &adminv1.SteerRolloutRequest{Id: "nothing", Verb: "pause"})
	requireCode(t, "a rollout that is not there", err, codes.NotFound)
	_, err = sites["gd-a"].admin.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{"app/web:1.0"}})
	requireCode(t, "at a province", err, codes.FailedPrecondition)

	plan := []byte("apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: p}\nspec:\n  waves:\n  - {name: all, groups: ['**'], gates: {before: [{approval: {}}]}}\n")
	started, err := c.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{"app/web:1.0"}, As: "stable", Plan: plan})
	must(t, err)
	id := started.GetRollout().GetId()
	_, err = c.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{"app/web:1.0"}, As: "stable", DryRun: true})
	requireCode(t, "a second promotion of the same ref", err, codes.FailedPrecondition)
	_, err = c.SteerRollout(ctx, &adminv1.SteerRolloutRequest{Id: id, Verb: "resume", Reason: "it is not paused"})
	requireCode(t, "a word that is obeyed already", err, codes.OK)
	_, err = c.SteerRollout(ctx, &adminv1.SteerRolloutRequest{Id: id, Verb: "sing"})
	requireCode(t, "an unknown word", err, codes.InvalidArgument)
	_, err = c.SteerRollout(ctx, &adminv1.SteerRolloutRequest{Id: id, Verb: "retry", Group: "hq/gd"})
	requireCode(t, "a word that is not for that now", err, codes.FailedPrecondition)
	steered, err := c.SteerRollout(ctx, &adminv1.SteerRolloutRequest{Id: id, Verb: "abort", Reason: "second thoughts"})
	if err != nil || steered.GetRollout().GetPhase() != "aborted" {
		t.Errorf("%v, %v", steered, err)
	}

	until := timestamppb.New(time.Now().Add(time.Hour))
	_, err = c.SetFreeze(ctx, &adminv1.SetFreezeRequest{Group: "hq/hn", Reason: "x", Until: until})
	requireCode(t, "a freeze of a group that is not known", err, codes.NotFound)
	gd := sites["gd-a"].admin
	f, err := gd.SetFreeze(ctx, &adminv1.SetFreezeRequest{Group: "hq/gd", Reason: "festival", Until: until})
	if err != nil || f.GetFreeze().GetGroup() != "hq/gd" || f.GetFreeze().GetBy() != "local" {
		t.Errorf("%v, %v", f, err)
	}
	_, err = gd.SetFreeze(ctx, &adminv1.SetFreezeRequest{Group: "hq", Thaw: true})
	requireCode(t, "a province thaws headquarters", err, codes.FailedPrecondition)
	thawed, err := c.SetFreeze(ctx, &adminv1.SetFreezeRequest{Group: "hq/gd", Thaw: true})
	if err != nil || !thawed.GetThawed() {
		t.Errorf("headquarters thaws a province: %v, %v", thawed, err)
	}
	_, err = sites["hq-c"].admin.SetFreeze(ctx, &adminv1.SetFreezeRequest{Reason: "everywhere", Until: until})
	requireCode(t, "a freeze at headquarters, at any member", err, codes.OK)
}

// TestFreeze_Bounds: a freeze keeps tags as they are, and ends by itself: at its end, or after the time to
// which a repository's policy limits it.
func TestFreeze_Bounds(t *testing.T) { inWorld(t, testFreezeBounds) }

func testFreezeBounds(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "hn-a", group: "hq/hn"})
	hq, gd, hn := sites["hq-a"], sites["gd-a"], sites["hn-a"]
	const bounded, free = "prod/web:stable", "app/web:stable"
	const most = time.Minute // the minimum that a policy may set
	old, next := image(1<<10, 1), image(1<<10, 2)
	was, is := old.Manifest.Digest, next.Manifest.Digest
	hq.waitDeliveredEverywhere(bounded, hq.push(bounded, old))
	hq.waitDeliveredEverywhere(free, hq.push(free, old))
	hq.setPolicy(&catalogv1.Policy{
		Name: "bounded", Repositories: []string{"prod/**"}, Delivery: "cascade", MaxFreeze: durationpb.New(most)})
	freeze := func(s *site, d time.Duration) *adminv1.SetFreezeResponse {
		t.Helper()
		f, err := s.admin.SetFreeze(t.Context(), &adminv1.SetFreezeRequest{
			Group: s.group, Reason: "stocktaking", Until: timestamppb.New(time.Now().Add(d))})
		must(t, err)
		return f
	}
	long, short := freeze(gd, time.Hour).GetFreeze(), freeze(hn, 20*time.Second).GetFreeze()
	bound, hour := long.GetSince().AsTime().Add(most), long.GetUntil().AsTime()
	hq.push(bounded, next)
	hq.push(free, next)
	for ref, until := range map[string]time.Time{bounded: bound, free: hour} {
		hq.waitRefStatus(ref, "gd-a", inState("held", "frozen in hq/gd by local until "+until.Format(time.RFC3339), "stocktaking"))
	}
	moves := func(s *site, at time.Time, refs ...string) {
		t.Helper()
		time.Sleep(time.Until(at) - time.Second) // reported times have whole seconds
		for _, ref := range refs {
			s.waitServes(ref, was)
		}
		for _, ref := range refs {
			s.waitServes(ref, is)
		}
	}
	moves(hn, short.GetUntil().AsTime(), bounded, free)
	moves(gd, bound, bounded)
	gd.waitServes(free, was) // no policy bounds its freeze
	_, err := gd.admin.SetFreeze(t.Context(), &adminv1.SetFreezeRequest{Thaw: true})
	must(t, err)
	gd.waitServes(free, is)
	again := freeze(gd, time.Hour)
	if x := again.GetShorter(); len(x) != 1 || x[0].GetRefs() != 1 || x[0].GetExample() != bounded ||
		!x[0].GetUntil().AsTime().Equal(again.GetFreeze().GetSince().AsTime().Add(most)) {
		t.Errorf("a freeze that a policy bounds is said to have no bound: %v", x)
	}
}

// A pipeline promotes as soon as it sees the old image again, before headquarters has heard of that.
func TestPromote_RightAfterARollback(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
		hq := sites["hq"]
		for _, tag := range []string{"1", "2"} {
			hq.waitDeliveredEverywhere("app/web:"+tag, hq.push("app/web:"+tag, image(100, 1)))
		}
		wrong := hq.promote("app/web:1", "live", "{name: all, groups: ['**']}")
		wrong.waitPhase("succeeded", 1)
		wrong.steer("rollback")
		_, err := hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"app/web:2"}, As: "live"})
		must(t, err)
	})
}

// Headquarters has collected an earlier image with its signature. Its agent still remembers the image, and a site has it.
func TestPromote_CollectedImage(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq", fake: true, harbor: true, webhooks: true}, spec{name: "gd", group: "hq/gd"})
		hq, gd := sites["hq"], sites["gd"]
		hq.faulty.SetProject("app", harbortest.Project{})
		signed := image(1<<10, 1)
		earlier := hq.push("app/web:latest", signed)
		gd.waitReferrers("app/web", signed.Manifest, hq.sign("app/web", signed.Manifest, "release"))
		pushAndWait(hq, "app/web:latest", gd)
		hq.faulty.CollectGarbage()

		_, err := hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"app/web:latest@" + earlier}, As: "live"})
		requireError(t, "promote", err, "push it again, with its signatures")
	})
}
