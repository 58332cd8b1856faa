package agent

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/catalog"
)

var (
	firstUpgradeSeed = flag.Uint64("upgrade.seed", 1, "the first seed of TestSelfUpgrade_Faults_Long")
	upgradeSeeds     = flag.Uint64("upgrade.seeds", 4, "the number of seeds of TestSelfUpgrade_Faults_Long")
)

// TestSelfUpgrade_Faults_Long cuts the power and the links at random moments of an upgrade, and may roll it back.
// Afterwards, each site runs what the rollout says, and has all pushes.
func TestSelfUpgrade_Faults_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("each seed runs a tree for half an hour of virtual time")
	}
	for seed := *firstUpgradeSeed; seed < *firstUpgradeSeed+*upgradeSeeds; seed++ {
		subtestInWorld(t, fmt.Sprint(seed), func(t *testing.T) { upgradeWithFaults(t, rand.New(rand.NewPCG(seed, 0))) })
	}
}

func upgradeWithFaults(t *testing.T, random *rand.Rand) {
	f := startFleet(t, append(hqAndThree(), spec{name: "sz-a", group: "hq/gd/sz"}))
	all := []string{"hq-a", "gd-a", "gd-b", "gd-c", "sz-a"}
	links := [][2]string{{"hq", "hq/gd"}, {"hq/gd", "hq/gd/sz"}}
	pause := func(limit time.Duration) { time.Sleep(time.Duration(random.Int64N(int64(limit)))) }

	p := f.upgradeTo("1.1.0", "hq/gd/sz", "hq/gd")
	const faults = 6
	rollbackAfter := random.IntN(2 * faults)
	pushed := map[string]string{}
	for i := range faults {
		pause(2 * time.Minute)
		if random.IntN(2) == 0 {
			m := f.machines[all[random.IntN(len(all))]]
			t.Logf("%s loses its power, and runs a candidate: %v", m.name, m.state().Candidate.IsActive())
			m.kill()
			pause(90 * time.Second)
			m.powerOn()
		} else {
			ends := links[random.IntN(len(links))]
			t.Logf("the link %v is silent", ends)
			link := f.hq.world.Link(ends[0], ends[1])
			link.Silence()
			pause(7 * time.Minute)
			link.Heal()
		}

		// Headquarters refuses a push and a command while it restarts, so both wait for its switch.
		f.waitSlowly("headquarters is at rest", func() error {
			if a := f.machines["hq-a"].running(); a == nil || !isAtRest(a) {
				return fmt.Errorf("it switches")
			}
			_, err := f.hq.get("/readyz")
			return err
		})
		ref := fmt.Sprint("app/web:", i)
		pushed[ref] = f.hq.push(ref, image(1<<10, 1))
		if i == rollbackAfter {
			t.Log("the rollback begins")
			p.steer(catalog.SteerRollback)
		}
	}

	if rollbackAfter < faults {
		f.waitRollout(p, catalog.RolloutRolledBack)
		f.waitVersion(packagedVersion, all...)
	} else {
		f.waitRollout(p, catalog.RolloutSucceeded)
		f.waitVersion("1.1.0", all...)
	}
	for ref, digest := range pushed {
		for _, name := range []string{"gd-a", "gd-b", "sz-a"} {
			f.sites[name].waitServes(ref, digest)
		}
	}
}

func isAtRest(a *Agent) bool {
	state := upgrade.StateName(a.upgrader.Report().GetState())
	return state != "waiting" && state != "returning" && state != "unspecified"
}
