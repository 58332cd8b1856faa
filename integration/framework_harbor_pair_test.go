// This file has a tree beside two real Harbors.

package integration

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// pair is a fabric of two sites, each beside a real Harbor: hq-a beside a, gd-a beside b.
type pair struct {
	a, b    *realHarbor
	hq, gd  *site
	up      *uplink // between gd-a and its Harbor
	project string  // exists only at a
	far     *uplink // between hq-a and its Harbor, if there is one
	city    *site   // below gd-a, if there is one
}

// harborCase is a part of a test that needs a fabric beside Harbors.
type harborCase struct {
	name string
	run  func(*testing.T, *pair)
}

// run runs cases one after the other, and logs how long they take.
func (p *pair) run(t *testing.T, cases ...harborCase) {
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			p := *p
			a, b := *p.a, *p.b
			a.t, b.t, p.a, p.b = t, t, &a, &b
			begin := time.Now()
			c.run(t, &p)
			t.Logf("took %s", time.Since(begin).Round(time.Millisecond))
		})
	}
}

// uniqueName returns a name that no earlier run has used.
func uniqueName(what string) string {
	return fmt.Sprintf("fanout-%s-%s", what, strconv.FormatInt(time.Now().UnixMilli(), 36))
}

// harborPair starts the fabric. The agents use robot accounts with the minimum permissions.
func harborPair(t testing.TB, headquarters string, province ...string) *pair {
	t.Helper()
	return harborPairOf(t, nil, headquarters, province...)
}

// harborPairOf is like harborPair, and calls laid for each site before it is started.
func harborPairOf(t testing.TB, laid func(*site), headquarters string, province ...string) *pair {
	t.Helper()
	a, b := realHarbors(t)
	p := &pair{a: a, b: b, project: uniqueName("app")}
	a.createRobot(uniqueName("hq"))
	b.createRobot(uniqueName("gd"))
	for _, h := range []*realHarbor{a, b} { // before start, so that the agents are stopped then and restore nothing
		h.removeAtEnd(p.project)
		h.removeAtEnd(p.quotaProject())
	}
	a.createProject(p.project, -1)
	p.up = newUplink(t, b.addr)
	sites := start(t,
		spec{name: "hq-a", group: "hq", counted: true, laid: laid, extra: a.agentConfig(a.addr, headquarters)},
		spec{name: "gd-a", group: "hq/gd", laid: laid, extra: b.agentConfig(p.up.addr, "sweep: {interval: 1h}\n"+strings.Join(province, ""))},
	)
	p.hq, p.gd = sites["hq-a"], sites["gd-a"]
	return p
}

// quotaProject returns the name of a second project, for the test of a quota.
func (p *pair) quotaProject() string { return p.project + "-small" }

// repo returns the name of a repository in the test's project.
func (p *pair) repo(name string) string { return p.project + "/" + name }

// showsWithin waits until B shows a digest.
func (p *pair) showsWithin(t testing.TB, limit time.Duration, ref, digest string) {
	t.Helper()
	within(t, limit, "B shows "+ref, func() error {
		got, err := p.b.servedDigest(ref)
		if err == nil && got != digest {
			err = fmt.Errorf("it shows %s", got)
		}
		return err
	})
}

// versions pushes v1 to vN, and returns their digests by tag. Retention compares whole seconds, so each gets its own.
func (p *pair) versions(t *testing.T, repo string, n int) map[string]string {
	digests := map[string]string{}
	for i := 1; i <= n; i++ {
		time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second)))
		tag := fmt.Sprint("v", i)
		digests[tag] = p.a.push(p.repo(repo+":"+tag), image(t, 1<<12, 1))
	}
	return digests
}

// purgeIs waits until where gives a purge one of some states at a site.
func (p *pair) purgeIs(t *testing.T, ref, site string, states ...string) {
	t.Helper()
	eventually(t, fmt.Sprintf("the purge at %s is %v", site, states), func() error {
		var w struct {
			Sites []struct{ Site, Purge string }
		}
		out, err := p.hq.getDocument(&w, "where", "ref", ref)
		for _, s := range w.Sites {
			if s.Site == site && slices.Contains(states, s.Purge) {
				return nil
			}
		}
		return fmt.Errorf("%s (%v)", out, err)
	})
}

// stageAll gives the test's project a policy for staged delivery.
func (p *pair) stageAll(t *testing.T) *promotion {
	prom := promotionAt(t, p.hq)
	prom.ask("policies", func(ctx context.Context, c adminv1.AdminServiceClient) error {
		_, err := c.SetPolicies(ctx, &adminv1.SetPoliciesRequest{Policies: []*catalogv1.Policy{
			{Name: "releases", Repositories: []string{p.project + "/**"}, Delivery: "staged"}}})
		return err
	})
	return prom
}

// waitServeAll waits until the province and the city show refs, and compares all content below them.
func (p *pair) waitServeAll(digests map[string]string) {
	p.b.t.Helper()
	for ref, digest := range digests {
		p.b.waitComplete(ref, digest)
		waitServes(p.b.t, p.city, ref, digest)
		p.hq.waitDeliveredEverywhere(ref, digest)
	}
}

// releases pushes images with a common layer to two repositories, each under a new tag and under latest.
func (p *pair) releases(t *testing.T, name string) (digests map[string]string) {
	t.Helper()
	shared := layer(t, mib)
	digests = map[string]string{}
	for _, ref := range []string{p.repo("web:latest"), p.repo("web:" + name), p.repo("team/api:" + name), p.repo("team/api:latest")} {
		digests[ref] = p.a.push(ref, withLayers(t, image(t, mib/2, 1), shared))
	}
	return digests
}

// requireSentOnce checks that blobs of this size crossed each of the two links once.
func (p *pair) requireSentOnce(t *testing.T, size int64, do func()) {
	t.Helper()
	first, second := p.hq.link.down.Load(), p.gd.link.down.Load()
	do()
	requireBytesBetween(t, "from headquarters to the province", p.hq.link.down.Load()-first, size, maxLinkBytes(size))
	requireBytesBetween(t, "from the province to the city", p.gd.link.down.Load()-second, size, maxLinkBytes(size))
}

// waitTags waits until the province's Harbor shows these tags in a repository, and a hold for staged content.
func (p *pair) waitTags(repo string, want ...string) {
	p.b.t.Helper()
	eventually(p.b.t, "the province's tags", func() error {
		all, err := remote.List(p.b.reference(p.repo(repo)).Context(), p.b.auth())
		shown := slices.DeleteFunc(slices.Clone(all), func(tag string) bool { return strings.HasPrefix(tag, "fanout-hold.") })
		if err == nil && (!slices.Equal(shown, want) || len(shown) == len(all)) {
			err = fmt.Errorf("it shows tags %v, want %v and a hold", all, want)
		}
		return err
	})
}
