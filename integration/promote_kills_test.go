package integration

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestPromote_RootKilledInEachPhase_Long: the root of headquarters is killed during the request for a promotion,
// and then in every phase in which a rollout can be. Each time the rollout continues where it was, no wave
// starts early, and the result is as planned.
func TestPromote_RootKilledInEachPhase_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	fake := serveFake(t, "oci", harbortest.Config{Knobs: harbortest.Knobs{Plain: true}})
	sites := start(t,
		spec{name: "hq-a", group: "hq", counted: true}, spec{name: "hq-b", group: "hq", counted: true}, spec{name: "hq-c", group: "hq", counted: true},
		spec{name: "gd-a", group: "hq/gd", extra: fake.extra}, spec{name: "hn-a", group: "hq/hn"},
	)
	const ref = "prod/web:stable"
	hn := sites["hn-a"]
	p := promotionAt(t, sites["hq-a"], sites["hq-b"], sites["hq-c"])
	was := push(t, sites["hq-a"], ref, image(t, 1<<16, 1))
	fake.waitServes(ref, was)
	waitServes(t, hn, ref, was)
	p.setStagedPolicy()
	const rate = mib
	for _, s := range p.hq {
		s.link.throttle(rate / len(p.hq))
	}
	// The content takes some time, so that the rollout begins by staging it.
	is := push(t, sites["hq-a"], ref, image(t, 4*mib, 2))
	p.watch(ref, is, map[string]*site{"hn-a": hn})
	slow := func(times int) (remove func()) {
		return fake.AddFault(harbortest.Fault{Match: tagPuts("prod/web", "stable"), Times: times, Status: 503, Code: "UNAVAILABLE", Message: "try later", RetryAfter: "8"})
	}
	remove := slow(0)

	// pending: the client doesn't know whether the rollout has started.
	dead := make(chan struct{})
	go func() { defer close(dead); p.killRoot() }()
	p.begin(planOf(
		"{name: first, groups: [hq/gd], onOffline: wait, soak: 6s}",
		"{name: second, groups: [hq/hn], onOffline: wait, gates: {after: [{approval: {}}]}}",
		fmt.Sprintf("{name: third, groups: [hq], window: {allow: [%q]}}", tomorrow()),
	), "", ref+"@"+is)
	<-dead
	p.watchOrder()
	p.waitPhase("staging", 0)
	p.killRoot()
	if p.waitPhase("staging", 0); fake.Tag("prod/web", "stable") != was {
		t.Fatal("a tag moved before the content was there")
	}
	for _, s := range p.hq {
		s.link.unthrottle()
	}
	p.waitPhase("running", 0)
	p.killRoot()
	p.waitPhase("running", 0)
	remove()
	p.waitPhase("soaking", 0)
	p.killRoot()
	p.waitPhase("soaking", 0)
	p.steer("pause")
	p.killRoot()
	p.waitPhase("paused", 0)
	p.requireNeverServed("hn-a")
	p.steer("resume")
	p.waitPhase("awaiting-approval", 1)
	p.killRoot()
	p.waitPhase("awaiting-approval", 1)
	p.steer("approve")
	p.waitPhase("awaiting-window", 2)
	p.killRoot()
	p.waitPhase("awaiting-window", 2)
	fake.waitServes(ref, is)
	waitServes(t, hn, ref, is)

	remove = slow(0)
	p.steer("rollback")
	p.waitPhase("rolling-back", 2)
	p.killRoot()
	p.waitGroupPhase("hq/gd", "rolling-back")
	remove()
	r := p.waitPhase("rolled-back", 2)
	fake.waitServes(ref, was)
	waitServes(t, hn, ref, was)
	for _, s := range p.hq {
		waitServes(t, s, ref, is) // the push was shown there before
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if opened := r.GetWaves()[1].GetOpened().AsTime(); p.first["hn-a"].Before(opened) {
		t.Errorf("hn-a showed the release %v before its wave opened", opened.Sub(p.first["hn-a"]))
	}
	if soaked := r.GetWaves()[0].GetSoaked().AsDuration(); soaked < 6*time.Second {
		t.Errorf("the first wave soaked for %v", soaked)
	}
	for _, g := range r.GetGroups() {
		if want := map[string]string{"hq/gd": "rolled-back", "hq/hn": "rolled-back"}[g.GetGroup()]; want != "" && g.GetPhase() != want {
			t.Errorf("%s is %s, not %s", g.GetGroup(), g.GetPhase(), want)
		}
		if g.GetGroup() == "hq" && g.GetReleased() != nil {
			t.Error("hq was released, outside its window")
		}
	}
	started := 0
	p.ask("the list", func(ctx context.Context, c adminv1.AdminServiceClient) error {
		stream, err := c.Rollouts(ctx, &adminv1.RolloutsRequest{})
		if err != nil {
			return err
		}
		list, err := stream.Recv()
		started = len(list.GetRollouts())
		return err
	})
	if started != 1 {
		t.Errorf("%d rollouts were started", started)
	}
}

// tomorrow returns a window that is closed for hours.
func tomorrow() string {
	at := time.Now().UTC().Add(12 * time.Hour)
	return fmt.Sprintf("0 %d %d %d * / 1h", at.Hour(), at.Day(), at.Month())
}
