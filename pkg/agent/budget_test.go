package agent

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// onWire is the size of a full packet, divided by that of its payload. The links of the world count only payload.
const onWire = 1500.0 / 1448

// keepsRate lets time pass, and checks that the link carries a rate meanwhile, within 5 %. At 0, reports still pass.
func keepsRate(t *testing.T, when string, way *world.Way, d time.Duration, want float64) {
	t.Helper()
	before := way.Bytes()
	time.Sleep(d)
	got := float64(way.Bytes()-before) * 8 * onWire / d.Seconds()
	t.Logf("%s: %.0f bit/s of %.0f", when, got, want)
	if math.Abs(got-want) > max(want/20, 20e3) {
		t.Errorf("%s: the link carries %.0f bit/s, want %.0f", when, got, want)
	}
}

// TestBudget_Week_Long follows a schedule through a week in which the clocks are put forward and the carrier changes. The
// agents run only around each edge, since a week of raft's heartbeats would take far too much processor time.
func TestBudget_Week_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("it moves 80 MiB")
	}
	inWorld(t, func(t *testing.T) {
		const capacity = 2e6
		time.Sleep(time.Until(time.Date(2000, 3, 23, 0, 0, 0, 0, time.UTC))) // Thursday; summer time begins on Sunday
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "gd-b", group: "hq/gd"})
		hq := sites["hq"]
		link := hq.world.Link("hq", "hq/gd")
		link.Shape(int64(math.Round(capacity/8/onWire)), 10*time.Millisecond)
		hq.applyBudget(`{groups: [hq/gd], timezone: Europe/Berlin, link: [
			{days: Mon-Fri, from: "08:00", to: "19:00", rate: 1Mbps}, {days: Sat-Sun, from: "08:00", to: "19:00", rate: 0}]}`,
			sites["gd-a"], sites["gd-b"])
		hq.push("app/model:1", image(8*mib, 13))
		hq.waitRefStatus("app/model:1", "gd-a", inState("delivering"))

		for day, rate := range []float64{1e6, 1e6, 0, 0, 1e6, 1e6, 1e6} {
			morning := time.Date(2000, 3, 23+day, 7, 0, 0, 0, time.UTC)
			if day >= 3 {
				morning = morning.Add(-time.Hour)
			}
			for _, edge := range []struct {
				at            time.Time
				before, after float64
			}{{morning, capacity, rate}, {morning.Add(11 * time.Hour), rate, capacity}} {
				for _, s := range sites {
					s.kill()
				}
				const lead = 25 * time.Second
				time.Sleep(time.Until(edge.at.Add(-lead)))
				began, when := link.Forward.Bytes(), edge.at.Format("Mon 15:04 UTC")
				for _, s := range sites {
					s.start()
				}
				time.Sleep(lead - 12*time.Second)
				keepsRate(t, "before "+when, link.Forward, 10*time.Second, edge.before)
				if n := link.Forward.Bytes() - began; float64(n) > edge.before/8*(lead.Seconds()-2)+chatter {
					t.Errorf("before %s: %d bytes since the restart", when, n)
				}
				time.Sleep(4 * time.Second)
				keepsRate(t, "2 s after "+when, link.Forward, 3*time.Second, edge.after)
				keepsRate(t, "5 s after "+when, link.Forward, 5*time.Second, edge.after)
				if day == 4 && edge.after == rate {
					changeCarrier(t, sites, link.Forward, rate)
				}
			}
		}
	})
}

// changeCarrier makes the other member of hq/gd its carrier. The link keeps its rate, and only that member uses it.
func changeCarrier(t *testing.T, sites map[string]*site, way *world.Way, rate float64) {
	tree, err := getDocument[view.Tree](sites["gd-a"], "tree")
	must(t, err)
	next := sites[map[string]string{"gd-a": "gd-b", "gd-b": "gd-a"}[tree.Groups[0].Carrier]]
	own := sites["hq"].linkTo(next).Forward
	began, at := way.Bytes(), time.Now()
	_, err = next.admin.Lead(t.Context(), &adminv1.LeadRequest{Site: next.name})
	must(t, err)
	time.Sleep(5 * time.Second)
	if got := float64(way.Bytes()-began) * 8 * onWire / time.Since(at).Seconds(); got > 1.05*rate {
		t.Errorf("while the carrier changes, the link carries %.0f bit/s", got)
	}
	keepsRate(t, "with the new carrier", way, 10*time.Second, rate)
	keepsRate(t, "to the new carrier", own, 10*time.Second, rate)
}

// TestBudget_Total_Long: two members of a parent share the total for its children.
func TestBudget_Total_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("four agents move 11 MiB")
	}
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"},
			spec{name: "gd", group: "hq/gd", extra: "subscribe: {repositories: [a/**]}\n"},
			spec{name: "hn", group: "hq/hn", extra: "subscribe: {repositories: [b/**]}\n"})
		a, b := sites["hq-a"], sites["hq-b"]
		ways := []*world.Way{a.linkTo(sites["gd"]).Forward, a.linkTo(sites["hn"]).Forward,
			b.linkTo(sites["gd"]).Forward, b.linkTo(sites["hn"]).Forward}
		a.applyBudget("{groups: [hq], children: [{rate: 2Mbps}]}", a, b)
		a.push("a/app:1", image(7*mib, 1)) // a child asks the origin first
		b.push("b/app:1", image(7*mib, 1))
		time.Sleep(5 * time.Second)
		sent := func() (byA, byB float64) {
			return float64(ways[0].Bytes() + ways[1].Bytes()), float64(ways[2].Bytes() + ways[3].Bytes())
		}
		a0, b0 := sent()
		const seconds = 44
		time.Sleep(seconds * time.Second)
		a1, b1 := sent()
		byA, byB := (a1-a0)*8*onWire/seconds, (b1-b0)*8*onWire/seconds
		if math.Abs(byA+byB-2e6) > 1e5 || min(byA, byB) < 0.8e6 {
			t.Errorf("the members send %.0f and %.0f bit/s, want 2,000,000 together", byA, byB)
		}
	})
}

// TestBudget_UrgentAfterStop: when urgent content may pass a stop further up, a city finds that out soon, among many
// images that still wait.
func TestBudget_UrgentAfterStop(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"}, spec{name: "sz", group: "hq/gd/sz"})
		hq, gd, sz := sites["hq"], sites["gd"], sites["sz"]
		hq.applyBudget("{groups: [hq/gd], link: [{rate: 0}]}", gd)
		for i := range 20 {
			hq.push(fmt.Sprintf("app/web:%d", i), image(100, 1))
		}
		fix := hq.push("app/web:fix", image(100, 1))
		_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web:fix", Urgent: true})
		must(t, err)
		time.Sleep(70 * time.Second)
		hq.applyBudget("{groups: [hq/gd], urgentExceeds: true, link: [{rate: 0}]}", gd)
		time.Sleep(time.Second)
		if sz.checkGone("app/web:fix") == nil {
			t.Error("the city lacks the fix")
		}
		sz.waitServes("app/web:fix", fix)
	})
}

// TestBudget_Stop: a stop further up is explained, fails no rollout, and can be overridden without headquarters.
// Rollbacks and urgent content pass it.
func TestBudget_Stop(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", extra: "labels: {link: metered}\n"},
			spec{name: "sz", group: "hq/gd/sz"})
		hq, gd, sz, ctx := sites["hq"], sites["gd"], sites["sz"], t.Context()
		hq.waitSiteState("sz", "synced")
		hq.applyBudget(`{selector: {matchLabels: {link: metered}}, timezone: Asia/Shanghai, urgentExceeds: true,
			link: [{from: "08:00", to: "19:00", rate: 0}]}`, gd, sz) // it is 08:00 there
		digest := hq.push("dev/app:1", image(mib/4, 1))
		hq.waitRefStatus("dev/app:1", "sz", inState("waiting"))
		const waits = "budget offices stops the link to hq/gd, so content waits for 19:00 Asia/Shanghai"
		for _, at := range []*site{hq, sz} { // the city knows neither the labels nor the overrides of its province
			eventually(t, "why and where name the budget at "+at.name, func() error {
				why, err := at.admin.Why(ctx, &adminv1.WhyRequest{Ref: "dev/app:1", Site: "sz"})
				where, werr := receiveAll[adminv1.WhereResponse](at.admin.Where(ctx, &adminv1.WhereRequest{Ref: "dev/app:1"}))
				return errors.Join(err, werr, checkContains(why.GetCause(), "budget"), checkContains(why.GetAnswer(), waits),
					checkContains(why.GetMend(), "budget override hq/gd "), checkContains(fmt.Sprint(where), waits))
			})
		}

		promote := &adminv1.StartRolloutRequest{Refs: []string{"dev/app:1"}, To: "prod/app", DryRun: true,
			Plan: []byte("apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: p}\n" +
				"spec: {waves: [{name: all, groups: ['**'], deadline: 20s}]}\n")}
		preview, err := hq.admin.StartRollout(ctx, promote)
		must(t, err)
		for _, s := range preview.GetPreflight() {
			if warned := strings.Contains(fmt.Sprint(s.GetChecks()), "19:00"); warned != (s.GetSite() != "hq") {
				t.Errorf("the preview says %v", s)
			}
		}
		promote.DryRun = false
		started, err := hq.admin.StartRollout(ctx, promote)
		must(t, err)
		rollout := func() view.Rollout {
			doc, err := getDocument[view.Rollout](hq, "rollouts/"+started.GetRollout().GetId())
			must(t, err)
			return doc
		}
		time.Sleep(70 * time.Second)
		if r := rollout(); r.Phase == "paused" || !strings.Contains(fmt.Sprint(r.Waves), waits) {
			t.Errorf("after its deadline, the rollout is %+v", r)
		}
		tree, err := getDocument[view.Tree](hq, "tree")
		must(t, err)
		for _, g := range tree.Groups[1:] {
			if hours := g.EtaSeconds / 3600; g.State != "syncing" || hours < 10.9 || hours > 11 || checkContains(g.Reason, waits) != nil {
				t.Errorf("tree says %+v", g)
			}
		}
		if lag, ok := hq.metric(`fanout_site_lag_seconds{group="hq/gd/sz",site="sz"}`); !ok || lag > 1 {
			t.Errorf("the lag is %v s", lag)
		}

		link := hq.linkTo(gd)
		link.Cut()
		_, err = gd.admin.OverrideRate(ctx, &adminv1.OverrideRateRequest{
			Override: &catalogv1.RateOverride{Rate: budget.Unlimited, Until: timestamppb.New(time.Now().Add(20 * time.Second))}})
		must(t, err)
		link.Heal()
		sz.waitServes("prod/app:1", digest)
		eventually(t, "the rollout succeeds", func() error { return checkContains(rollout().Phase, "succeeded") })

		time.Sleep(20 * time.Second)
		digest = hq.push("dev/app:2", image(mib/4, 1))
		time.Sleep(5 * time.Second)
		must(t, gd.checkGone("dev/app:2")) // the override has ended

		_, err = hq.admin.SteerRollout(ctx, &adminv1.SteerRolloutRequest{Id: started.GetRollout().GetId(), Verb: "rollback",
			Reason: "it leaks"})
		must(t, err)
		eventually(t, "a rollback passes", func() error { return sz.checkGone("prod/app:1") })
		answers, err := hq.admin.Publish(ctx, &adminv1.PublishRequest{Ref: "dev/app:2", Urgent: true})
		must(t, err)
		_, err = answers.Recv()
		must(t, err)
		sz.waitServes("dev/app:2", digest)
	})
}
