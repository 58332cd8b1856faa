package integration

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// foundAgain does what docs/operate/members.md says for a group that lost its majority for good: it stops the
// agents, moves their data about the group away, and starts them.
func foundAgain(t *testing.T, group ...*site) {
	t.Helper()
	for _, s := range group {
		s.stop()
	}
	for _, s := range group {
		for _, part := range []string{"raft", "store"} {
			dir := filepath.Join(cmp.Or(s.data, s.dir), part)
			if err := os.Rename(dir, dir+".lost"); err != nil {
				t.Fatal(err)
			}
		}
		s.start()
	}
	for _, s := range group {
		s.waitReady()
	}
}

// loseTheDisk makes a member of a group of two come back with an empty disk after the other one gave up its
// leadership. The group can't get a majority any more, and doctor reports that.
func loseTheDisk(t *testing.T, lost, survivor *site) {
	t.Helper()
	loseData(lost)
	eventually(t, survivor.name+" has lost its leadership", func() error {
		out, _ := survivor.ctl("doctor", "--here", "-o", "json")
		return checkContains(string(out), "the group has no root")
	})
	lost.start()
	eventually(t, "doctor says what was lost", func() error {
		out, _ := survivor.ctl("doctor", "--here", "-o", "json")
		return checkContains(string(out), "the disk of "+lost.name+" was lost", "can never elect a root", "A group that lost its majority for good")
	})
}

// TestMajorityLostForGood_Long: one of two members without a witness loses its disk. The group is founded again as
// the documentation says: below headquarters, from its parent; at headquarters, from the survivor's catalog.
// Content that is there does not cross a link again.
func TestMajorityLostForGood_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	t.Run("Province", func(t *testing.T) {
		t.Parallel()
		sites := start(t, spec{name: "hq-a", group: "hq", counted: true}, spec{name: "gd-a", group: "hq/gd", registry: true}, spec{name: "gd-b", group: "hq/gd", registry: true})
		hq, a, b := sites["hq-a"], sites["gd-a"], sites["gd-b"]
		digest := push(t, hq, "app/web:1", image(t, 4*chatter, 2))
		hq.waitDeliveredEverywhere("app/web:1", digest)
		loseTheDisk(t, b, a)
		before := hq.link.down.Load()
		foundAgain(t, a, b)
		next := push(t, hq, "app/web:2", image(t, 1<<14, 1))
		for _, s := range []*site{a, b} {
			waitServes(t, s, "app/web:2", next)
			waitServes(t, s, "app/web:1", digest)
		}
		requireBytesBetween(t, "from headquarters", hq.link.down.Load()-before, 0, 4*chatter)
	})
	t.Run("Headquarters", func(t *testing.T) {
		t.Parallel()
		sites := start(t, spec{name: "hq-a", group: "hq", registry: true, counted: true}, spec{name: "hq-b", group: "hq", registry: true, counted: true}, spec{name: "gd-a", group: "hq/gd", registry: true})
		a, b, gd := sites["hq-a"], sites["hq-b"], sites["gd-a"]
		digest := push(t, a, "app/web:1", image(t, 4*chatter, 2))
		a.waitDeliveredEverywhere("app/web:1", digest)
		loseTheDisk(t, b, a)
		saved := filepath.Join(t.TempDir(), "catalog")
		a.mustCtl("catalog", "save", saved)
		before := a.link.down.Load() + b.link.down.Load()
		foundAgain(t, a, b)
		a.mustCtl("catalog", "restore", saved)
		next := push(t, b, "app/web:2", image(t, 1<<14, 1))
		eventually(t, "what is pushed then is published", func() error {
			if _, code := a.ctl("publish", "app/web:2"); code != 0 {
				return fmt.Errorf("exit %d", code)
			}
			return nil
		})
		for _, s := range []*site{a, b, gd} {
			waitServes(t, s, "app/web:2", next)
			waitServes(t, s, "app/web:1", digest)
		}
		requireBytesBetween(t, "from both masters", a.link.down.Load()+b.link.down.Load()-before, 0, 4*chatter)
	})
}

// loseData kills an agent and removes its data directory. Its registry has its own process, and is not
// affected.
func loseData(s *site) {
	s.t.Helper()
	s.kill()
	if err := os.RemoveAll(s.dir); err != nil {
		s.t.Fatal(err)
	}
}
