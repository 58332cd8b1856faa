package integration

import (
	"fmt"
	"os"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// harborsOrDoubles returns the two Harbors that the environment names, or else doubles of them. Both have an
// account for an agent.
func harborsOrDoubles(t testing.TB) (a, b *realHarbor) {
	t.Helper()
	if os.Getenv("FANOUT_TEST_HARBOR_A_URL") != "" {
		a, b = realHarbors(t)
		a.createRobot(uniqueName("hq"))
		b.createRobot(uniqueName("gd"))
		return a, b
	}
	double := func() *realHarbor {
		fake := serveFake(t, "harbor", harbortest.Config{})
		return &realHarbor{t: t, url: "http://" + fake.addr, addr: fake.addr, user: harbortest.Administrator, secret: harbortest.AdministratorPassword,
			robotUser: fake.Username(), robotPw: fake.Password()}
	}
	return double(), double()
}

// TestHarborTiers_Long: headquarters and a province have a Harbor, and a city below them has the agent's own
// registry. Images cascade through all of them, also after the province's agent and each Harbor were away
// during pushes, and a release moves in two waves and back. Nobody does anything to repair it, and the sweep
// at headquarters is too rare to help.
//
// It uses the real Harbors that TestHarbor describes, or else doubles.
func TestHarborTiers_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	a, b := harborsOrDoubles(t)
	p := &pair{a: a, b: b, project: uniqueName("tiers"), far: newUplink(t, a.addr), up: newUplink(t, b.addr)}
	a.removeAtEnd(p.project)
	b.removeAtEnd(p.project)
	a.createProject(p.project, -1)
	sites := start(t,
		spec{name: "hq-a", group: "hq", counted: true, extra: a.agentConfig(p.far.addr, "sweep: {interval: 1h}\n")},
		spec{name: "gd-a", group: "hq/gd", counted: true, extra: b.agentConfig(p.up.addr, "")},
		spec{name: "sz-a", group: "hq/gd/sz"},
	)
	p.hq, p.gd, p.city = sites["hq-a"], sites["gd-a"], sites["sz-a"]
	a.addWebhook(p.project, "http://"+p.hq.http+"/hooks/harbor", "", "Default", "PUSH_ARTIFACT", "DELETE_ARTIFACT")
	p.run(t,
		harborCase{"cascade", tiersCascade},
		harborCase{"province's agent away", tiersAgentAway},
		harborCase{"province's Harbor away", tiersHarborAway},
		harborCase{"headquarters' Harbor away", tiersSourceAway},
		harborCase{"waves", tiersWaves},
	)
	if !t.Failed() {
		for _, s := range sites {
			waitSiteState(t, p.hq, s.name, "synced")
		}
	}
}

// pushedSize is how large the layers of releases are together.
const pushedSize = 3 * mib

func tiersCascade(t *testing.T, p *pair) {
	p.requireSentOnce(t, pushedSize, func() { p.waitServeAll(p.releases(t, "1")) })
}

func tiersAgentAway(t *testing.T, p *pair) {
	p.gd.kill()
	digests := p.releases(t, "2")
	p.requireSentOnce(t, pushedSize, func() {
		p.gd.start()
		p.waitServeAll(digests)
	})
}

// tiersHarborAway: the province's agent passes on what its own registry can't take yet.
func tiersHarborAway(t *testing.T, p *pair) {
	back := p.up.disconnect()
	defer back()
	p.requireSentOnce(t, pushedSize, func() {
		digests := p.releases(t, "3")
		for ref, digest := range digests {
			waitRefFailed(t, p.hq, "gd-a", ref)
			waitServes(t, p.city, ref, digest)
		}
		back()
		p.waitServeAll(digests)
	})
}

// tiersSourceAway: the agent at headquarters hears of pushes, but can't read them until later.
func tiersSourceAway(t *testing.T, p *pair) {
	back := p.far.disconnect()
	defer back()
	digests := p.releases(t, "4")
	eventually(t, "headquarters says that the pushes are not published", func() error {
		var tree view.Tree
		out, err := p.hq.getDocument(&tree, "tree")
		if err == nil && tree.UnpublishedTotal != uint64(len(digests)) {
			err = fmt.Errorf("%s", out)
		}
		return err
	})
	waitSiteState(t, p.hq, "hq-a", "degraded", "asked again every second")
	back()
	p.waitServeAll(digests)
}

// tiersWaves: a release is staged at both sites, shown by the city first, then by the province, whose agent
// restarts meanwhile, and rolled back.
func tiersWaves(t *testing.T, p *pair) {
	ref, fresh := p.repo("prod/web:stable"), p.repo("prod/web:2.0")
	was := p.a.push(ref, image(t, 1<<16, 1))
	p.waitServeAll(map[string]string{ref: was})
	prom := promotionAt(t, p.hq)
	prom.setStagedPolicy(&catalogv1.Policy{Name: "harbor", Repositories: []string{p.project + "/prod/**"}, Delivery: "staged"})
	img := image(t, mib, 2)
	is := p.a.push(ref, img)
	p.a.push(fresh, img)
	p.hq.waitStaged(ref, "gd-a", "sz-a")
	p.hq.waitStaged(fresh, "gd-a", "sz-a")
	p.b.waitServes(ref, was)

	prom.begin(planOf("{name: city, groups: [hq/gd/sz], gates: {after: [{approval: {}}]}}", `{name: rest, groups: ["**"], onOffline: wait}`), "", ref, fresh)
	prom.waitPhase("awaiting-approval", 0)
	waitServes(t, p.city, ref, is)
	waitServes(t, p.city, fresh, is)
	p.waitTags("prod/web", "stable")
	p.b.waitServes(ref, was)
	p.gd.kill()
	prom.steer("approve")
	p.gd.start()
	prom.waitPhase("succeeded", 2)
	p.b.waitComplete(ref, is)
	p.b.waitComplete(fresh, is)

	prom.steer("rollback")
	prom.waitPhase("rolled-back", 2)
	p.b.waitComplete(ref, was)
	p.waitTags("prod/web", "stable")
	waitServes(t, p.city, ref, was)
	if err := checkGone(t, p.city, fresh); err != nil {
		t.Errorf("the city after the rollback: %v", err)
	}
}
