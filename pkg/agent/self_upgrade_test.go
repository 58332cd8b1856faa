package agent

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func hqAndCity() []spec { return []spec{{name: "hq-a", group: "hq"}, {name: "sz-a", group: "hq/sz"}} }

func hqAndThree() []spec {
	return []spec{
		{name: "hq-a", group: "hq"},
		{name: "gd-a", group: "hq/gd"},
		{name: "gd-b", group: "hq/gd"},
		{name: "gd-c", group: "hq/gd", extra: witness},
	}
}

func (f *fleet) requireStarts(version string, want ...string) {
	f.t.Helper()
	if got := f.startsOf(version); !slices.Equal(got, want) {
		f.t.Fatalf("version %s was started at %v, want %v", version, got, want)
	}
}

func (p startedRollout) requireRefused(verb, words string) {
	p.hq.t.Helper()
	_, err := p.hq.admin.SteerRollout(p.hq.t.Context(), &adminv1.SteerRolloutRequest{Id: p.id, Verb: verb})
	must(p.hq.t, checkContains(fmt.Sprint(err), words))
}

func (f *fleet) requirePromoteRefused(version string, waves []string, words ...string) {
	f.t.Helper()
	_, err := f.hq.admin.StartRollout(f.t.Context(), upgradeRequest(version, waves...))
	must(f.t, checkContains(fmt.Sprint(err), words...))
}

// waitLevelLimit waits until each member of each group has announced a limit of the feature level.
func (f *fleet) waitLevelLimit(want uint32) {
	f.t.Helper()
	for name, m := range f.machines {
		until(f.t, fmt.Sprint(name, " has the limit ", want), func() bool {
			return m.running().Node.Catalog().Member(name).GetLevelLimit() == want
		})
	}
}

func (f *fleet) leaderOf(site string) (leader string) {
	until(f.t, site+" has a leader", func() bool {
		leader = f.machines[site].running().Node.Roster().Root
		return leader != ""
	})
	return leader
}

// TestSelfUpgrade follows an upgrade of a whole tree, its rollback, and the same upgrade until it is final.
func TestSelfUpgrade(t *testing.T) { inWorld(t, testSelfUpgrade) }

func testSelfUpgrade(t *testing.T) {
	narrow := "subscribe: {repositories: [app/**], keep: 1, tags: {include: ['1*']}}\n"
	f := startFleet(t, append(hqAndThree(), spec{name: "sz-a", group: "hq/gd/sz", extra: narrow}))
	all := []string{"hq-a", "gd-a", "gd-b", "gd-c", "sz-a"}
	leader := f.leaderOf("gd-a")
	cityLinks := []string{"gd-a", "gd-b", "gd-c"}
	cityBytes := func() (n int64) {
		for _, name := range cityLinks {
			n += f.sites[name].linkTo(f.sites["sz-a"]).Forward.Bytes()
		}
		return n
	}

	before := cityBytes()
	p := f.upgradeTo("1.1.0", "hq/gd/sz", "hq/gd")
	f.machines["sz-a"].waitPhase(upgrade.Trial)
	if got := cityBytes() - before; got > programSize/10 {
		t.Errorf("the city got %d bytes for a program of %d", got, programSize)
	}
	digest := f.hq.push("app/web:1", image(1<<10, 1))

	f.waitSlowly("headquarters switches", func() error {
		inTrial := 0
		for _, name := range cityLinks {
			if next := f.machines[name].state().Candidate; next != nil && next.Phase == upgrade.Trial {
				inTrial++
			}
		}
		if inTrial > 1 {
			t.Fatalf("%d members of one group are in their trials", inTrial)
		}
		return checkContains(fmt.Sprint(f.startsOf("1.1.0")), "hq-a")
	})
	f.waitRollout(p, catalog.RolloutSucceeded)
	f.waitVersion("1.1.0", all...)
	f.sites["sz-a"].waitServes("app/web:1", digest)
	must(t, f.sites["gd-a"].checkGone(upgraderef.Repository+":1.1.0"))

	order := f.startsOf("1.1.0")
	if len(order) != len(all) || order[0] != "sz-a" || order[3] != leader || order[4] != "hq-a" {
		t.Fatalf("the sites switched in the order %v, and the province's leader was %s", order, leader)
	}
	saved, err := os.Open(f.hq.dataPath("before-upgrade.tar"))
	must(t, err)
	defer saved.Close()
	_, err = backup.Read(saved)
	must(t, err)

	f.waitLevelLimit(feature.Latest)

	f.pushBuild("1.2.0", f.key)
	f.requirePromoteRefused("1.2.0", wavesOf("hq/gd/sz", "hq/gd"), "is not final yet", "rollout finalize")

	p.steer(catalog.SteerRollback)
	f.waitRollout(p, catalog.RolloutRolledBack)
	f.waitVersion(packagedVersion, all...)

	p = f.promote("1.1.0", wavesOf("hq/gd/**")...)
	f.waitRollout(p, catalog.RolloutSucceeded)
	p.steer(catalog.SteerFinalize)
	p.steer(catalog.SteerFinalize)
	p.requireRefused(catalog.SteerRollback, "its upgrade is final")
	for _, name := range all {
		f.waitWhy(name, "runs version 1.1.0 for good")
	}
	f.waitLevelLimit(0)

	// The next upgrade starts from the final one, which is then the only other program on the disk.
	p = f.promote("1.2.0", wavesOf("hq/gd/**")...)
	f.waitRollout(p, catalog.RolloutSucceeded)
	p.steer(catalog.SteerFinalize)
	f.waitWhy("sz-a", "runs version 1.2.0 for good")
	entries, err := os.ReadDir(upgrade.DirIn(f.sites["sz-a"].dataPath("")))
	must(t, err)
	if len(entries) != 2 {
		t.Errorf("the city keeps %v, want the state and one program", entries)
	}
}

// TestSelfUpgrade_Standby: a standby is upgraded with headquarters, before its leader, and goes back with it.
func TestSelfUpgrade_Standby(t *testing.T) { inWorld(t, testSelfUpgradeStandby) }

func testSelfUpgradeStandby(t *testing.T) {
	f := startFleet(t, hqAndCity())
	standby := prepareSites(t, spec{name: "dr", group: "hq", extra: witness})["dr"]
	standby.configure([]*site{f.hq, standby}, nil)
	standby.settings = strings.Replace(standby.settings, "members:", "standby: true, members:", 1)
	_, err := f.hq.admin.AddMember(t.Context(), &adminv1.AddMemberRequest{Site: "dr", RaftAddress: standby.addr(7400)})
	must(t, err)

	m := f.install(standby)
	m.installKey(f.key)
	m.powerOn()
	f.waitVersion(packagedVersion, "dr")

	p := f.upgradeTo("1.1.0", "hq/sz")
	f.waitRollout(p, catalog.RolloutSucceeded)
	f.waitVersion("1.1.0", "hq-a", "dr", "sz-a")
	f.requireStarts("1.1.0", "sz-a", "dr", "hq-a")

	p.steer(catalog.SteerRollback)
	f.waitRollout(p, catalog.RolloutRolledBack)
	f.waitVersion(packagedVersion, "hq-a", "dr", "sz-a")
}

// cutOffFrom makes an agent unable to connect to a site.
func cutOffFrom(e *env.Env, other *site) {
	dial := e.Dial
	e.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		if strings.HasPrefix(address, other.host.IP.String()+":") {
			return nil, errors.New("this version can't connect")
		}
		return dial(ctx, network, address)
	}
}

func TestSelfUpgrade_BadBuildStopsAtOneMember(t *testing.T) {
	for _, tt := range []struct {
		name   string
		fault  upgrade.FailureKind
		want   string
		trials int
	}{
		{"crashes", upgrade.Crashed, "it crashed", 1},
		{"hangs", upgrade.Hung, "it hung", 1},
		{"can't connect", "", "has not reached its parent", 2},
	} {
		subtestInWorld(t, tt.name, func(t *testing.T) {
			f := startFleet(t, hqAndThree())
			f.setMisbehavior(func(_, version string, e *env.Env) upgrade.FailureKind {
				if version != "1.1.0" {
					return ""
				}
				cutOffFrom(e, f.hq)
				return tt.fault
			})

			p := f.upgradeTo("1.1.0", "hq/gd")
			r := f.waitRollout(p, catalog.RolloutPaused)
			must(t, checkContains(r.GetReason(), "1.1.0 was taken back", tt.want))
			f.waitVersion(packagedVersion, "hq-a", "gd-a", "gd-b", "gd-c")
			canary := f.startsOf("1.1.0")[0]
			f.waitWhy(canary, tt.want, "the last words of 1.1.0")
			f.waitProblem()

			time.Sleep(upgrade.TrialLimit)
			f.requireStarts("1.1.0", slices.Repeat([]string{canary}, tt.trials)...)

			// The log outlasts the rollback, and the problem does not.
			p.steer(catalog.SteerRollback)
			f.waitRollout(p, catalog.RolloutRolledBack)
			f.waitWhy(canary, "no upgrade", "the last words of 1.1.0")
		})
	}
}

func TestSelfUpgrade_Retry(t *testing.T) { inWorld(t, testSelfUpgradeRetry) }

func testSelfUpgradeRetry(t *testing.T) {
	f := startFleet(t, hqAndCity())
	f.setMisbehavior(func(_, version string, _ *env.Env) upgrade.FailureKind {
		return map[string]upgrade.FailureKind{"1.1.0": upgrade.Crashed}[version]
	})
	p := f.upgradeTo("1.1.0", "hq/sz")
	f.waitRollout(p, catalog.RolloutPaused)

	f.setMisbehavior(nil)
	_, err := f.hq.admin.SteerRollout(t.Context(), &adminv1.SteerRolloutRequest{Id: p.id, Verb: catalog.SteerRetry, Group: "hq/sz"})
	must(t, err)
	p.steer(catalog.SteerResume)
	f.waitRollout(p, catalog.RolloutSucceeded)
	f.requireStarts("1.1.0", "sz-a", "sz-a", "hq-a")
}

// TestSelfUpgrade_RetryAfterFullDisk: a retry makes the site look again at once, and no earlier refusal fails the group.
func TestSelfUpgrade_RetryAfterFullDisk(t *testing.T) { inWorld(t, testSelfUpgradeRetryAfterFullDisk) }

func testSelfUpgradeRetryAfterFullDisk(t *testing.T) {
	d := &smallDisk{size: smallDiskSize}
	f := startFleet(t, []spec{{name: "hq-a", group: "hq"}, {name: "sz-a", group: "hq/sz", edit: d.mount}})
	used, _ := d.measure()
	d.resize(used + programSize)
	p := f.upgradeTo("1.1.0", "hq/sz")
	must(t, checkContains(f.waitRollout(p, catalog.RolloutPaused).GetReason(), "sz-a", "lacks room"))

	d.resize(smallDiskSize)
	_, err := f.hq.admin.SteerRollout(t.Context(), &adminv1.SteerRolloutRequest{Id: p.id, Verb: catalog.SteerRetry, Group: "hq/sz"})
	must(t, err)
	p.steer(catalog.SteerResume)
	f.waitRollout(p, catalog.RolloutSucceeded)
}

// TestSelfUpgrade_Outage: a link that breaks during a trial is not the version's fault, and the wave does not skip the city.
func TestSelfUpgrade_Outage(t *testing.T) { inWorld(t, testSelfUpgradeOutage) }

func testSelfUpgradeOutage(t *testing.T) {
	f := startFleet(t, hqAndCity())
	f.pushBuild("1.1.0", f.key)
	p := f.promote("1.1.0", "{name: city, groups: [hq/sz], onOffline: skip}", "{name: last, groups: [hq]}")
	f.machines["sz-a"].waitPhase(upgrade.Trial)

	link := f.hq.linkTo(f.sites["sz-a"])
	link.Silence()
	f.machines["sz-a"].waitPhase(upgrade.Staged)
	time.Sleep(5 * time.Minute)
	p.waitGroupPhase("hq/sz", catalog.GroupRunning, "silent")

	link.Heal()
	f.waitRollout(p, catalog.RolloutSucceeded)
	f.requireStarts("1.1.0", "sz-a", "sz-a", "hq-a")
}

// TestSelfUpgrade_OutagesEndWithTheirTrials: a version that has connected is not blamed for outages that happen to end
// when the previous version starts.
func TestSelfUpgrade_OutagesEndWithTheirTrials(t *testing.T) {
	inWorld(t, testSelfUpgradeOutagesEndWithTrials)
}

func testSelfUpgradeOutagesEndWithTrials(t *testing.T) {
	f := startFleet(t, hqAndCity())
	p := f.upgradeTo("1.1.0", "hq/sz")
	city := f.machines["sz-a"]
	link := f.hq.linkTo(f.sites["sz-a"])

	for range 2 {
		city.waitPhase(upgrade.Trial)
		time.Sleep(upgrade.TrialTime / 4)
		link.Silence()
		city.waitPhase(upgrade.Staged)
		link.Heal()
	}

	f.waitRollout(p, catalog.RolloutSucceeded)
	f.requireStarts("1.1.0", "sz-a", "sz-a", "sz-a", "hq-a")
}

func TestSelfUpgrade_SilentCityFailsItsWave(t *testing.T) { inWorld(t, testSelfUpgradeSilentCity) }

func testSelfUpgradeSilentCity(t *testing.T) {
	f := startFleet(t, hqAndCity())
	f.pushBuild("1.1.0", f.key)
	p := f.promote("1.1.0", "{name: city, groups: [hq/sz], onOffline: skip, deadline: 10m}", "{name: last, groups: [hq]}")
	city := f.machines["sz-a"]
	f.waitVersion("1.1.0", "sz-a")
	city.kill()

	must(t, checkContains(f.waitRollout(p, catalog.RolloutPaused).GetReason(), "sz-a", "silent"))

	// After the power cut, the trial begins again.
	city.powerOn()
	city.waitPhase(upgrade.Passed)
}

// TestSelfUpgrade_SilentLateCity: a city that starts its trial after its wave, and falls silent, stops the upgrade, too.
func TestSelfUpgrade_SilentLateCity(t *testing.T) { inWorld(t, testSelfUpgradeSilentLateCity) }

func testSelfUpgradeSilentLateCity(t *testing.T) {
	f := startFleet(t, append(hqAndCity(), spec{name: "hn-a", group: "hq/hn"}))
	late := f.machines["hn-a"]
	late.stop()
	time.Sleep(3 * time.Minute)
	f.pushBuild("1.1.0", f.key)
	p := f.promote("1.1.0", "{name: cities, groups: [hq/sz, hq/hn], soak: 5m, deadline: 10m}", "{name: last, groups: [hq]}")
	f.machines["sz-a"].waitPhase(upgrade.Passed)

	time.Sleep(time.Minute)
	late.powerOn()
	f.waitVersion("1.1.0", "hn-a")
	late.kill()
	must(t, checkContains(f.waitRollout(p, catalog.RolloutPaused).GetReason(), "hn-a", "silent"))
	f.requireStarts("1.1.0", "sz-a", "hn-a")
}

func TestSelfUpgrade_HarborThatIsDown(t *testing.T) { inWorld(t, testSelfUpgradeHarborDown) }

func testSelfUpgradeHarborDown(t *testing.T) {
	f := startFleet(t, []spec{
		{name: "hq-a", group: "hq"},
		{name: "gd-a", group: "hq/gd", fake: true, harbor: true},
		{name: "sz-a", group: "hq/gd/sz", fake: true, harbor: true},
	})
	f.sites["gd-a"].faulty.Stop()
	p := f.upgradeTo("1.1.0", "hq/gd/sz", "hq/gd")

	// The city's Harbor fails only after the previous version has seen it work.
	f.machines["sz-a"].waitPhase(upgrade.Trial)
	f.sites["sz-a"].faulty.Stop()
	f.waitRollout(p, catalog.RolloutSucceeded)
	f.requireStarts("1.1.0", "sz-a", "sz-a", "gd-a", "hq-a")
}

func TestSelfUpgrade_WaitsForAllMembers(t *testing.T) { inWorld(t, testSelfUpgradeWaitsForMembers) }

func testSelfUpgradeWaitsForMembers(t *testing.T) {
	f := startFleet(t, hqAndThree())
	f.machines["gd-c"].stop()
	f.hq.waitSiteState("gd-c", "unreachable")
	f.pushBuild("1.1.0", f.key)
	p := f.promote("1.1.0", "{name: province, groups: [hq/gd], onOffline: skip}", "{name: last, groups: [hq]}")

	// The group gets the release when the rollout succeeds, and still must not lose its majority.
	f.waitRollout(p, catalog.RolloutSucceeded)
	time.Sleep(upgrade.TrialLimit)
	f.requireStarts("1.1.0", "hq-a")

	f.machines["gd-c"].powerOn()
	f.waitVersion("1.1.0", "gd-a", "gd-b", "gd-c")
}

// TestSelfUpgrade_WaitsForAllKeys: a rollout succeeds without a group in which one member lacks the key. So no member
// of that group may restart until all have it.
func TestSelfUpgrade_WaitsForAllKeys(t *testing.T) { inWorld(t, testSelfUpgradeWaitsForKeys) }

func testSelfUpgradeWaitsForKeys(t *testing.T) {
	specs := append(hqAndCity(), spec{name: "hq-b", group: "hq"}, spec{name: "hq-c", group: "hq", extra: witness})
	f := startFleet(t, specs, "hq-c")
	p := f.upgradeTo("1.1.0", "hq/sz")
	f.waitRollout(p, catalog.RolloutSucceeded)
	time.Sleep(upgrade.TrialLimit)
	f.requireStarts("1.1.0", "sz-a")

	f.machines["hq-c"].installKey(f.key)
	f.waitVersion("1.1.0", "hq-a", "hq-b", "hq-c")
}

// TestSelfUpgrade_BuildHasNoManifests: the check of Kubernetes manifests would give up on a large program, and warn.
func TestSelfUpgrade_BuildHasNoManifests(t *testing.T) { inWorld(t, testSelfUpgradeHasNoManifests) }

func testSelfUpgradeHasNoManifests(t *testing.T) {
	f := startFleet(t, hqAndCity())
	f.pushProgram("1.1.0", registrytest.Bytes(3, 17<<20), f.key)

	resp, err := f.hq.admin.StartRollout(t.Context(), upgradeRequest("1.1.0", wavesOf("hq/sz")...))
	must(t, err)
	if warnings := strings.Join(resp.GetWarnings(), "\n"); strings.Contains(warnings, "manifests") {
		t.Errorf("promote warns: %s", warnings)
	}
}

func TestSelfUpgrade_Refusals(t *testing.T) { inWorld(t, testSelfUpgradeRefusals) }

func testSelfUpgradeRefusals(t *testing.T) {
	f := startFleet(t, append(hqAndCity(), spec{name: "hn-a", group: "hq/hn", extra: "subscribe: {repositories: [app/**]}\n"}), "hn-a")
	waves := wavesOf("hq/sz", "hq/hn")

	f.pushBuild("1.0.1")
	f.requirePromoteRefused("1.0.1", waves, "not signed")
	f.pushBuild("0.9.0", f.key)
	f.requirePromoteRefused("0.9.0", waves, "older than the version of each site")
	f.hq.push(upgraderef.Repository+":1.0.2", image(1<<10, 1))
	f.requirePromoteRefused("1.0.2", waves, "not a build for upgrades")

	f.pushBuild("1.1.0", f.key)
	f.requirePromoteRefused("1.1.0", []string{"{name: all, groups: ['**']}"}, "headquarters is alone in the last wave")
	f.requirePromoteRefused("1.1.0", wavesOf("hq/sz"), "all groups")

	_, otherKey, err := ed25519.GenerateKey(nil)
	must(t, err)
	f.pushBuild("1.0.3", otherKey)
	preview := upgradeRequest("1.0.3", waves...)
	preview.DryRun = true
	resp, err := f.hq.admin.StartRollout(t.Context(), preview)
	must(t, err)
	must(t, checkContains(strings.Join(resp.GetWarnings(), "\n"), "hn-a will not be upgraded: it takes no upgrades", "no installed key"))

	p := f.promote("1.0.3", waves...)
	must(t, checkContains(f.waitRollout(p, catalog.RolloutPaused).GetReason(), "which is not in "+upgrade.KeysFile))
	p.steer(catalog.SteerRollback)
	f.waitRollout(p, catalog.RolloutRolledBack)
	f.requireStarts("1.0.3")

	// A push to the tag itself would pass all waves.
	f.pushBuild("1.1.0", f.key)
	manifest, err := f.hq.registry.Manifest(t.Context(), upgraderef.Repository, "1.1.0")
	must(t, err)
	must(t, f.hq.registry.PutManifest(t.Context(), upgraderef.Repository, upgraderef.Tag, manifest))
	time.Sleep(upgrade.TrialLimit)
	f.requireStarts("1.1.0")

	// The site without a key does not count as upgraded, and follows when it gets one.
	p = f.promote("1.1.0", waves...)
	f.waitRollout(p, catalog.RolloutSucceeded)
	p.waitGroupPhase("hq/hn", catalog.GroupOffline, "no key")
	f.machines["hn-a"].installKey(f.key)
	f.waitVersion("1.1.0", "hn-a")
}

// TestSelfUpgrade_ReplacedKey: the package never takes the place of a final version, and headquarters can repair the signature.
func TestSelfUpgrade_ReplacedKey(t *testing.T) { inWorld(t, testSelfUpgradeReplacedKey) }

func testSelfUpgradeReplacedKey(t *testing.T) {
	f := startFleet(t, hqAndCity())
	city := f.machines["sz-a"]
	digest := f.hq.push("app/web:1", image(1<<10, 1))
	p := f.upgradeTo("1.1.0", "hq/sz")
	f.waitRollout(p, catalog.RolloutSucceeded)
	p.steer(catalog.SteerFinalize)
	f.waitWhy("sz-a", "for good")

	_, newKey, err := ed25519.GenerateKey(nil)
	must(t, err)
	city.installKey(newKey)
	city.stop()
	city.powerOn()
	f.hq.waitSiteState("sz-a", "unreachable", "version 1.1.0 is final")
	city.waitServes("app/web:1", digest)
	if city.running() != nil {
		t.Fatal("the package runs an agent")
	}

	city.stop()
	city.installKey(f.key)
	city.powerOn()
	f.waitVersion("1.1.0", "sz-a")
	city.installKey(newKey)
	f.waitProblem()

	f.pushBuild("1.1.0", f.key, newKey)
	f.waitRollout(f.promote("1.1.0", wavesOf("hq/sz")...), catalog.RolloutSucceeded)
	city.stop()
	city.powerOn()
	city.waitReady()
}

// TestSelfUpgrade_KeyIsReplacedInOrder follows the manual: add the key, promote, and remove the old key.
func TestSelfUpgrade_KeyIsReplacedInOrder(t *testing.T) { inWorld(t, testSelfUpgradeKeyInOrder) }

func testSelfUpgradeKeyInOrder(t *testing.T) {
	f := startFleet(t, hqAndCity())
	city := f.machines["sz-a"]
	p := f.upgradeTo("1.1.0", "hq/sz")
	f.waitRollout(p, catalog.RolloutSucceeded)
	p.steer(catalog.SteerFinalize)
	f.waitWhy("sz-a", "for good")

	_, newKey, err := ed25519.GenerateKey(nil)
	must(t, err)
	city.installKey(f.key, newKey)
	time.Sleep(time.Minute)
	f.pushBuild("1.1.0", newKey)
	p = f.promote("1.1.0", wavesOf("hq/sz")...)
	f.waitRollout(p, catalog.RolloutSucceeded)

	// The new signature stays, whatever becomes of its rollout.
	p.steer(catalog.SteerRollback)
	f.waitRollout(p, catalog.RolloutRolledBack)

	city.stop()
	city.installKey(newKey)
	city.powerOn()
	city.waitReady()
}

// TestSelfUpgrade_UnsignedRecord: a site that wants signed records takes no upgrade from another one.
func TestSelfUpgrade_UnsignedRecord(t *testing.T) { inWorld(t, testSelfUpgradeUnsignedRecord) }

func testSelfUpgradeUnsignedRecord(t *testing.T) {
	f := startFleet(t, withKeys(t, hqAndCity()...))
	p := f.upgradeTo("1.1.0", "hq/sz")
	f.waitRollout(p, catalog.RolloutSucceeded)
	p.steer(catalog.SteerFinalize)

	time.Sleep(time.Hour) // The signing key ends.
	f.upgradeTo("1.2.0", "hq/sz")
	f.waitWhy("sz-a", "not signed by headquarters")
	time.Sleep(time.Minute)
	f.requireStarts("1.2.0")
}

// TestSelfUpgrade_VerifyExpectsNoBuilds: only the registries of headquarters have the builds.
func TestSelfUpgrade_VerifyExpectsNoBuilds(t *testing.T) { inWorld(t, testSelfUpgradeVerify) }

func testSelfUpgradeVerify(t *testing.T) {
	f := startFleet(t, append(hqAndCity(), spec{name: "hn-a", group: "hq/hn"}), "hn-a")
	f.waitRollout(f.upgradeTo("1.1.0", "hq/sz", "hq/hn"), catalog.RolloutSucceeded)
	if differences := f.hq.differences(&adminv1.VerifyRequest{}); len(differences) > 0 {
		t.Fatal(differences)
	}
}

func TestSelfUpgrade_NewerPackageWins(t *testing.T) { inWorld(t, testSelfUpgradeNewerPackage) }

func testSelfUpgradeNewerPackage(t *testing.T) {
	f := startFleet(t, hqAndCity())
	f.waitRollout(f.upgradeTo("1.1.0", "hq/sz"), catalog.RolloutSucceeded)

	city := f.machines["sz-a"]
	city.stop()
	city.packageVersion = "1.2.0"
	city.powerOn()
	f.waitVersion("1.2.0", "sz-a")
	f.waitWhy("sz-a", "older than version 1.2.0")
	if next := city.state().Candidate; next != nil {
		t.Errorf("the city keeps %s", next.Version)
	}
}

func TestSelfUpgrade_Freeze(t *testing.T) { inWorld(t, testSelfUpgradeFreeze) }

func testSelfUpgradeFreeze(t *testing.T) {
	f := startFleet(t, hqAndCity())
	freeze := func(req *adminv1.SetFreezeRequest) {
		_, err := f.sites["sz-a"].admin.SetFreeze(t.Context(), req)
		must(t, err)
	}
	freeze(&adminv1.SetFreezeRequest{Reason: "the fair", Until: timestamppb.New(time.Now().Add(time.Hour))})

	f.pushBuild("1.1.0", f.key)
	p := f.promote("1.1.0", "{name: city, groups: [hq/sz], onOffline: skip}", "{name: last, groups: [hq]}")
	f.waitRollout(p, catalog.RolloutSucceeded)
	f.waitWhy("sz-a", "frozen")
	f.requireStarts("1.1.0", "hq-a")

	freeze(&adminv1.SetFreezeRequest{Thaw: true})
	f.waitVersion("1.1.0", "sz-a")
}

func TestSelfUpgrade_Budget(t *testing.T) { inWorld(t, testSelfUpgradeBudget) }

func testSelfUpgradeBudget(t *testing.T) {
	f := startFleet(t, hqAndCity())
	f.hq.stopLink("hq/sz")
	p := f.upgradeTo("1.1.0", "hq/sz")
	p.waitGroupPhase("hq/sz", catalog.GroupStaging, "waits for a budget")
	time.Sleep(upgrade.TrialLimit)
	if next := f.machines["sz-a"].state().Candidate; next != nil {
		t.Fatalf("the build has crossed a stopped link")
	}
}
