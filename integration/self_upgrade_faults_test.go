package integration

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/names/upgraderef"
	selfupgrade "github.com/fanout-io/fanout/internal/upgrade"
)

// TestSelfUpgrade_BadBuilds_Long shows that a bad build stops at the canary, which then runs its package again.
func TestSelfUpgrade_BadBuilds_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	for _, test := range []struct {
		name, fault string
		// failsAfter is the phase in which the build gets the work that it can't do. It is empty if it needs none.
		failsAfter selfupgrade.Phase
		// words are in the answer of "why".
		words string
	}{
		{name: "DiesInEveryMode", fault: "inert", words: "dies in every mode"},
		{name: "CrashesAtOnce", fault: "crash", words: "panic: this test build crashes at once"},
		{name: "CrashesAfterWork", fault: "works", failsAfter: selfupgrade.Trial, words: "panic: this test build crashes after a delivery"},
		{name: "CrashesAfterTrial", fault: "later", failsAfter: selfupgrade.Passed, words: "panic: this test build crashes after a delivery"},
		{name: "HangsAtOnce", fault: "hangs", words: "this test build hangs at once"},
		{name: "HangsAfterWork", fault: "stops", failsAfter: selfupgrade.Trial, words: "this test build hangs after a delivery"},
		{name: "CannotConnect", fault: "alone", words: "this test build can't connect"},
	} {
		t.Run(test.name, func(t *testing.T) {
			u := newUpgradeTree(t, treeShape{})
			version := testVersion(1, test.fault)
			u.release(packagedProgram, version)

			if test.failsAfter == selfupgrade.Passed {
				u.promote(version, "soak: 1h")
			} else {
				u.promote(version)
			}
			if test.failsAfter != "" {
				u.waitCityRuns(version)
				u.waitCandidate(u.city, test.failsAfter)
				u.push("work/app:" + version)
			}

			u.requireStoppedAtCanary()
			u.waitExplained(u.city, test.words)
			u.requireAllWork(packagedVersion)
			u.rollBack()
			u.requireAllWork(packagedVersion)
		})
	}
}

// TestSelfUpgrade_BadBuildInGroup_Long shows that a build that can't reach the parent stops at the first member of a
// group, although only the leader needs the parent. The plan then rolls the city back.
func TestSelfUpgrade_BadBuildInGroup_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	u := newUpgradeTree(t, treeShape{hasProvince: true})
	version := testVersion(1, "alone") // It can't reach headquarters, which the city does not need.
	u.release(packagedProgram, version)

	stopWatching := u.watchSwitches()
	u.hq.appendFile("root/careful.yaml", planOf(
		"{name: city, groups: [hq/gd/sz]}", "{name: province, groups: [hq/gd], onFailure: rollback}", "{name: hq, groups: [hq]}"))
	u.hq.run("fanoutctl promote " + upgraderef.Repository + ":" + version + " --plan careful.yaml --yes")
	u.waitPhase("rolled-back")
	u.requireAllWork(packagedVersion)

	if order := stopWatching(); len(order) != 2 {
		t.Errorf("%v have tried the build, want only the city and one member", order)
	}
}

// TestSelfUpgrade_Refusals_Long shows that each build that must not run is refused with its reason.
func TestSelfUpgrade_Refusals_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	u := newUpgradeTree(t, treeShape{})

	unsigned := testVersion(1, "plain")
	program := withVersion(t, packagedProgram, unsigned)
	manifest, config := u.manifestOfBuild(u.writeBuild(unsigned, program))
	u.pushBuild(unsigned, manifest, config, program)
	u.hq.requireFails(u.promoteLine(unsigned), "not signed")

	changed := testVersion(2, "plain")
	signedProgram := withVersion(t, packagedProgram, changed)
	dir := u.writeBuild(changed, signedProgram)
	u.signBuild(dir, u.key)
	manifest, config = u.manifestOfBuild(dir)
	u.pushBuild(changed, strings.Replace(manifest, digestOf(signedProgram), digestOf(program), 1), config, program)
	u.hq.requireFails(u.promoteLine(changed), "was changed")

	const older = "7.99.10-plain"
	u.release(packagedProgram, older)
	u.hq.requireFails(u.promoteLine(older), "older|not newer")

	// Only a site knows which keys it trusts.
	foreign := testVersion(3, "plain")
	otherKey, _ := newUpgradeKey(t)
	u.releaseWithKey(packagedProgram, foreign, otherKey)
	u.promote(foreign)
	u.requireStoppedAtCanary()
	u.waitExplained(u.city, "which is not in "+selfupgrade.KeysFile)
	u.rollBack()

	u.requireAllWork(packagedVersion)
	for _, h := range u.sites() {
		if starts := strings.Count(h.run("journalctl --unit fanoutd --output cat"), "\nStarted "); starts != 1 {
			t.Errorf("the agent of %s has started %d times, want once", h.name, starts)
		}
	}
}

// awaitApproval are the keys of a wave that lets all sites stage the build, and then waits.
const awaitApproval = "gates: {before: [approval: {}]}"

// approve lets the upgrade pass its gate.
func (u *upgradeTree) approve() {
	u.t.Helper()
	u.hq.waitOutput("fanoutctl rollout approve "+upgraderef.Repository+" --yes", "")
}

// allowSelfApproval lets the only user of the tree approve their own rollouts.
func (u *upgradeTree) allowSelfApproval() {
	u.hq.appendFile("root/access.yaml", "apiVersion: fanout/v1\nkind: Access\nmetadata: {name: default}\n"+
		"spec: {allowSelfApproval: true, bindings: [{role: admin, users: [root]}]}\n")
	u.hq.run("fanoutctl apply -f access.yaml --yes")
}

// TestSelfUpgrade_ChangedOnDisk_Long shows that a program that was changed after its staging never runs.
func TestSelfUpgrade_ChangedOnDisk_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	u := newUpgradeTree(t, treeShape{})
	u.allowSelfApproval()
	version := testVersion(1, "plain")
	u.release(packagedProgram, version)
	u.promote(version, awaitApproval)
	u.waitCandidate(u.city, selfupgrade.Staged)

	// The changed program would leave a file in each of its modes.
	const mark = packagedDir + "/has-run"
	u.city.appendFile("root/changed", "#!/bin/sh\ntouch "+mark+"\n")
	u.city.run("cp changed " + packagedDir + "/versions/*/fanoutd")
	u.approve()

	// The site fetches the program again.
	u.waitPhase("succeeded")
	u.requireAllWork(version)
	u.city.run("test ! -e " + mark)
}

// switchSteps are the steps of a switch and of its rollback, in their order.
var switchSteps = []struct {
	name      string
	isReached func(next *selfupgrade.Candidate) bool
}{
	{"staged", func(next *selfupgrade.Candidate) bool { return next != nil }},
	{"trial begun", func(next *selfupgrade.Candidate) bool { return next != nil && next.Phase == selfupgrade.Trial }},
	{"started", func(next *selfupgrade.Candidate) bool { return next != nil && next.Starts > 0 }},
	{"passed", func(next *selfupgrade.Candidate) bool { return next != nil && next.Phase == selfupgrade.Passed }},
	{"returning", func(next *selfupgrade.Candidate) bool { return !next.IsActive() }},
}

// TestSelfUpgrade_Kills_Long kills the whole service of each site at each step of an upgrade and of its rollback.
func TestSelfUpgrade_Kills_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	u := newUpgradeTree(t, treeShape{hasProvince: true})
	u.allowSelfApproval()
	version := testVersion(1, "plain")
	u.release(packagedProgram, version)
	u.promote(version, awaitApproval)

	kills := map[*host]chan string{}
	for _, h := range u.sites() {
		kills[h] = h.killAtEachStep()
	}
	waitKilled := func(step string) {
		for _, h := range u.sites() {
			within(t, u.upgradeLimit(), h.name+" is killed when "+step, func() error {
				for len(kills[h]) > 0 {
					if <-kills[h] == step {
						return nil
					}
				}
				return fmt.Errorf("its candidate is in the phase %q", h.candidatePhase())
			})
		}
	}

	waitKilled("staged")
	u.approve()
	u.waitPhase("succeeded")
	waitKilled("passed")
	u.requireAllWork(version)

	u.rollBack()
	waitKilled("returning")
	u.requireAllWork(packagedVersion)
}

// killAtEachStep kills all processes of the service as soon as the host's state shows the next of the switchSteps.
// It sends the name of each step after its kill.
func (h *host) killAtEachStep() chan string {
	killed := make(chan string, len(switchSteps))
	remaining := slices.Clone(switchSteps)
	repeat(h.t, 10*time.Millisecond, func() {
		if len(remaining) == 0 || !remaining[0].isReached(h.upgradeState().Candidate) {
			return
		}

		// It fails if the service has no process at this moment, which is as good as a kill.
		out, _ := h.command(context.Background(), "systemctl kill --signal KILL fanoutd").CombinedOutput()
		h.t.Logf("killed %s when %s %s", h.name, remaining[0].name, out)
		killed <- remaining[0].name
		remaining = remaining[1:]
	})
	return killed
}

// TestSelfUpgrade_FullDisk_Long shows that a site with a full disk keeps running, or goes back.
func TestSelfUpgrade_FullDisk_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	const filler = packagedDir + "/filler"
	fill := func(h *host) { h.requireFails("cat /dev/zero >"+filler, "No space left") }

	t.Run("BeforeTheBuildArrives", func(t *testing.T) {
		u := newUpgradeTree(t, treeShape{cityDisk: "768M"})
		digest := u.push("shop/kept:1")
		u.waitDelivered("shop/kept:1", digest)
		version := testVersion(1, "plain")

		// A delta has room, but the program does not.
		fill(u.city)
		u.city.run("truncate --size -20M " + filler)
		u.release(packagedProgram, version)
		u.promote(version)
		u.requireStoppedAtCanary()
		u.waitExplained(u.city, "can't store the build")
		if err := u.city.checkServes("shop/kept:1", digest); err != nil {
			t.Error(err)
		}
		if err := u.checkVersions(packagedVersion); err != nil {
			t.Error(err)
		}

		u.city.run("rm " + filler)
		u.hq.run("fanoutctl rollout retry " + upgraderef.Repository + " hq/sz")
		u.hq.run("fanoutctl rollout resume " + upgraderef.Repository)
		u.waitPhase("succeeded")
		u.requireAllWork(version)
	})

	t.Run("WhenTheBuildCrashes", func(t *testing.T) {
		u := newUpgradeTree(t, treeShape{cityDisk: "768M"})
		digest := u.push("shop/kept:1")
		u.waitDelivered("shop/kept:1", digest)
		version := testVersion(1, "trial")
		u.release(packagedProgram, version)
		u.promote(version)
		u.waitCityRuns(version)

		fill(u.city)
		u.city.run("sh -c 'kill -KILL $(cat /proc/$(systemctl show --value --property MainPID fanoutd)/task/*/children)'")
		u.requireStoppedAtCanary()
		u.waitCityRuns(packagedVersion)
		eventually(t, "the city serves", func() error { return u.city.checkServes("shop/kept:1", digest) })

		u.city.run("rm " + filler)
		u.requireAllWork(packagedVersion)
	})
}

// TestSelfUpgrade_SilentCity_Long shows that a city that falls silent in its trial is not skipped as offline.
// Its wave fails at the deadline.
func TestSelfUpgrade_SilentCity_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	u := newUpgradeTree(t, treeShape{})
	version := testVersion(1, "trial")
	u.release(packagedProgram, version)
	u.promote(version, "onOffline: skip", "deadline: 100s")
	u.waitCityRuns(version)

	u.router.cut()
	u.hq.waitOutput("fanoutctl tree", "sz-a .*unreachable")
	u.requireStoppedAtCanary()

	u.router.restore()
	u.rollBack()
	u.requireAllWork(packagedVersion)
}
