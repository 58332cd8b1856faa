package integration

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestUpgrade_Holds_Long: a tree of release 0.2.0 holds a deleted image and the one before a rollout. Its members are
// upgraded one at a time. The holds move, and an undo and a rollback need no transfer.
func TestUpgrade_Holds_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	dir := releasePrograms(t, "c4a26b8c244463027a4af138e163b1541c9fdd2a")
	old, now := tool{t, dir}, tool{t, binaries}
	use := func(s *site) { s.binary = filepath.Join(dir, "fanoutd") }
	const often, size = "sweep: {interval: 2s}\n", 256 << 10
	sites := start(t,
		spec{name: "hq-a", group: "hq", extra: often, laid: use, counted: true},
		spec{name: "gd-a", group: "hq/gd", extra: often, laid: use},
		spec{name: "gd-b", group: "hq/gd", extra: often, laid: use},
		spec{name: "sz-a", group: "hq/gd/sz", extra: often, laid: use},
	)
	hq := sites["hq-a"]
	deleted, was := push(t, hq, "app/gone:1", image(t, size, 1)), push(t, hq, "prod/web:1", image(t, size, 1))
	hq.waitDeliveredEverywhere("app/gone:1", deleted)
	hq.waitDeliveredEverywhere("prod/web:1", was)
	old.mustRun(hq, "unpublish", "app/gone:1", "--wait")
	policies := filepath.Join(t.TempDir(), "policies.yaml")
	if err := os.WriteFile(policies, []byte(oldPolicies), 0o600); err != nil {
		t.Fatal(err)
	}
	old.mustRun(hq, "policy", "apply", "-f", policies)
	is := push(t, hq, "prod/web:1", image(t, size, 1))
	(&upgrade{t: t, sites: sites}).published("prod/web:1", is)
	old.mustRun(hq, "promote", "prod/web:1", "--yes", "--wait")

	// holdsAre waits until a site has a number of holds in the teams' repositories, and another one in fanout's.
	holdsAre := func(s *site, beside, private int) {
		t.Helper()
		eventually(t, "the holds of "+s.name, func() error {
			all := strings.Join(append(holdDirs(t, s, "app/gone"), holdDirs(t, s, "prod/web")...), "\n")
			if strings.Count(all, "fanout-hold.") != beside || strings.Count(all, "fanout/held/") != 2*private {
				return fmt.Errorf("they are\n%s", all)
			}
			return nil
		})
	}
	replace := func(s *site, extra string) {
		s.stop()
		s.binary, s.extra = "", s.extra+extra
		s.start()
		s.waitReady()
	}
	for _, s := range sites {
		holdsAre(s, 3, 0)
	}
	const private = "holds: {staged: private}\n"
	replace(sites["gd-a"], private)
	replace(hq, private)
	holdsAre(hq, 0, 3)
	holdsAre(sites["gd-a"], 3, 0) // the other member would not find them
	replace(sites["gd-b"], private)
	holdsAre(sites["gd-a"], 0, 3)
	holdsAre(sites["gd-b"], 0, 3)
	replace(sites["sz-a"], "")
	holdsAre(sites["sz-a"], 2, 1) // with its old configuration, staged content can still be pulled

	var list struct{ Rollouts []struct{ ID string } }
	hq.ctlJSON(&list, "rollout", "list", "--all")
	before := hq.link.down.Load()
	now.mustRun(hq, "rollout", "rollback", list.Rollouts[0].ID, "--yes")
	now.mustRun(hq, "undo", "app/gone:1")
	for _, s := range sites {
		if s != hq { // headquarters still shows what was pushed there
			waitServes(t, s, "prod/web:1", was)
		}
		waitServes(t, s, "app/gone:1", deleted)
	}
	requireBytesBetween(t, "a rollback and an undo", hq.link.down.Load()-before, 0, size/2)
}
