package agent

import (
	"errors"
	"slices"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/catalog"
)

func (s *site) requireUndecided(want int) {
	s.t.Helper()
	report, err := s.finishRestore(&treev1.RecoveryOrder{DryRun: true})
	if err != nil || len(report.GetUndecided()) != want {
		s.t.Fatalf("want %d undecided tags: %v, %v", want, report, err)
	}
}

// A bad release is live at the backup. One province is away at the restore, and a city has missed the fix.
func TestRecovery_LateAnswerSettles(t *testing.T) { inWorld(t, testRecoveryLateAnswerSettles) }

func testRecoveryLateAnswerSettles(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	_, bad := releaseTwice(hq)
	saved := hq.saveCatalog()
	sz.stop()
	fix := hq.push("prod/web:v3", image(100, 1))
	for _, tag := range []string{"live", "v3"} {
		hq.promote("prod/web:v3", tag, everyGroup).waitPhase("succeeded", 1)
	}
	hn.stop()
	hq.destroy()
	hq.startEmpty()
	forbidImage("prod/web:live", bad, hq, gd)
	hq.restoreCatalog(saved)
	hq.requireUndecided(2)
	sz.start()
	sz.waitServes("prod/web:live", fix)
	sz.waitServes("prod/web:v3", fix)

	hq.kill() // the first answers are in the catalog
	hq.start()
	hn.start()
	hq.waitDeliveredEverywhere("prod/web:live", fix)
	hq.waitDeliveredEverywhere("prod/web:v3", fix)
	hq.requireUndecided(0)
}

// No site has the image that a tag had at the backup.
func TestRecovery_FixPassesALostImage(t *testing.T) { inWorld(t, testRecoveryFixPassesALostImage) }

func testRecoveryFixPassesALostImage(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	gd.stop()
	hn.stop()
	hq.push("app/web:live", image(100, 1))
	hq.waitRefStatus("app/web:live", "hq", inState("delivered"))
	saved := hq.saveCatalog()
	hq.destroy()
	gd.start()
	hn.start()
	hq.startEmpty()
	hq.restoreCatalog(saved)
	hq.waitForProblem(cause.OnlyRegistryLacks)

	fix := hq.push("app/web:fix", image(100, 1))
	release := hq.promote("app/web:fix", "live", everyGroup)
	release.waitPhase("succeeded", 1)
	waitAllServe("app/web:live", fix, hq, gd, sz, hn)

	requireNoRollback(hq, release.id, "hq", "hq/gd")
}

// The printed command names a candidate by its digest. The tag latest once had it, and headquarters lacks its content.
func TestRecovery_ChoosesImageThatLatestHad(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, gd, _, hn := startSignedTree(t)
		hq.stopLink("hq/gd", "hq/hn")
		candidate := hq.push("app/web:latest", image(100, 1))
		hq.waitRefStatus("app/web:latest", "hq", inState("delivered"))
		hq.push("app/web:latest", image(100, 1))
		hq.waitRefStatus("app/web:latest", "hq", inState("delivered"))
		saved := hq.saveCatalog()

		hn.stop()
		hq.promote("app/web:latest@"+candidate, "1.0", everyGroup)
		eventually(t, "the province has the record", func() error {
			if _, ok := gd.agent.Node.Catalog().Get(catalog.Ref{Repository: "app/web", Tag: "1.0"}); !ok {
				return errors.New("it has none")
			}
			return nil
		})
		hq.destroy()
		hq.startEmpty()
		hq.restoreCatalog(saved)
		hq.requireUndecided(1)

		_, err := hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"app/web@" + candidate}, As: "1.0"})
		must(t, err)
	})
}

// requireNoRollback orders a rollback, which must not count some groups as done.
func requireNoRollback(hq *site, id string, groups ...string) {
	_, err := hq.admin.SteerRollout(hq.t.Context(), &adminv1.SteerRolloutRequest{Id: id, Verb: "rollback"})
	must(hq.t, err)
	time.Sleep(5 * time.Minute)
	for _, g := range hq.agent.Node.Catalog().Rollout(id).GetGroups() {
		if g.GetPhase() == "rolled-back" && slices.Contains(groups, g.GetGroup()) {
			hq.t.Errorf("%s counts as rolled back", g.GetGroup())
		}
	}
}

// A release of an undecided tag is rolled back. Headquarters has never learned what the late province had.
func TestRecovery_RollbackAvoidsTheBackup(t *testing.T) {
	inWorld(t, testRecoveryRollbackAvoidsTheBackup)
}

func testRecoveryRollbackAvoidsTheBackup(t *testing.T) {
	hq, gd, _, hn := startSignedTree(t)
	_, bad := releaseTwice(hq)
	saved := hq.saveCatalog()
	fix := hq.push("prod/web:v3", image(100, 1))
	hq.promote("prod/web:v3", "live", everyGroup).waitPhase("succeeded", 1)
	hn.stop()
	hq.destroy()
	hq.startEmpty()
	forbidImage("prod/web:live", bad, hq, gd, hn)
	hq.restoreCatalog(saved)
	next := hq.push("prod/web:v4", image(100, 1))
	release := hq.promote("prod/web:v4", "live", everyGroup)
	release.waitPhase("succeeded", 1)
	hn.start()
	hn.waitServes("prod/web:live", next)

	requireNoRollback(hq, release.id, "hq", "hq/hn")
	gd.waitServes("prod/web:live", fix)
	hq.requireUndecided(1)
}

// A person steers a restored rollout while a province is away that has a later record of it.
func TestRecovery_LateAnswerUndoesNothing(t *testing.T) {
	for _, verb := range []string{"rollback", "resume"} {
		subtestInWorld(t, verb, func(t *testing.T) { testLateAnswerUndoesNothing(t, verb) })
	}
}

func testLateAnswerUndoesNothing(t *testing.T, verb string) {
	hq, gd, sz, hn := startSignedTree(t)
	_, want := releaseTwice(hq)
	next := hq.push("prod/web:v3", image(100, 1))
	release := hq.promote("prod/web:v3", "live", `{name: a, groups: [hq/hn], soak: 20s}`,
		`{name: b, groups: [hq, hq/gd], soak: 1m}`, everyGroup)
	hn.waitServes("prod/web:live", next)
	saved := hq.saveCatalog()
	gd.waitServes("prod/web:live", next)
	gd.stop()
	hq.destroy()
	hq.startEmpty()
	hq.restoreCatalog(saved)
	release.steer(verb)
	if verb == "resume" {
		want = next
	}
	time.Sleep(10 * time.Minute)
	gd.start()
	waitAllServe("prod/web:live", want, hq, gd, sz, hn)
	hq.requireUndecided(0)
}

// An image is purged after the backup, and its tag gets a fix. One province has missed both, and the other one answers late.
func TestRecovery_LateFixOfAPurgedTag(t *testing.T) { inWorld(t, testRecoveryLateFixOfAPurgedTag) }

func testRecoveryLateFixOfAPurgedTag(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	leaked := pushAndWait(hq, "app/key:1", sz, hn)
	saved := hq.saveCatalog()
	hn.stop()
	hq.purge("app/key:1")
	gd.waitManifestsGone("app/key", leaked)
	fix := pushAndWait(hq, "app/key:1", sz)
	gd.stop()
	hq.destroy()
	hq.startEmpty()
	hq.restoreCatalog(saved)

	gd.start()
	hq.waitForProblem(cause.NewerThanBackup)
	hq.requireUndecided(1)
	hn.start()
	hn.waitGone("app/key:1")
	hn.waitManifestsGone("app/key", leaked)
	hq.promote("app/key@"+fix, "1", everyGroup).waitPhase("succeeded", 1)
	hq.waitDeliveredEverywhere("app/key:1", fix)
}

// The live tag keeps an image from its purge. Its replacement has reached one province, and the other one answers late.
func TestRecovery_UndecidedTagKeepsItsImageFromAPurge(t *testing.T) {
	inWorld(t, testRecoveryUndecidedTagKeepsItsImageFromAPurge)
}

func testRecoveryUndecidedTagKeepsItsImageFromAPurge(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	saved := hq.saveCatalog()
	img := image(100, 1)
	live := hq.push("app/web:1", img)
	hq.push("app/web:live", img)
	hq.waitDeliveredEverywhere("app/web:live", live)
	hq.purge("app/web:1")
	hn.waitGone("app/web:1")
	hn.stop()
	fix := pushAndWait(hq, "app/web:2", sz)
	hq.promote("app/web:2", "live", `{name: a, groups: [hq/gd, hq/gd/sz], soak: 1h}`, everyGroup)
	waitAllServe("app/web:live", fix, gd, sz)
	hq.destroy()
	hq.startEmpty()
	hq.restoreCatalog(saved)

	hn.start()
	time.Sleep(5 * time.Minute)
	hn.waitServes("app/web:live", live)
	hq.requireUndecided(1)

	hq.promote("app/web:2", "live", everyGroup).waitPhase("succeeded", 1)
	hq.purge("app/web@" + live)
	hn.waitManifestsGone("app/web", live)
}

// A wave passes after the backup, and one of its groups is away. So the restored catalog does not know where the image is live.
func TestRecovery_LostWaveKeepsItsVersion(t *testing.T) {
	inWorld(t, testRecoveryLostWaveKeepsItsVersion)
}

func testRecoveryLostWaveKeepsItsVersion(t *testing.T) {
	sites := start(t, withKeys(t, spec{name: "hq", group: "hq"}, spec{name: "hn", group: "hq/hn"},
		spec{name: "gd", group: "hq/gd", extra: "subscribe: {keep: 1}\n"}, spec{name: "away", group: "hq/away"})...)
	hq, gd, hn := sites["hq"], sites["gd"], sites["hn"]
	live := pushAndWait(hq, "app/web:1.0", gd, hn)
	pushAndWait(hq, "app/web:2.0", gd, hn)
	hq.promote("app/web:1.0", "live", `{name: a, groups: [hq/hn], soak: 20s}`, `{name: b, groups: [hq/gd, hq/away], soak: 1h}`)
	hn.waitServes("app/web:live", live)
	saved := hq.saveCatalog()
	gd.waitServes("app/web:live", live)
	gd.waitServes("app/web:1.0", live)
	sites["away"].stop()
	hq.destroy()
	hq.startEmpty()
	hq.restoreCatalog(saved)
	for range 120 {
		time.Sleep(time.Second)
		if gd.checkGone("app/web:1.0") == nil {
			t.Fatal("gd has removed the version of its live image")
		}
	}
}

// A version is promoted to its own tag after the backup. The only province answers after the restore.
func TestRecovery_LateProvinceKeepsItsVersion(t *testing.T) {
	inWorld(t, testRecoveryLateProvinceKeepsItsVersion)
}

func testRecoveryLateProvinceKeepsItsVersion(t *testing.T) {
	sites := start(t, withKeys(t, spec{name: "hq", group: "hq"},
		spec{name: "away", group: "hq/away", extra: "subscribe: {keep: 1}\n"})...)
	hq, away := sites["hq"], sites["away"]
	live := pushAndWait(hq, "app/web:1.0", away)
	saved := hq.saveCatalog()
	hq.promote("app/web:1.0", "1.0", everyGroup).waitEnded(catalog.RolloutSucceeded)
	away.stop()
	hq.destroy()
	hq.startEmpty()
	hq.restoreCatalog(saved)
	time.Sleep(2 * time.Minute)

	away.start()
	hq.waitDeliveredEverywhere("app/web:1.0", live)
	_, err := hq.finishRestore(&treev1.RecoveryOrder{WithoutPolicies: true})
	must(t, err)
	pushAndWait(hq, "app/web:2.0", away)
	time.Sleep(5 * time.Minute)
	away.waitServes("app/web:1.0", live)
}

// A released image is pinned after the backup. One of its provinces answers only after the restore.
func TestRecovery_LateProvinceKeepsItsPin(t *testing.T) {
	inWorld(t, testRecoveryLateProvinceKeepsItsPin)
}

func testRecoveryLateProvinceKeepsItsPin(t *testing.T) {
	sites := start(t, withKeys(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"},
		spec{name: "away", group: "hq/away"}, spec{name: "other", group: "hq/other"})...)
	hq, away := sites["hq"], sites["away"]
	hq.setStagedPolicy()
	digest := hq.push("prod/web:1.0", image(1<<10, 1))
	hq.promote("prod/web:1.0", "live", `{name: a, groups: [hq, hq/gd, hq/away]}`).waitEnded(catalog.RolloutSucceeded)
	saved := hq.saveCatalog()
	_, err := hq.publish(&adminv1.PublishRequest{Ref: "prod/web@" + digest})
	must(t, err)
	pin := catalog.PinRef("prod/web", digest)
	sites["gd"].waitServes(pin.String(), digest)
	away.waitServes(pin.String(), digest)
	away.stop()
	hq.destroy()
	hq.startEmpty()
	hq.restoreCatalog(saved)
	time.Sleep(2 * time.Minute)

	away.start()
	hq.waitRefStatus(pin.String(), "away", inState("delivered"))
	hq.waitSiteState("away", "synced")
	if rec, _ := hq.agent.Node.Catalog().Get(pin); catalog.ShownBy(rec, "hq/other") != "" || catalog.ShownBy(rec, "hq/gd") != digest {
		t.Errorf("the pin has changed in other groups: %v", rec)
	}
}

// A wave passes after the backup, and its province is away when the restored rollout is rolled back.
func TestRecovery_RollbackAwaitsALostWave(t *testing.T) {
	inWorld(t, testRecoveryRollbackAwaitsALostWave)
}

func testRecoveryRollbackAwaitsALostWave(t *testing.T) {
	hq, gd, _, hn := startSignedTree(t)
	_, good := releaseTwice(hq)
	bad := hq.push("prod/web:v3", image(100, 1))
	release := hq.promote("prod/web:v3", "live", `{name: a, groups: [hq/gd], soak: 20s}`,
		`{name: b, groups: [hq/hn], soak: 1h}`, everyGroup)
	gd.waitServes("prod/web:live", bad)
	saved := hq.saveCatalog()
	hn.waitServes("prod/web:live", bad)
	hn.stop()
	hq.destroy()
	hq.startEmpty()
	hq.restoreCatalog(saved)

	release.steer("rollback")
	for _, g := range release.waitPhase("rolled-back", 0).GetGroups() {
		isAway := g.GetGroup() == "hq/hn"
		if catalog.LeftBehind(hq.agent.Node.Catalog().Rollout(release.id), g) != isAway {
			t.Errorf("the rollback ends with %v", g)
		}
	}
	hn.start()
	hn.waitServes("prod/web:live", good)
	release.waitGroupPhase("hq/hn", "rolled-back")
}
