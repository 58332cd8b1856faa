package integration

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	selfupgrade "github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/view"
)

// TestSelfUpgrade_WholeTree_Long upgrades a tree with commands at headquarters alone, while pushes go on.
func TestSelfUpgrade_WholeTree_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	u := newUpgradeTree(t, treeShape{hasProvince: true})
	u.requireCityHidden()
	leader := u.provinceLeader()
	version := testVersion(1, "plain")
	u.release(patchedProgram, version)

	stopPushing := u.keepPushing()
	stopWatching := u.watchSwitches()
	u.promote(version)
	u.waitPhase("succeeded")
	u.requireAllWork(version)
	order := stopWatching()
	pushed := stopPushing()

	t.Logf("the sites have switched in the order %v, during %d pushes", order, len(pushed))
	if len(order) != len(u.sites()) || order[0] != u.city.name || !slices.Equal(order[3:], []string{leader, u.hq.name}) {
		t.Errorf("want the city first, and the province's leader %s and headquarters last", leader)
	}
	for ref, digest := range pushed {
		u.waitDelivered(ref, digest)
	}
	u.hq.run("tar --list --file " + packagedDir + "/before-upgrade.tar")

	u.finalize()
	for _, h := range u.sites() {
		u.waitFinal(h, version)
		h.requireSandboxed()
		if got := h.packageVersion(); got != strings.Replace(packagedVersion, "-", "~", 1) {
			t.Errorf("the package of %s has changed to %s", h.name, got)
		}
	}
	u.hq.requireFails("fanoutctl rollout rollback "+upgraderef.Repository+" --yes", "final")

	// The final build starts after a reboot, and is the one to which the next upgrade goes back.
	u.city.run("systemctl restart fanoutd")
	u.requireAllWork(version)
	next := testVersion(2, "crash")
	u.release(patchedProgram, next)
	u.promote(next)
	u.requireStoppedAtCanary()
	u.rollBack()
	u.requireAllWork(version)
}

// requireCityHidden checks that headquarters can't connect to the city, even with a route to it.
func (u *upgradeTree) requireCityHidden() {
	u.hq.run(fmt.Sprint("ip route add 192.168.7.0/24 via 10.99.0.", u.router.network.hosts))
	if err := u.hq.checkConnects("192.168.7.2:7400"); err == nil {
		u.t.Fatal("headquarters can connect to the city")
	}
}

func (h *host) checkConnects(address string) error {
	return callIn(h.pid, func() error {
		conn, err := net.DialTimeout("tcp", address, time.Second)
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

func (u *upgradeTree) provinceLeader() string {
	var tree view.Tree
	if err := u.ask("tree", &tree); err != nil {
		u.t.Fatal(err)
	}
	return tree.Groups[slices.IndexFunc(tree.Groups, func(g view.Group) bool { return g.Group == "hq/gd" })].Root
}

// repeat calls a function regularly in another goroutine, until the test ends or the result is called.
func repeat(t *testing.T, interval time.Duration, step func()) (stop func()) {
	done := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		for ticks := time.Tick(interval); ; {
			select {
			case <-done:
				return
			case <-ticks:
				step()
			}
		}
	})

	stop = sync.OnceFunc(func() {
		close(done)
		running.Wait()
	})
	t.Cleanup(stop)
	return stop
}

// keepPushing pushes images to headquarters. stop returns the digest of each ref that the registry has acknowledged.
func (u *upgradeTree) keepPushing() (stop func() map[string]string) {
	pushed := map[string]string{}
	attempts := 0
	stopRepeating := repeat(u.t, 500*time.Millisecond, func() {
		attempts++
		ref := fmt.Sprint("shop/busy:", attempts)
		img := image(u.t, 1<<10, 1)
		if digest, err := img.Digest(); err == nil && u.tryPush(ref, img) == nil {
			pushed[ref] = digest.String()
		}
	})

	return func() map[string]string {
		stopRepeating()
		u.t.Logf("headquarters has acknowledged %d of %d pushes", len(pushed), attempts)
		return pushed
	}
}

// watchSwitches checks that at most one member of the province is down or in its trial. stop returns the sites in
// the order in which their trials began.
func (u *upgradeTree) watchSwitches() (stop func() []string) {
	var order []string
	var reportOnce sync.Once
	stopRepeating := repeat(u.t, 50*time.Millisecond, func() {
		var away []string
		for _, h := range u.sites() {
			isInTrial := h.candidatePhase() == selfupgrade.Trial
			if isInTrial && !slices.Contains(order, h.name) {
				order = append(order, h.name)
			}
			if slices.Contains(u.province, h) && (isInTrial || h.checkConnects("127.0.0.1:7402") != nil) {
				away = append(away, h.name)
			}
		}

		if len(away) > 1 {
			reportOnce.Do(func() { u.t.Errorf("%v are down or in their trial at the same time", away) })
		}
	})

	return func() []string {
		stopRepeating()
		return order
	}
}

// waitFinal waits until a version is final at a host.
func (u *upgradeTree) waitFinal(h *host, version string) {
	u.t.Helper()
	eventually(u.t, version+" is final at "+h.name, func() error {
		if final := h.upgradeState().Final; final == nil || final.Version != version {
			return fmt.Errorf("the final build is %+v", final)
		}
		return nil
	})
}

// requireSandboxed checks that a build runs in the service, and that no process there has left the unit's sandbox.
func (h *host) requireSandboxed() {
	h.t.Helper()
	uid := strings.TrimSpace(h.run("id --user fanout"))
	var programs string
	for pid := range strings.FieldsSeq(h.run("cat /sys/fs/cgroup/system.slice/fanoutd.service/cgroup.procs")) {
		programs += h.run("readlink /proc/" + pid + "/exe")
		status := h.run("cat /proc/" + pid + "/status")
		if err := checkContains(status, "Uid:\t"+uid+"\t", "NoNewPrivs:\t1", "Seccomp:\t2"); err != nil {
			h.t.Errorf("%s: %v", h.name, err)
		}
	}
	if err := checkContains(programs, packagedDir+"/versions/"); err != nil {
		h.t.Errorf("%s: %v", h.name, err)
	}
}

// TestSelfUpgrade_PatchCost_Long counts the bytes on a city's link for the first upgrade after its package.
func TestSelfUpgrade_PatchCost_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	u := newUpgradeTree(t, treeShape{hasProvince: true})
	version := testVersion(1, "plain")

	downBefore, upBefore := u.router.traffic()
	u.release(patchedProgram, version)
	u.promote(version)
	u.waitCandidate(u.city, selfupgrade.Passed)
	downAfter, upAfter := u.router.traffic()

	down := downAfter - downBefore
	up := upAfter - upBefore
	t.Logf("the city's link has carried %d bytes down and %d up; the program has %d bytes, and the package %d",
		down, up, len(readBuilt(t, patchedProgram)), len(readBuilt(t, upgradablePackage)))

	const tenthOfPackage = 4_400_000
	if down+up >= tenthOfPackage {
		t.Errorf("a patch release has cost %d bytes, want less than %d", down+up, tenthOfPackage)
	}
}

// policyWithVerifier needs the feature that levelEdits move to the new level.
const policyWithVerifier = `apiVersion: fanout/v1
kind: Policy
metadata: {name: pay}
spec: {repositories: ["pay/**"], delivery: cascade, require: [signed]}
`

// TestSelfUpgrade_HigherLevel_Long shows that a group keeps its feature level until the upgrade is final.
func TestSelfUpgrade_HigherLevel_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	u := newUpgradeTree(t, treeShape{hasProvince: true})
	const applyPolicy = "fanoutctl apply -f policy.yaml --yes"
	u.hq.appendFile("root/policy.yaml", policyWithVerifier)
	version := testVersion(1, "plain")
	u.release(higherLevelProgram, version)

	u.promote(version)
	u.waitPhase("succeeded")
	u.requireAllWork(version)
	u.hq.requireFails(applyPolicy, "rollout finalize")
	u.waitLevel(feature.Latest)
	stored := u.push("shop/stored:1")
	u.waitDelivered("shop/stored:1", stored)

	// The previous version opens all that the new one has stored.
	u.rollBack()
	u.requireAllWork(packagedVersion)
	u.hq.waitOutput("fanoutctl describe shop/stored:1 -o json", stored)
	u.waitDelivered("shop/stored:1", stored)

	u.promote(version)
	u.waitPhase("succeeded")
	u.finalize()
	u.waitLevel(feature.Latest + 1)
	u.hq.run(applyPolicy)
	u.requireAllWork(version)
	u.hq.requireFails("fanoutctl rollout rollback "+upgraderef.Repository+" --yes", "final")

	u.requireNoOlderAgent(version)
}

// waitLevel waits until the group of each site has a feature level.
func (u *upgradeTree) waitLevel(level uint32) {
	u.t.Helper()
	for _, group := range u.groups {
		h := map[string]*host{"hq": u.hq, "hq/gd": u.province[0], "hq/gd/sz": u.city}[group]
		h.waitOutput("fanoutctl member list -o json", fmt.Sprintf(`"group": "%s",\s+"featureLevel": %d,`, group, level))
	}
}

// requireNoOlderAgent replaces the city's key, so that its final build no longer verifies. The package must not take
// that build's place, but its registry must serve.
func (u *upgradeTree) requireNoOlderAgent(version string) {
	digest := u.push("shop/kept:1")
	u.waitDelivered("shop/kept:1", digest)
	u.waitFinal(u.city, version)

	_, otherKey := newUpgradeKey(u.t)
	u.city.appendFile("root/other.pub", otherKey)
	u.city.run("cp other.pub " + selfupgrade.KeysFile)
	u.city.run("systemctl restart --no-block fanoutd")
	u.city.waitOutput("journalctl --unit fanoutd", "version "+version+" is final, and can't be started")
	eventually(u.t, "the city's registry serves", func() error { return u.city.checkServes("shop/kept:1", digest) })
	u.city.requireFails("fanoutd --config /etc/fanout/fanoutd.yaml --ready", "")
	u.hq.waitOutput("fanoutctl tree", "sz-a .*unreachable")

	u.city.run("cp upgrade.pub " + selfupgrade.KeysFile)
	u.city.run("systemctl restart fanoutd")
	u.requireAllWork(version)
}
