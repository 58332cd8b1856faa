package agent

import (
	"fmt"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestExternalURL: the tree has the address that each master gives to its users, also while that master is down.
func TestExternalURL(t *testing.T) { inWorld(t, testExternalURL) }

func testExternalURL(t *testing.T) {
	const balancer = "https://harbor.example.com"
	sites := start(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true},
		spec{name: "hq-b", group: "hq", fake: true, harbor: true},
		spec{name: "hq-w", group: "hq", extra: "registry: {type: none}\n"})
	a, b, witness := sites["hq-a"], sites["hq-b"], sites["hq-w"]
	has := func(master *site, want string) func() error {
		return func() error {
			stream, err := witness.admin.Tree(t.Context(), &adminv1.TreeRequest{})
			if err != nil {
				return err
			}
			tree, err := stream.Recv()
			if err != nil {
				return err
			}
			for _, g := range tree.GetGroups() {
				for _, m := range g.GetMembers() {
					if m.GetSite() == master.name && m.GetExternalUrl() == want {
						return nil
					}
				}
			}
			return fmt.Errorf("%s lacks %s in %v", master.name, want, tree)
		}
	}
	for _, master := range []*site{a, b} {
		eventually(t, "the first address is known", has(master, master.faulty.URL))
		master.faulty.Turn(func(k *harbortest.Knobs) { k.ExternalURL = balancer + ":443/" })
	}
	time.Sleep(5 * time.Minute)
	eventually(t, "the new address of hq-a is known", has(a, balancer))
	eventually(t, "the new address of hq-b is known", has(b, balancer))

	a.kill()
	a.faulty.Stop()
	witness.waitSiteState("hq-a", "unreachable")
	must(t, has(a, balancer)())

	a.start()
	witness.waitSiteState("hq-a", "degraded")
	time.Sleep(time.Minute) // the group stores what the agent announces
	must(t, has(a, balancer)())
}
