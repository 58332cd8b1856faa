package agent

import (
	"bytes"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// placeCatalog does what "fanoutctl restore" does with the catalog.
func (s *site) placeCatalog(saved *catalog.Snapshot) {
	var file bytes.Buffer
	_, err := saved.WriteTo(&file)
	must(s.t, err)
	must(s.t, os.MkdirAll(s.dataPath(""), 0o750))
	must(s.t, os.WriteFile(s.dataPath(recovery.CatalogFile), file.Bytes(), 0o600))
}

func (s *site) loseDatabases() {
	s.kill()
	must(s.t, os.RemoveAll(s.dataPath("raft")))
	must(s.t, os.RemoveAll(s.dataPath("store")))
}

func TestBoot_WithoutTheDisk(t *testing.T) { inWorld(t, testBootWithoutTheDisk) }

func testBootWithoutTheDisk(t *testing.T) {
	f := startRenewing(t, "hq/hq-a", "hq/gd/gd-a")
	hq, gd := f.sites["hq-a"], f.sites["gd-a"]
	f.pushAndWait("app/web:1")
	time.Sleep(time.Second)
	_, err := hq.admin.FinishRestore(t.Context(), &adminv1.FinishRestoreRequest{Fresh: true})
	must(t, checkContains(fmt.Sprint(err), "has a catalog"))
	hq.stop()
	must(t, os.Rename(hq.dataPath(""), hq.dir+"/disk"))
	for range 2 {
		hq.start()
		hq.waitReady()
		time.Sleep(time.Minute)
		hq.waitForProblemIDs("data-lost:hq")
		hq.stop()
	}
	must(t, os.RemoveAll(hq.dataPath("")))
	must(t, os.Rename(hq.dir+"/disk", hq.dataPath("")))
	hq.start()
	hq.waitReady()
	f.pushAndWait("app/web:2")
	hq.waitForProblemIDs("access-open", "backup-missing:hq")

	gd.destroy()
	gd.start()
	f.pushAndWait("app/web:3")
	hq.waitForProblemIDs("data-was-lost:hq/gd:gd-a", "access-open", "backup-missing:hq")

	hq.destroy()
	hq.start()
	time.Sleep(time.Minute)
	early := hq.push("app/early:1", image(100, 1))
	_, err = hq.admin.FinishRestore(t.Context(), &adminv1.FinishRestoreRequest{Fresh: true})
	must(t, err)
	time.Sleep(time.Minute)
	_, err = gd.admin.AcceptEpoch(t.Context(), &adminv1.AcceptEpochRequest{})
	must(t, err)
	gd.waitServes("app/early:1", early)
}

// The registry has an older image, a newer one that no group knows, and pushes that come before the end of the restore.
func TestBoot_RestoresTheFile(t *testing.T) { inWorld(t, testBootRestoresTheFile) }

func testBootRestoresTheFile(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	repeated := image(100, 1)
	gd.waitServes("app/early:1", hq.push("app/early:1", repeated))
	pushAndWait(hq, "app/early:1", gd)
	old, known := pushAndWait(hq, "app/old:1", gd), pushAndWait(hq, "app/new:1", gd)
	time.Sleep(time.Minute)
	must(t, os.CopyFS(hq.dir+"/copy", os.DirFS(hq.storagePath("repositories/app/old"))))
	current := pushAndWait(hq, "app/old:1", gd, sz, hn)
	saved := hq.saveCatalog()
	gd.stop()
	hn.stop()
	unknown := hq.push("app/new:1", image(100, 1))
	hq.loseDatabases()
	must(t, os.RemoveAll(hq.storagePath("repositories/app/old")))
	must(t, os.CopyFS(hq.storagePath("repositories/app/old"), os.DirFS(hq.dir+"/copy")))
	gd.start()
	hn.start()
	forbidImage("app/old:1", old, gd)

	hq.placeCatalog(saved)
	hq.start()
	hq.waitReady()
	time.Sleep(time.Minute)
	again, added := hq.push("app/early:1", repeated), hq.push("app/early:2", image(100, 1))
	time.Sleep(time.Second)
	hq.kill()
	hq.placeCatalog(saved) // as after a crash before its removal
	hq.start()
	time.Sleep(time.Minute)
	hq.waitForProblemIDs("restore-unfinished:hq", "signing-key-expires:hq", "access-open")
	hq.waitServes("app/old:1", old)
	_, err := hq.finishRestore(nil)
	must(t, err)
	waitAllServe("app/early:1", again, hq, sz)
	waitAllServe("app/early:2", added, hq, sz)
	waitAllServe("app/old:1", current, hq, sz)
	waitAllServe("app/new:1", known, hq, sz)
	must(t, hq.checkConflictLoser(unknown))

	epoch := hq.saveCatalog().Position().GetEpoch()
	hq.kill()
	hq.placeCatalog(saved)
	hq.start()
	time.Sleep(time.Minute)
	if _, err := os.Stat(hq.dataPath(recovery.CatalogFile)); err == nil || hq.saveCatalog().Position().GetEpoch() != epoch {
		t.Fatal("the file was kept, or restored over a catalog that has published")
	}
}

func TestBoot_CatalogRestoreFollowsAtOnce(t *testing.T) {
	inWorld(t, testBootCatalogRestoreFollowsAtOnce)
}

func testBootCatalogRestoreFollowsAtOnce(t *testing.T) {
	hq, _, sz, _ := startSignedTree(t)
	hq.createPullAccount("nodes", "hq/**")
	hq.applyPull("{private: open}")
	saved := hq.saveCatalog()
	_, live := releaseTwice(hq)
	hq.destroy()
	hq.placeCatalog(saved)
	hq.startEmpty()
	if report := hq.restoreCatalog(saved); !report.GetFinished() {
		t.Fatal(report)
	}
	hq.waitServes("prod/web:live", live)
	pushAndWait(hq, "app/web:1", sz)
	hq.push("prod/web:v3", image(100, 1))
	time.Sleep(time.Minute)
	hq.waitForProblemIDs("policy-lost:hq", "signing-key-expires:hq", "access-open", "backup-missing:hq")
	hq.requireProblem(cause.PolicyLost, view.SeverityDecision)
	hq.setStagedPolicy()
	hq.waitForProblemIDs("signing-key-expires:hq", "access-open", "backup-missing:hq")
}

func TestBoot_LeavesHarborAlone(t *testing.T) { inWorld(t, testBootLeavesHarborAlone) }

func testBootLeavesHarborAlone(t *testing.T) {
	sites := start(t, withKeys(t, spec{name: "hq", group: "hq", fake: true, harbor: true, webhooks: true},
		spec{name: "gd", group: "hq/gd"})...)
	hq, gd := sites["hq"], sites["gd"]
	hq.faulty.SetProject("app", harbortest.Project{})
	pushAndWait(hq, "app/web:1", gd)
	saved := hq.saveCatalog()
	newer := pushAndWait(hq, "app/web:1", gd)
	hq.destroy()
	hq.placeCatalog(saved)
	changingRequests(hq.faulty.Harbor) // discards the earlier ones
	for range 2 {
		hq.kill()
		hq.start()
		time.Sleep(6 * time.Minute)
		hq.waitDoctorCheck("epoch", "fail", "restore --finish")
	}
	if got := changingRequests(hq.faulty.Harbor); len(got) > 0 {
		t.Fatal("the agent has changed Harbor:", got)
	}
	conn, err := gd.agent.Peers.Conn(t.Context(), hq.agent.Config.Fabric.Advertise)
	must(t, err)
	err = conn.Invoke(t.Context(), treev1.TreeService_GetRecords_FullMethodName, &treev1.GetRecordsRequest{}, &treev1.GetRecordsResponse{})
	must(t, checkContains(fmt.Sprint(err), "waits for its restore"))
	_, err = hq.finishRestore(nil)
	must(t, err)
	hq.waitDeliveredEverywhere("app/web:1", newer)
	hq.requireNoConflicts()
}

// The adopted catalog is that of a province which a first release has not reached.
func TestBoot_AdoptKeepsALiveTag(t *testing.T) { inWorld(t, testBootAdoptKeepsALiveTag) }

func testBootAdoptKeepsALiveTag(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	hq.setStagedPolicy()
	live := hq.push("prod/web:v1", image(100, 1))
	hq.promote("prod/web:v1", "live", `{name: a, groups: [hq, hq/hn]}`).waitPhase("succeeded", 1)
	time.Sleep(time.Minute)
	hq.loseDatabases()
	hq.startEmpty()
	hq.restoreCatalog(gd.saveCatalog())
	pushAndWait(hq, "app/web:1", sz, hn)
	time.Sleep(time.Minute)
	waitAllServe("prod/web:live", live, hq, hn)
}
