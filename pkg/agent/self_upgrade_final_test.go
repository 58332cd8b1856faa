// This file tests what follows the success of an upgrade: its repetition, its rollback, and its becoming final.

package agent

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// crashOnlyAt lets a version crash at one site.
func (f *fleet) crashOnlyAt(site, version string) {
	f.setMisbehavior(func(startsAt, starts string, _ *env.Env) upgrade.FailureKind {
		if startsAt == site && starts == version {
			return upgrade.Crashed
		}
		return ""
	})
}

// TestSelfUpgrade_OfflineWhileFinal: a city that has missed the moment at which its version became final does not go
// back to an older one, whether or not the next upgrade is final, too.
func TestSelfUpgrade_OfflineWhileFinal(t *testing.T) {
	for _, isNextFinal := range []bool{false, true} {
		subtestInWorld(t, fmt.Sprint("the next is final: ", isNextFinal), func(t *testing.T) {
			f := startFleet(t, hqAndCity())
			p := f.upgradeTo("1.1.0", "hq/sz")
			f.waitRollout(p, catalog.RolloutSucceeded)
			link := f.hq.linkTo(f.sites["sz-a"])
			link.Silence()
			time.Sleep(3 * time.Minute)
			p.steer(catalog.SteerFinalize)

			f.pushBuild("1.2.0", f.key)
			p = f.promote("1.2.0", "{name: city, groups: [hq/sz], onOffline: skip}", "{name: last, groups: [hq]}")
			f.waitRollout(p, catalog.RolloutSucceeded)
			if isNextFinal {
				p.steer(catalog.SteerFinalize)
			}

			f.crashOnlyAt("sz-a", "1.2.0")
			link.Heal()
			f.waitWhy("sz-a", "1.2.0 was taken back")
			f.waitVersion("1.1.0", "sz-a")
			if starts := f.startsOf(packagedVersion); len(starts) != len(f.machines) {
				t.Fatalf("the package has started again: %v", starts)
			}
		})
	}
}

// TestSelfUpgrade_OfflineWhileRolledBack: a city that has missed a rollback does not keep that build, even if the next
// one is final by now.
func TestSelfUpgrade_OfflineWhileRolledBack(t *testing.T) {
	inWorld(t, testSelfUpgradeOfflineWhileRolledBack)
}

func testSelfUpgradeOfflineWhileRolledBack(t *testing.T) {
	f := startFleet(t, hqAndCity())
	p := f.upgradeTo("1.1.0", "hq/sz")
	f.waitRollout(p, catalog.RolloutSucceeded)
	link := f.hq.linkTo(f.sites["sz-a"])
	link.Silence()
	time.Sleep(3 * time.Minute)
	p.steer(catalog.SteerRollback)
	f.waitRollout(p, catalog.RolloutRolledBack)

	f.pushBuild("1.2.0", f.key)
	p = f.promote("1.2.0", "{name: city, groups: [hq/sz], onOffline: skip}", "{name: last, groups: [hq]}")
	f.waitRollout(p, catalog.RolloutSucceeded)
	p.steer(catalog.SteerFinalize)

	f.crashOnlyAt("sz-a", "1.2.0")
	link.Heal()
	f.waitWhy("sz-a", "1.2.0 was taken back")
	f.waitVersion(packagedVersion, "sz-a")
}

// TestSelfUpgrade_RepetitionIsRolledBack: the groups that have the build from an earlier rollout keep it.
func TestSelfUpgrade_RepetitionIsRolledBack(t *testing.T) { inWorld(t, testSelfUpgradeRepetition) }

func testSelfUpgradeRepetition(t *testing.T) {
	f := startFleet(t, append(hqAndCity(), spec{name: "hn-a", group: "hq/hn"}))
	p := f.upgradeTo("1.1.0", "hq/sz", "hq/hn")
	_, err := f.hq.admin.SteerRollout(t.Context(), &adminv1.SteerRolloutRequest{Id: p.id, Verb: catalog.SteerSkip, Group: "hq/hn"})
	must(t, err)
	f.waitRollout(p, catalog.RolloutSucceeded)

	f.crashOnlyAt("hn-a", "1.1.0")
	waves := []string{"{name: a, groups: [hq/sz]}", "{name: b, groups: [hq/hn], onFailure: rollback}", "{name: c, groups: [hq]}"}
	f.waitRollout(f.promote("1.1.0", waves...), catalog.RolloutRolledBack)
	f.waitVersion("1.1.0", "hq-a", "sz-a")
	f.waitVersion(packagedVersion, "hn-a")
}

func TestSelfUpgrade_PurgeMakesNothingFinal(t *testing.T) { inWorld(t, testSelfUpgradePurge) }

func testSelfUpgradePurge(t *testing.T) {
	f := startFleet(t, hqAndCity())
	p := f.upgradeTo("1.1.0", "hq/sz")
	f.waitRollout(p, catalog.RolloutSucceeded)
	p.steer(catalog.SteerFinalize)
	p = f.upgradeTo("1.2.0", "hq/sz")
	f.waitRollout(p, catalog.RolloutSucceeded)

	_, err := f.hq.admin.Purge(t.Context(), &adminv1.PurgeRequest{Ref: "fanout/upgrade:1.1.0"})
	must(t, err)
	p.steer(catalog.SteerRollback)
	f.waitRollout(p, catalog.RolloutRolledBack)
	f.waitVersion("1.1.0", "hq-a", "sz-a")
}

// TestSelfUpgrade_RebuildNeedsANewVersion: a program that no site would start is no success.
func TestSelfUpgrade_RebuildNeedsANewVersion(t *testing.T) { inWorld(t, testSelfUpgradeRebuild) }

func testSelfUpgradeRebuild(t *testing.T) {
	f := startFleet(t, hqAndCity())
	f.pushProgram(packagedVersion, programOf("built with a fixed Go"), f.key)
	p := f.promote(packagedVersion, wavesOf("hq/sz")...)
	must(t, checkContains(f.waitRollout(p, catalog.RolloutPaused).GetReason(), "sz-a", "needs a higher one"))
}

// TestSelfUpgrade_FrozenAfterRollback: a city that must keep a build for now is not shown as delivered.
func TestSelfUpgrade_FrozenAfterRollback(t *testing.T) {
	inWorld(t, testSelfUpgradeFrozenAfterRollback)
}

func testSelfUpgradeFrozenAfterRollback(t *testing.T) {
	f := startFleet(t, hqAndCity())
	p := f.upgradeTo("1.1.0", "hq/sz")
	f.waitRollout(p, catalog.RolloutSucceeded)
	f.sites["sz-a"].waitReady()
	freeze := &adminv1.SetFreezeRequest{Reason: "a fair", Until: timestamppb.New(time.Now().Add(20 * time.Minute))}
	_, err := f.sites["sz-a"].admin.SetFreeze(t.Context(), freeze)
	must(t, err)

	p.steer(catalog.SteerRollback)
	f.waitVersion(packagedVersion, "hq-a")
	f.waitWhy("sz-a", "keeps version 1.1.0")
	why, err := f.hq.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "fanout/upgrade:live", Site: "sz-a"})
	must(t, err)
	must(t, checkContains(why.GetState(), "waiting"))

	f.waitVersion(packagedVersion, "sz-a")
}

// TestSelfUpgrade_PromotedAgainAfterTakeBack: a site that takes a build back after its rollout has ended can try again.
func TestSelfUpgrade_PromotedAgainAfterTakeBack(t *testing.T) {
	for _, isFinal := range []bool{false, true} {
		subtestInWorld(t, fmt.Sprint("final: ", isFinal), func(t *testing.T) {
			f := startFleet(t, hqAndCity())
			p := f.upgradeTo("1.1.0", "hq/sz")
			f.waitRollout(p, catalog.RolloutSucceeded)
			f.crashOnlyAt("sz-a", "1.1.0")
			f.machines["sz-a"].stop()
			f.machines["sz-a"].powerOn()
			f.waitWhy("sz-a", "was taken back")
			if isFinal {
				p.steer(catalog.SteerFinalize)
			}

			// The cause is still there at first.
			p = f.promote("1.1.0", wavesOf("hq/sz")...)
			must(t, checkContains(f.waitRollout(p, catalog.RolloutPaused).GetReason(), "sz-a", "crashed"))

			f.setMisbehavior(nil)
			_, err := f.hq.admin.SteerRollout(t.Context(), &adminv1.SteerRolloutRequest{Id: p.id, Verb: catalog.SteerRetry, Group: "hq/sz"})
			must(t, err)
			p.steer(catalog.SteerResume)
			f.waitRollout(p, catalog.RolloutSucceeded)
			f.waitVersion("1.1.0", "sz-a")
		})
	}
}
