package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/view"
)

// A province is down during some pushes. The root at which they were published is lost right after that, while a third
// copy may still be on its way.
func TestKilledAgentsCatchUp(t *testing.T) { inWorld(t, testKilledAgentsCatchUp) }

func testKilledAgentsCatchUp(t *testing.T) {
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq"},
		spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	origin, pushed := all["hq-a"], map[string]string{}
	origin.becomeRoot()
	origin.linkTo(all["hq-b"]).Shape(4*world.Mbit, time.Millisecond)
	origin.linkTo(all["hq-c"]).Shape(world.Mbit, time.Millisecond)
	all["gd-a"].kill()
	for _, ref := range []string{"app/web:1", "app/web:2"} {
		pushed[ref] = origin.push(ref, image(128<<10, 2))
		_, err := origin.publish(&adminv1.PublishRequest{Ref: ref})
		must(t, err)
	}
	origin.kill()
	pushed["app/web:3"] = all["hq-b"].push("app/web:3", image(1<<10, 1))
	all["gd-a"].start()
	for ref, digest := range pushed {
		all["sz-a"].waitServes(ref, digest)
		all["hq-c"].waitServes(ref, digest)
	}
	origin.start()
	for ref, digest := range pushed {
		origin.waitServes(ref, digest)
		origin.waitDeliveredEverywhere(ref, digest)
	}
}

// If an agent's group has no root, /readyz and gRPC's health service both report that, while /healthz reports that the
// agent runs.
func TestHealth(t *testing.T) { inWorld(t, testHealth) }

func testHealth(t *testing.T) {
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"})
	a, b := all["hq-a"], all["hq-b"]
	client := healthv1.NewHealthClient(dialGRPC(t, a.addr(7401), nil))
	const serving, not = healthv1.HealthCheckResponse_SERVING, healthv1.HealthCheckResponse_NOT_SERVING
	answers := func(page string, ok bool, ready healthv1.HealthCheckResponse_ServingStatus, words ...string) {
		t.Helper()
		eventually(t, page, func() error {
			body, err := a.get(page)
			if ok != (err == nil) || !ok && checkContains(err.Error(), "503") != nil {
				return fmt.Errorf("%s, %v", body, err)
			}
			for service, want := range map[string]healthv1.HealthCheckResponse_ServingStatus{"": ready, "live": serving} {
				if got, err := client.Check(t.Context(), &healthv1.HealthCheckRequest{Service: service}); got.GetStatus() != want {
					return fmt.Errorf("gRPC says %s of %q: %v", got, service, err)
				}
			}
			return checkContains(body, words...)
		})
	}
	answers("/readyz?verbose", true, serving, `"raft":"ok"`, `"catalog":"ok"`, `"registry":"ok"`, `"sweep":"ok"`)
	b.kill()
	answers("/readyz", false, not)
	answers("/readyz?verbose", false, not, `"raft":"the group has no root now`)
	answers("/healthz", true, not)
	b.start()
	answers("/readyz", true, serving)
}

// startProvinceOfThree delivers app/web:1 to a province that gd-a leads, and to its city.
func startProvinceOfThree(t *testing.T) map[string]*site {
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "gd-b", group: "hq/gd"},
		spec{name: "gd-w", group: "hq/gd", extra: witness}, spec{name: "sz-a", group: "hq/gd/sz"})
	all["gd-a"].becomeRoot()
	hq := all["hq-a"]
	hq.waitSiteState("sz-a", "synced")
	hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", image(1<<10, 1)))
	return all
}

// A province that has lost a member still answers, and headquarters' tree reports both facts. When the member returns, it
// lags by what it missed, never by what it had.
func TestMemberAway(t *testing.T) { inWorld(t, testMemberAway) }

func testMemberAway(t *testing.T) {
	all := startProvinceOfThree(t)
	hq, away := all["hq-a"], all["gd-b"]
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	frames, err := hq.admin.Tree(ctx, &adminv1.TreeRequest{Watch: true})
	must(t, err)
	// watch reads the updates of the tree until the member has a state and a lag.
	watch := func(state string, lag uint64) (*adminv1.TreeResponse, *adminv1.TreeGroup) {
		t.Helper()
		for {
			tree, err := frames.Recv()
			must(t, err)
			g := tree.GetGroups()[1]
			m := g.GetMembers()[slices.IndexFunc(g.GetMembers(), func(m *adminv1.TreeMember) bool { return m.GetSite() == away.name })]
			if m.GetLag() > 1 || m.GetState() == "unknown" && !m.GetLastContact().IsValid() {
				t.Errorf("it has reported, and missed one revision at most: %v", m)
			}
			if m.GetState() == state && m.GetLag() == lag {
				return tree, g
			}
		}
	}
	watch("synced", 0)
	away.kill()
	tree, g := watch("unreachable", 0)
	if g.GetState() != "unreachable" || !g.GetAnswers() || time.Since(g.GetLastContact().AsTime()) > 10*time.Second {
		t.Errorf("the group answers: %v", g)
	}
	must(t, checkContains(view.TreeOf(tree).Text(view.Style{}), "root gd-a answers"))
	all["gd-a"].waitServes("app/web:2", hq.push("app/web:2", image(1<<10, 1)))
	watch("unreachable", 1)
	away.start()
	watch("synced", 0)
}

// The root of a province fails together with a city. What both reported to headquarters stays valid: no image is ever
// reported as missing where it was delivered. The new root, which has no reports from them, says so.
func TestRootAway(t *testing.T) { inWorld(t, testRootAway) }

func testRootAway(t *testing.T) {
	const ref = "app/web:1"
	all := startProvinceOfThree(t)
	hq := all["hq-a"]
	all["sz-a"].kill()
	all["gd-a"].kill()
	why := func(s *site, at string) *adminv1.WhyResponse {
		w, _ := s.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: ref, Site: at})
		if strings.Contains(w.GetAnswer(), "is not at") {
			t.Errorf("%s says: %s", s.name, w.GetAnswer())
		}
		return w
	}
	eventually(t, "there is another root, and both are remembered", func() error {
		for _, name := range []string{"gd-a", "sz-a"} {
			if w := why(hq, name); w.GetState() != "delivered" || w.GetHops()[1].GetRoot() != "gd-b" || w.GetCause() != "unreachable" {
				return fmt.Errorf("%s: %v", name, w)
			}
		}
		return nil
	})
	hq.waitDeliveredEverywhere(ref, hq.digestOf(ref))
	if w := why(all["gd-b"], "sz-a"); w.GetState() != "unknown" ||
		!strings.HasPrefix(w.GetAnswer(), "it is not known whether "+ref+" is at sz-a: ") {
		t.Errorf("the new root says: %v", w)
	}
}

// The member that delivers to a shared storage is killed in the middle of a blob, and the other one completes the delivery.
func TestSharedStorage_Takeover(t *testing.T) { inWorld(t, testSharedStorageTakeover) }

func testSharedStorageTakeover(t *testing.T) {
	keys := sharedDirectory(t)
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", keys: keys},
		spec{name: "gd-b", group: "hq/gd", keys: keys}, spec{name: "gd-w", group: "hq/gd", extra: witness})
	hq, one, other := all["hq-a"], all["gd-a"], all["gd-b"]
	hq.world.Link("hq", "hq/gd").Shape(8*world.Mbit, time.Millisecond)
	digest := hq.push("app/web:1", image(2*mib, 1))
	until(t, "one of them has begun", func() bool { return receivedBytes(one, other) >= mib/2 })
	if receivedBytes(one) == 0 {
		one, other = other, one
	}
	if n := receivedBytes(other); n > 0 {
		t.Errorf("%s has taken %v bytes, too", other.name, n)
	}
	one.kill()
	other.waitServes("app/web:1", digest)
	one.start()
	if hq.waitDeliveredEverywhere("app/web:1", digest); receivedBytes(one) > 0 {
		t.Errorf("%s took %v bytes of what was there when it came back", one.name, receivedBytes(one))
	}
}
