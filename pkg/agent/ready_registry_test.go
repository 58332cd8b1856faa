package agent

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func startCityOfThree(t *testing.T) (hq, a, b, c *site) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "sz-a", group: "hq/sz", supervised: true},
		spec{name: "sz-b", group: "hq/sz", supervised: true}, spec{name: "sz-c", group: "hq/sz", supervised: true})
	for _, name := range []string{"hq-a", "sz-a", "sz-b", "sz-c"} {
		sites[name].waitRegistryOffered()
	}
	return sites["hq-a"], sites["sz-a"], sites["sz-b"], sites["sz-c"]
}

// TestRegistryReadiness_WithoutLeader: the last member is offered, also after a restart, but not if an update may be the
// reason why it finds nobody.
func TestRegistryReadiness_WithoutLeader(t *testing.T) {
	inWorld(t, testRegistryReadinessWithoutLeader)
}

func testRegistryReadinessWithoutLeader(t *testing.T) {
	_, a, b, c := startCityOfThree(t)
	b.kill()
	c.kill()
	time.Sleep(time.Minute)
	if _, err := a.get("/readyz"); err == nil {
		t.Error("/readyz succeeds without a leader")
	}
	if _, err := a.get(registryReady); err != nil {
		t.Error(err)
	}

	a.kill()
	a.start()
	a.requireRegistryHidden(rejoinTime - time.Second)
	a.waitRegistryOffered()

	a.restartWith("dataDir:", "sweep: {interval: 7m}\ndataDir:")
	a.requireRegistryHidden(10 * rejoinTime)
	b.start()
	a.waitRegistryOffered()
}

// TestRegistryReadiness_EmptyMember: a member that has lost its disk is offered only when it has the images again.
func TestRegistryReadiness_EmptyMember(t *testing.T) { inWorld(t, testRegistryReadinessEmptyMember) }

func testRegistryReadinessEmptyMember(t *testing.T) {
	hq, a, b, c := startCityOfThree(t)
	digest := hq.push("app/web:1", image(1<<20, 2))
	for _, s := range []*site{a, b, c} {
		s.waitServes("app/web:1", digest)
	}
	c.kill()
	must(t, os.RemoveAll(filepath.Join(c.dir, "data")))
	for _, other := range []*site{hq, a, b} {
		other.linkTo(c).Shape(8<<10, time.Millisecond)
	}
	c.start()
	c.waitReady()
	c.requireRegistryHidden(2 * rejoinTime)
	c.waitRegistryOffered()
	c.requireIntact("app/web", digest)
}

func TestMemberAhead(t *testing.T) {
	member := func(site, state string, revision, pending uint64) *adminv1.TreeMember {
		return &adminv1.TreeMember{Site: site, State: state, Revision: revision, Pending: pending}
	}
	own := member("a", "syncing", 7, 3)
	for name, tt := range map[string]struct {
		own, other *adminv1.TreeMember
		ahead      string
		known      bool
	}{
		"both wait for a slow link":  {own, member("b", "syncing", 7, 3), "", true},
		"the other lacks fewer":      {own, member("b", "synced", 7, 0), "b", true},
		"the other has newer ones":   {own, member("b", "syncing", 9, 5), "b", true},
		"the other has older ones":   {own, member("b", "behind", 2, 0), "", true},
		"the other is down":          {own, member("b", "unreachable", 7, 0), "", true},
		"the other has no registry":  {own, member("b", "witness", 7, 0), "", true},
		"this site has not reported": {member("a", "unknown", 0, 0), member("b", "synced", 0, 0), "", false},
	} {
		if ahead, known := memberAhead([]*adminv1.TreeMember{tt.other, tt.own}, "a"); ahead != tt.ahead || known != tt.known {
			t.Errorf("%s: got %q, %v", name, ahead, known)
		}
	}
}
