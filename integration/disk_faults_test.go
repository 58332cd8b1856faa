package integration

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

const (
	fullDisk = "no space left on device"
	noRoom   = "the disk of the registry is full, and the image needs "
)

// waits waits until where reports that a site has not received a record, with the given words.
func waits(t testing.TB, hq *site, at, ref string, words ...string) {
	t.Helper()
	eventually(t, ref+" is said to wait at "+at, func() error {
		for _, w := range hq.where(ref) {
			if w.Site == at && w.State == "waiting" {
				return checkContains(w.Reason, words...)
			}
		}
		return fmt.Errorf("%+v", hq.where(ref))
	})
}

// TestFullDisk_Long fills the disk of a province: first so that no blob fits, then so that the raft log doesn't
// fit either.
func TestFullDisk_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	for _, embedded := range []bool{false, true} {
		t.Run(fmt.Sprintf("embedded=%v", embedded), func(t *testing.T) {
			t.Parallel()
			disk := mountDisk(t, 48<<20)
			gd := spec{name: "gd-a", group: "hq/gd", data: disk.data()}
			if !embedded {
				gd.extra = serveFake(t, "oci", harbortest.Config{Knobs: harbortest.Knobs{Plain: true}}).extra
			}
			sites := start(t, spec{name: "hq-a", group: "hq"}, gd, spec{name: "sz-a", group: "hq/gd/sz"}, spec{name: "hn-a", group: "hq/hn"})
			hq := sites["hq-a"]
			hq.waitDeliveredEverywhere("app/first:1", push(t, hq, "app/first:1", image(t, 64<<10, 1)))

			half := ""
			if embedded { // the image would take the reserve
				disk.fill(t, 3<<20)
				half = push(t, hq, "app/half:1", image(t, 2<<20, 1))
				waitRefFailed(t, hq, "gd-a", "app/half:1", noRoom)
				waitSiteState(t, hq, "gd-a", "degraded", noRoom, "next attempt")
			}
			disk.fill(t, 0)
			web := push(t, hq, "app/web:1", image(t, 2<<20, 2))
			if embedded { // the tree still reports the first ref
				waitRefFailed(t, hq, "gd-a", "app/web:1")
			} else {
				waitRefFailed(t, hq, "gd-a", "app/web:1", fullDisk)
				waitSiteState(t, hq, "gd-a", "degraded", fullDisk)
			}
			waitServes(t, sites["hn-a"], "app/web:1", web)

			many, last := pushManyTags(t, hq, "app/many", 300)
			waitSiteState(t, hq, "gd-a", "degraded", "raft log: ", fullDisk, "every second")
			waits(t, hq, "gd-a", last, "raft log: ", "the disk of the agent is full", "every second")
			waitServes(t, sites["hn-a"], last, many)
			sites["gd-a"].waitAlive()

			// An agent that is killed now starts again on the full disk. It can lead its group if its raft
			// log has free pages for a new term. Otherwise it waits for free space.
			sites["gd-a"].kill()
			before := sites["gd-a"].log.Len()
			sites["gd-a"].start()
			sites["gd-a"].waitAlive()
			eventually(t, "it is back, or waits for free space", func() error {
				sites["gd-a"].mu.Lock()
				log := sites["gd-a"].log.String()[before:]
				sites["gd-a"].mu.Unlock()
				if strings.Contains(log, "the raft log can't be written") {
					return nil
				}
				out, err := hq.getDocument(nil, "tree")
				return errors.Join(err, checkContains(string(out), fullDisk))
			})

			disk.empty(t)
			hq.waitDeliveredEverywhere("app/web:1", web)
			if embedded {
				hq.waitDeliveredEverywhere("app/half:1", half)
			}
			hq.waitDeliveredEverywhere(last, many)
			waitSiteState(t, hq, "gd-a", "synced")
			waitSiteState(t, hq, "sz-a", "synced")
		})
	}
}

// TestFullRaftDisk_Long fills the disk of one of three members of headquarters, once of the root and once of
// another one.
func TestFullRaftDisk_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	for _, full := range []string{"root", "follower"} {
		t.Run(full, func(t *testing.T) {
			t.Parallel()
			var specs []spec
			disks := map[string]*smallDisk{}
			for _, name := range []string{"hq-a", "hq-b", "hq-c"} {
				disks[name] = mountDisk(t, 48<<20)
				specs = append(specs, spec{name: name, group: "hq", data: disks[name].data()})
			}
			sites := start(t, append(specs, spec{name: "gd-a", group: "hq/gd"})...)
			root := rootOf(t, sites, sites["hq-a"])
			var other *site
			for _, s := range root.members {
				if s != root {
					other = s
				}
			}
			victim, at := root, other // at is not affected
			if full == "follower" {
				victim, at = other, root
			}
			at.waitDeliveredEverywhere("app/first:1", push(t, at, "app/first:1", image(t, 64<<10, 1)))
			disks[victim.name].fill(t, 0)
			many, last := pushManyTags(t, at, "app/many", 300)
			waitServes(t, sites["gd-a"], last, many)
			waitSiteState(t, at, victim.name, "degraded", "raft log: ", fullDisk, "every second")
			victim.waitAlive()
			if now := rootOf(t, sites, at); now == victim {
				t.Error("the member with the full disk is the root")
			}
			disks[victim.name].empty(t)
			at.waitDeliveredEverywhere(last, many)
			waitServes(t, victim, last, many)
			waitSiteState(t, at, victim.name, "synced")
		})
	}
}

// TestFullRaftDiskAlone_Long fills the disk of a headquarters with one member. What is published meanwhile is not
// acknowledged, and takes effect when there is free space.
func TestFullRaftDiskAlone_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	disk := mountDisk(t, 48<<20)
	fake := serveFake(t, "oci", harbortest.Config{Knobs: harbortest.Knobs{Plain: true}})
	sites := start(t,
		spec{name: "hq-a", group: "hq", data: disk.data(), extra: fake.extra + "sweep: {interval: 1s}\n"}, spec{name: "gd-a", group: "hq/gd"})
	hq := sites["hq-a"]
	auth := remote.WithAuth(&authn.Basic{Username: fake.Username(), Password: fake.Password()})
	at := &site{name: "fake", reg: fake.addr}
	img := image(t, 1<<10, 1)
	if err := remote.Write(reference(t, at, "app/many:0"), img, auth); err != nil {
		t.Fatal(err)
	}
	digest, err := img.Digest()
	if err != nil {
		t.Fatal(err)
	}
	waitServes(t, sites["gd-a"], "app/many:0", digest.String())
	disk.fill(t, 0)
	last := ""
	for i := range 300 {
		last = fmt.Sprintf("app/many:%d", i)
		if err := remote.Put(reference(t, at, last), img, auth); err != nil {
			t.Fatal(err)
		}
	}
	waitSiteState(t, hq, "hq-a", "degraded", "raft log: ", fullDisk, "every second")
	if out, code := hq.ctl("publish", last, "--timeout", "2s"); code == 0 {
		t.Errorf("a publish on the full disk is acknowledged: %s", out)
	}
	hq.waitAlive()
	disk.empty(t)
	for i := range 300 {
		waitServes(t, sites["gd-a"], fmt.Sprintf("app/many:%d", i), digest.String())
	}
	waitSiteState(t, hq, "hq-a", "synced")
}
