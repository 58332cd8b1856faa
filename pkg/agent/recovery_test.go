package agent

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

const everyGroup = `{name: all, groups: ["**"]}`

func startSignedTree(t *testing.T) (hq, gd, sz, hn *site) {
	sites := start(t, withKeys(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"},
		spec{name: "sz", group: "hq/gd/sz"}, spec{name: "hn", group: "hq/hn"})...)
	pushAndWait(sites["hq"], "app/first:1", sites["sz"], sites["hn"])
	return sites["hq"], sites["gd"], sites["sz"], sites["hn"]
}

// pushAndWait pushes a new image, and waits until some sites serve it.
func pushAndWait(hq *site, ref string, to ...*site) string {
	hq.t.Helper()
	digest := hq.push(ref, image(100, 1))
	waitAllServe(ref, digest, to...)
	return digest
}

func waitAllServe(ref, digest string, sites ...*site) {
	for _, s := range sites {
		s.t.Helper()
		s.waitServes(ref, digest)
	}
}

func TestRecovery_TakesBack(t *testing.T) { inWorld(t, testRecoveryTakesBack) }

func testRecoveryTakesBack(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	release, bad := releaseTwice(hq)
	good := hq.digestOf("prod/web:v1")
	old, deleted := pushAndWait(hq, "app/web:latest", sz, hn), pushAndWait(hq, "app/web:gone", sz, hn)
	leaked := pushAndWait(hq, "app/key:1", sz, hn)
	saved := hq.saveCatalog()

	pushAndWait(hq, "app/web:latest", sz)
	sz.stop() // it is ahead of the backup, and behind its province
	release.steer("rollback")
	waitAllServe("prod/web:live", good, gd, hn)
	hq.unpublish("app/web:gone")
	hq.purge("app/key:1")
	gd.waitManifestsGone("app/key", leaked)
	hq.waitManifestsGone("app/key", leaked)
	staged := hq.push("prod/web:v3", image(100, 1))
	corrected, latest := pushAndWait(hq, "app/key:1", gd, hn), pushAndWait(hq, "app/web:latest", gd, hn)
	time.Sleep(time.Minute)
	forbidImage("prod/web:live", bad, gd, hn)
	forbidImage("app/web:latest", old, gd, sz, hn)
	forbidImage("app/web:gone", deleted, gd, hn)

	hq.destroy()
	hq.startEmpty()
	if report := hq.restoreCatalog(saved); !report.GetFinished() || report.GetUndecidedTotal() > 0 {
		t.Fatal(report)
	}
	sz.start()
	waitAllServe("prod/web:live", good, hq, sz)
	waitAllServe("app/web:latest", latest, hq, sz)
	waitAllServe("app/key:1", corrected, hq, gd, sz)
	sz.waitGone("app/web:gone")
	hq.waitServes("prod/web:v3", staged)
	must(t, gd.checkGone("prod/web:v3"))
	hq.promote("prod/web:v3", "live", everyGroup).waitPhase("succeeded", 1)
	hq.waitDeliveredEverywhere("prod/web:live", staged)
}

func TestRecovery_KeepsACanary(t *testing.T) { inWorld(t, testRecoveryKeepsACanary) }

func testRecoveryKeepsACanary(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	restored, stable := releaseTwice(hq)
	saved := hq.saveCatalog()
	canary := hq.push("prod/web:v3", image(100, 1))
	hq.promote("prod/web:v3", "live", `{name: canary, groups: [hq/gd, hq/gd/sz]}`).waitPhase("succeeded", 1)
	allow := forbidImage("prod/web:live", stable, gd, sz)
	forbidImage("prod/web:live", canary, hn)
	hn.stop()
	hq.destroy()
	hq.startEmpty()
	hq.beginRestore(saved)
	early := hq.push("app/early:1", image(100, 1))
	_, err := hq.finishRestore(nil)
	must(t, checkContains(fmt.Sprint(err), "no answer yet from hq/hn"))
	hq.kill() // the answers are lost, and arrive again
	hq.start()
	time.Sleep(time.Minute)
	must(t, gd.checkGone("app/early:1"))
	report, err := hq.finishRestore(&treev1.RecoveryOrder{SkipOffline: true})
	if err != nil || report.GetUndecidedTotal() != 1 {
		t.Fatal(report, err)
	}
	hn.start()
	waitAllServe("app/early:1", early, sz, hn)
	hq.waitForProblem(cause.NewerThanBackup)
	hq.requireWhy("prod/web:live", "hq", "undecided", "restore --finish --dry-run")

	_, err = hq.admin.SteerRollout(t.Context(), &adminv1.SteerRolloutRequest{Id: restored.id, Verb: "rollback"})
	must(t, checkContains(fmt.Sprint(err), "is from the backup", "promote prod/web@"+stable))
	must(t, hq.checkGone("prod/web:live"))
	staged := hq.push("prod/web:live", image(100, 1)) // a staged push changes the record, and moves no tag
	time.Sleep(time.Minute)
	hq.waitRefStatus("prod/web:live", "hq", inState("delivered"))
	hq.waitServes("prod/web:live", staged)
	allow()
	hq.promote("prod/web@"+stable, "live", everyGroup).waitPhase("succeeded", 1)
	gd.waitServes("prod/web:live", stable)
}

// The only province that has the last changes returns after the end of the restore.
func TestRecovery_LateProvince(t *testing.T) { inWorld(t, testRecoveryLateProvince) }

func testRecoveryLateProvince(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	pushAndWait(hq, "app/web:gone", sz, hn)
	saved := hq.saveCatalog()
	older := pushAndWait(hq, "app/web:latest", sz, hn)
	hn.stop()
	newer := pushAndWait(hq, "app/web:latest", sz, gd)
	pushAndWait(hq, "app/web:gone", sz, gd)
	unknown := pushAndWait(hq, "app/web:new", gd)
	forbidImage("app/web:latest", older, gd, sz)
	gd.stop()
	hq.destroy()
	hn.start()
	hq.startEmpty()
	hq.restoreCatalog(saved)
	hq.waitServes("app/web:latest", older)
	gd.start()
	pushAndWait(hq, "app/other:1", sz)
	hq.waitForProblem(cause.NewerThanBackup)
	sz.waitServes("app/web:latest", newer)
	waitAllServe("app/web:new", unknown, hq, hn)
	hq.unpublish("app/web:gone")
	sz.waitGone("app/web:gone")
	pushAndWait(hq, "app/web:latest", gd, sz, hn)
}

// A wave passes after the backup. The rollback of the restored rollout must reach that group, too.
func TestRecovery_RollsBackALostWave(t *testing.T) { inWorld(t, testRecoveryRollsBackALostWave) }

func testRecoveryRollsBackALostWave(t *testing.T) {
	hq, gd, _, hn := startSignedTree(t)
	_, stable := releaseTwice(hq)
	bad := hq.push("prod/web:v3", image(100, 1))
	release := hq.promote("prod/web:v3", "live", `{name: a, groups: [hq/hn], soak: 20s}`, `{name: b, groups: [hq/gd], soak: 1h}`)
	hn.waitServes("prod/web:live", bad)
	saved := hq.saveCatalog()
	gd.waitServes("prod/web:live", bad)
	hq.destroy()
	hq.startEmpty()
	hq.restoreCatalog(saved)
	hq.waitForProblem(cause.RolloutPaused)
	time.Sleep(time.Minute)
	waitAllServe("prod/web:live", bad, gd, hn)

	release.steer("rollback")
	waitAllServe("prod/web:live", stable, gd, hn)
}

func TestRecovery_Adopt(t *testing.T) { inWorld(t, testRecoveryAdopt) }

func testRecoveryAdopt(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	_, live := releaseTwice(hq)
	hq.kill()
	must(t, os.RemoveAll(hq.dataPath("raft")))
	must(t, os.RemoveAll(hq.dataPath("store")))
	hq.startEmpty()
	if report := hq.restoreCatalog(gd.saveCatalog()); !slices.Equal(report.GetHeld(), []string{"prod/web"}) {
		t.Fatal(report)
	}
	pushAndWait(hq, "app/web:1", sz, hn)
	time.Sleep(time.Minute)
	waitAllServe("prod/web:live", live, hq, gd, sz, hn)

	build := hq.push("prod/web:live", image(100, 1))
	forbidImage("prod/web:live", build, gd, hn)
	hq.requireWhy("prod/web:live", "hq", "may have lost its policy")
	hq.setStagedPolicy()
	hq.waitRefStatus("prod/web:live", "hn", inState("held"))
	waitAllServe("prod/web:live", live, gd, sz, hn)
}

func TestRecovery_Unsigned(t *testing.T) { inWorld(t, testRecoveryUnsigned) }

func testRecoveryUnsigned(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
	hq, gd := sites["hq"], sites["gd"]
	old := pushAndWait(hq, "app/web:latest", gd)
	hq.promote("app/web:latest", "kept", everyGroup).waitPhase("succeeded", 1)
	saved := hq.saveCatalog()
	pushAndWait(hq, "app/web:latest", gd)
	allow := forbidImage("app/web:latest", old, gd)
	hq.destroy()
	hq.startEmpty()
	if report := hq.restoreCatalog(saved); report.GetTakenTotal() > 0 || !slices.Equal(report.GetUnsigned(), []string{"hq/gd"}) {
		t.Fatal(report)
	}
	fix := hq.push("app/fix:1", image(100, 1))
	time.Sleep(time.Minute)
	must(t, gd.checkGone("app/fix:1"))
	_, err := gd.admin.AcceptEpoch(t.Context(), &adminv1.AcceptEpochRequest{})
	must(t, err)
	gd.waitServes("app/fix:1", fix)
	gd.waitForProblem(cause.NewerThanBackup)
	allow()
	_, err = gd.admin.AcceptEpoch(t.Context(), &adminv1.AcceptEpochRequest{MoveBack: true})
	must(t, err)
	gd.waitServes("app/web:latest", old)
}

// The province knows the addresses of two headquarters. The second one is first a drill, and then the successor.
func TestRecovery_BesideALiveTree(t *testing.T) { inWorld(t, testRecoveryBesideALiveTree) }

func testRecoveryBesideALiveTree(t *testing.T) {
	specs := withKeys(t, spec{name: "second", group: "hq"}, spec{name: "first", group: "hq"}, spec{name: "gd", group: "hq/gd"})
	second := prepareSites(t, specs[0])["second"]
	specs[2].parents = []string{second.addr(7401)}
	sites := start(t, specs[1:]...)
	first, gd := sites["first"], sites["gd"]
	pushAndWait(first, "app/web:1", gd)
	second.startEmpty()
	second.beginRestore(first.saveCatalog())
	_, err := second.finishRestore(&treev1.RecoveryOrder{SkipOffline: true})
	must(t, checkContains(fmt.Sprint(err), "the old headquarters still answers"))

	second.linkTo(first).Cut()
	_, err = second.finishRestore(&treev1.RecoveryOrder{SkipOffline: true})
	must(t, err)
	fromSecond := second.push("app/second:1", image(100, 1))
	for _, ref := range []string{"app/web:2", "app/web:3"} { // first at the backup's revision, and then ahead of it
		gd.kill()
		gd.start()
		time.Sleep(time.Minute)
		pushAndWait(first, ref, gd)
	}
	must(t, gd.checkGone("app/second:1"))

	first.kill()
	time.Sleep(2 * time.Minute)
	must(t, gd.checkGone("app/second:1")) // the province has told it that the first was alive
	_, err = second.finishRestore(nil)
	must(t, err)
	gd.waitServes("app/second:1", fromSecond)
	first.start()
	time.Sleep(2 * time.Minute)
	if state := first.agent.Node.Catalog().Recovery(); !recovery.IsReplaced(state) {
		t.Fatal("the old headquarters has the state", state)
	}
	first.waitForProblemIDs("headquarters-replaced:hq", "signing-key-expires:hq", "access-open")
	second.kill()
	first.push("app/first:1", image(100, 1))
	time.Sleep(time.Minute)
	must(t, gd.checkGone("app/first:1"))
	second.start()
	pushAndWait(second, "app/second:2", gd)
}

// The same backup is restored twice, and the groups have followed the first restore.
func TestRecovery_TwoSuccessors(t *testing.T) { inWorld(t, testRecoveryTwoSuccessors) }

func testRecoveryTwoSuccessors(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	old := pushAndWait(hq, "app/web:latest", sz, hn)
	saved := hq.saveCatalog()
	hq.destroy()
	hq.startEmpty()
	hq.restoreCatalog(saved)
	hq.waitServes("app/web:latest", old)
	latest := pushAndWait(hq, "app/web:latest", gd, sz, hn)
	forbidImage("app/web:latest", old, gd, sz, hn)
	hq.destroy()
	hq.startEmpty()
	report := hq.restoreCatalog(saved)
	if report.GetFinished() || len(report.GetRivals()) != 1 {
		t.Fatal(report)
	}
	report, err := hq.finishRestore(&treev1.RecoveryOrder{Replace: report.GetRivals()})
	if err != nil || report.GetSuccession() != 2 {
		t.Fatal(report, err)
	}
	hq.waitDeliveredEverywhere("app/web:latest", latest)
}

// A fix goes wave by wave, while a group of the second wave still keeps the image of a lost rollout.
func TestRecovery_FixReachesAKeptTag(t *testing.T) { inWorld(t, testRecoveryFixReachesAKeptTag) }

func testRecoveryFixReachesAKeptTag(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	_, stable := releaseTwice(hq)
	saved := hq.saveCatalog()
	hq.push("prod/web:v3", image(100, 1))
	hq.promote("prod/web:v3", "live", `{name: canary, groups: [hq/gd]}`).waitPhase("succeeded", 1)
	forbidImage("prod/web:live", stable, gd)
	hq.destroy()
	hq.startEmpty()
	hq.restoreCatalog(saved)
	hq.waitForProblem(cause.NewerThanBackup)
	fix := hq.push("prod/web:v4", image(100, 1))
	hq.promote("prod/web:v4", "live", `{name: first, groups: [hq/hn], soak: 20s}`, everyGroup).waitPhase("succeeded", 2)
	waitAllServe("prod/web:live", fix, gd, sz, hn)
}

// The drill has an embedded registry, so it is not suspended. But it has production's chat.
func TestRecovery_DrillTellsNoChat(t *testing.T) { inWorld(t, testRecoveryDrillTellsNoChat) }

func testRecoveryDrillTellsNoChat(t *testing.T) {
	chat := newChatRoom(t)
	notify := fmt.Sprintf("notify: [{url: %q, format: slack, about: all}]\n", chat.url)
	sites := start(t, withKeys(t, spec{name: "hq", group: "hq", extra: notify}, spec{name: "gd", group: "hq/gd"})...)
	hq, gd := sites["hq"], sites["gd"]
	digest := pushAndWait(hq, "app/web:1", gd)
	hq.promote("app/web:1", "live", `{name: all, groups: ["**"], soak: 1h}`)
	gd.waitServes("app/web:live", digest)
	saved := hq.saveCatalog()
	gd.linkTo(hq).Cut()
	hq.loseCatalog()
	chat.take()

	hq.restoreCatalog(saved)
	time.Sleep(10 * time.Minute)
	chat.requireNew()
	gd.linkTo(hq).Heal() // it was no drill
	eventually(t, "the chat hears of the pause", func() error { return checkContains(fmt.Sprint(chat.take()), "paused") })
}

// The drill has production's registry, and reaches no agent.
func TestRecovery_DrillLeavesTheRegistry(t *testing.T) {
	inWorld(t, testRecoveryDrillLeavesTheRegistry)
}

func testRecoveryDrillLeavesTheRegistry(t *testing.T) {
	sites := start(t, withKeys(t, spec{name: "hq", group: "hq", fake: true, harbor: true}, spec{name: "gd", group: "hq/gd"})...)
	hq, gd := sites["hq"], sites["gd"]
	hq.faulty.SetProject("app", harbortest.Project{})
	yesterday := pushAndWait(hq, "app/web:latest", gd)
	saved := hq.saveCatalog()
	today := pushAndWait(hq, "app/web:latest", gd)
	forbidImage("app/web:latest", yesterday, hq)
	gd.linkTo(hq).Cut()
	hq.loseCatalog()
	hq.faulty.Requests()
	if report := hq.restoreCatalog(saved); !report.GetUnfollowed() {
		t.Fatal(report)
	}
	time.Sleep(10 * time.Minute)
	hq.waitForProblem(cause.RestoreUnfinished)
	for _, r := range hq.faulty.Requests() {
		if r.Method != "GET" && r.Method != "HEAD" {
			t.Errorf("a successor that no group follows has changed the registry: %s %s", r.Method, r.Path)
		}
	}
	gd.linkTo(hq).Heal() // it was no drill
	hq.waitDeliveredEverywhere("app/web:latest", today)
}
