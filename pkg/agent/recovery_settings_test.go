package agent

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

const (
	settingsOfBackup = `{apiVersion: fanout/v1, kind: Group, metadata: {name: below}, spec: {groups: ['hq/*/**'], subscribe: {keep: 2}}}
---
{apiVersion: fanout/v1, kind: Access, metadata: {name: default},
  spec: {bindings: [{role: admin, users: ['*']}, {role: publisher, users: [mallory]}]}}`
	settingsAfterBackup = `{apiVersion: fanout/v1, kind: Group, metadata: {name: below},
  spec: {groups: ['hq/*/**'], subscribe: {keep: 5}, pull: {login: ['payroll/**']}}}
---
{apiVersion: fanout/v1, kind: Access, metadata: {name: default},
  spec: {bindings: [{role: admin, users: ['*']}]}}`
	unrelatedSettings = `{apiVersion: fanout/v1, kind: Group, metadata: {name: other}, spec: {groups: [hq/gd], labels: {a: b}}}`
)

// saveOlderSettings publishes some images, and returns a backup with settingsOfBackup.
func saveOlderSettings(hq *site, below ...*site) *catalog.Snapshot {
	hq.applyFile(settingsOfBackup)
	hq.createPullAccount("all", "**")
	for i := range 5 {
		pushAndWait(hq, fmt.Sprint("shop/web:", i), below...)
	}
	pushAndWait(hq, "payroll/app:1", below...)
	for _, s := range below {
		s.waitGone("shop/web:0")
	}
	return hq.saveCatalog()
}

// changeSettings applies settingsAfterBackup, creates an account for each province, and replaces a secret.
func changeSettings(hq *site) {
	hq.applyFile(settingsAfterBackup)
	hq.createPullAccount("south", "hq/gd/**")
	hq.createPullAccount("island", "hq/hn/**")
	hash, err := bcrypt.GenerateFromPassword([]byte("new"), bcrypt.MinCost)
	must(hq.t, err)
	for _, verb := range []string{pull.Rotate, pull.Finish} {
		_, err := hq.admin.ChangePullAccount(hq.t.Context(), &adminv1.ChangePullAccountRequest{Verb: verb, Name: "all", Hash: hash})
		must(hq.t, err)
	}
}

func (s *site) checkNewerSettings(account string) error {
	if got := s.pullStatus("shop/web:0", ""); got != http.StatusOK {
		return fmt.Errorf("%s answers %d for the oldest image", s.name, got)
	}
	for login, want := range map[string]int{"": 401, "all:secret": 401, "all:new": 200, account + ":secret": 200} {
		if got := s.pullStatus("payroll/app:1", login); got != want {
			return fmt.Errorf("%s answers %q with %d", s.name, login, got)
		}
	}
	if roles := s.agent.Node.Catalog().Access().GetBindings(); len(roles) != 1 {
		return fmt.Errorf("%s has the roles %v", s.name, roles)
	}
	return nil
}

// requireNewerSettings waits for the effects of changeSettings. They must then stay until stop is called or the test ends.
func (s *site) requireNewerSettings(account string) (stop func()) {
	s.t.Helper()
	eventually(s.t, "the newer settings apply", func() error { return s.checkNewerSettings(account) })
	done := make(chan struct{})
	var polling sync.WaitGroup
	polling.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(2 * time.Second):
			}
			if err := s.checkNewerSettings(account); err != nil && s.t.Context().Err() == nil {
				s.t.Error(err)
				return
			}
		}
	})
	stop = sync.OnceFunc(func() {
		close(done)
		polling.Wait()
	})
	s.t.Cleanup(stop)
	return stop
}

// waitKeptSettings waits until a group has the table of headquarters, and keeps its own settings of exactly these kinds.
func (s *site) waitKeptSettings(hq *site, kinds ...string) {
	s.t.Helper()
	eventually(s.t, fmt.Sprint(s.name, " keeps ", kinds), func() error {
		own, newest := s.agent.Node.Catalog().Access(), hq.agent.Node.Catalog().Access()
		if catalog.NewerAccess(newest, own) || !slices.Equal(own.GetMerged(), kinds) {
			return fmt.Errorf("it keeps %v in version %d of %d", own.GetMerged(), own.GetVersion(), newest.GetVersion())
		}
		return nil
	})
}

// One province answers in time. The other one returns later, with the only hash of its account.
func TestRecoverySettings_TakenBack(t *testing.T) {
	for _, way := range []string{"restore", "adopt", "rival"} {
		t.Run(way, func(t *testing.T) { inWorld(t, func(t *testing.T) { testSettingsTakenBack(t, way) }) })
	}
}

func testSettingsTakenBack(t *testing.T, way string) {
	hq, gd, sz, hn := startSignedTree(t)
	saved := saveOlderSettings(hq, sz, hn)
	if way == "rival" {
		hq.loseCatalog()
		hq.restoreCatalog(saved)
	}
	changeSettings(hq)
	gd.requireNewerSettings("south")
	sz.requireNewerSettings("south")
	hn.requireNewerSettings("island")
	if way == "adopt" {
		saved = gd.saveCatalog()
	}
	hn.linkTo(hq).Cut()
	hq.loseCatalog()
	report := hq.restoreCatalog(saved)
	want := []string{recovery.Groups, recovery.Accounts, recovery.Revocations, recovery.Roles}
	if way == "restore" && !slices.Equal(report.GetSettings(), want) {
		t.Error(report)
	}
	_, err := hq.finishRestore(&treev1.RecoveryOrder{Replace: report.GetRivals(), SkipOffline: true})
	must(t, err)
	pushAndWait(hq, "app/fix:1", sz)
	hn.linkTo(hq).Heal()
	pushAndWait(hq, "app/fix:2", sz, hn)
	for _, s := range []*site{gd, sz, hn} {
		s.waitKeptSettings(hq)
	}
	if got := len(hq.agent.Node.Catalog().Access().GetPullHashes()); got != 3 {
		t.Errorf("headquarters has %d hashes", got)
	}
	time.Sleep(time.Minute)
}

// loseCatalog starts headquarters again with nothing but its registry.
func (s *site) loseCatalog() {
	s.kill()
	must(s.t, os.RemoveAll(s.dataPath("raft")))
	must(s.t, os.RemoveAll(s.dataPath("store")))
	s.startEmpty()
}

// The only province with the newer settings returns after a person has changed others, and after a second restore.
func TestRecoverySettings_LateProvince(t *testing.T) { inWorld(t, testSettingsOfLateProvince) }

func testSettingsOfLateProvince(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	saved := saveOlderSettings(hq, sz, hn)
	hn.stop()
	changeSettings(hq)
	sz.requireNewerSettings("south")
	gd.stop()
	hq.loseCatalog()
	hn.start()
	hq.restoreCatalog(saved)
	hq.applyFile(unrelatedSettings)
	hq.createPullAccount("island", "hq/hn")
	saved = hq.saveCatalog()
	hq.loseCatalog()
	hq.restoreCatalog(saved)
	gd.start()
	hn.requireNewerSettings("island")
	sz.waitKeptSettings(hq)
	if docs := hq.storedSettings().Groups; len(docs) != 2 {
		t.Error(docs)
	}
}

func TestRecoverySettings_Unsigned(t *testing.T) { inWorld(t, testUnsignedSettings) }

func testUnsignedSettings(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"},
		spec{name: "sz", group: "hq/gd/sz"}, spec{name: "hn", group: "hq/hn"})
	hq, gd, sz, hn := sites["hq"], sites["gd"], sites["sz"], sites["hn"]
	saved := saveOlderSettings(hq, sz, hn)
	changeSettings(hq)
	allowSouth, allowIsland := sz.requireNewerSettings("south"), hn.requireNewerSettings("island")
	hq.loseCatalog()
	hq.restoreCatalog(saved)
	hq.applyFile(unrelatedSettings)
	pushAndWait(hq, "app/fix:1", sz, hn)
	gd.waitKeptSettings(hq, recovery.Groups, recovery.Accounts, recovery.Revocations, recovery.Roles)
	must(t, checkContains(hq.waitForProblem(cause.NewerThanBackup).Fix, "--move-back"))
	time.Sleep(time.Minute)

	allowIsland()
	_, err := hn.admin.AcceptEpoch(t.Context(), &adminv1.AcceptEpochRequest{MoveBack: true})
	must(t, err)
	hn.waitKeptSettings(hq)
	hn.waitPullStatus("payroll/app:1", "", http.StatusOK)

	allowSouth()
	_, err = hq.admin.ChangePullAccount(t.Context(), &adminv1.ChangePullAccountRequest{Verb: pull.Revoke, Name: "all"})
	must(t, err)
	sz.waitPullStatus("payroll/app:1", "all:new", http.StatusUnauthorized)
	hq.applyFile(settingsOfBackup) // this changes nothing at headquarters
	gd.waitKeptSettings(hq, recovery.Accounts)
	hq.createPullAccount("south", "hq/gd/**")
	hq.createPullAccount("island", "hq/hn/**")
	gd.waitKeptSettings(hq)
	sz.waitKeptSettings(hq)
	sz.waitPullStatus("payroll/app:1", "", http.StatusOK)
}

// The province has lost its data, too. So only its city has the newer settings.
func TestRecoverySettings_LateCity(t *testing.T) { inWorld(t, testSettingsOfLateCity) }

func testSettingsOfLateCity(t *testing.T) {
	hq, gd, sz, hn := startSignedTree(t)
	saved := saveOlderSettings(hq, sz)
	hn.stop()
	changeSettings(hq)
	sz.requireNewerSettings("south")
	gd.destroy()
	hq.loseCatalog()
	hq.restoreCatalog(saved)
	gd.start()
	pushAndWait(hq, "app/fix:1", sz)
	sz.waitKeptSettings(hq, recovery.Groups, recovery.Accounts, recovery.Revocations, recovery.Roles)
	hq.applyFile(settingsAfterBackup)
	sz.waitKeptSettings(hq, recovery.Accounts, recovery.Revocations)
}

func TestRecoverySettings_OlderHarbor(t *testing.T) { inWorld(t, testOlderHarborOpensNothing) }

func testOlderHarborOpensNothing(t *testing.T) {
	sites := start(t, withKeys(t, spec{name: "hq", group: "hq", fake: true, harbor: true}, spec{name: "gd", group: "hq/gd"})...)
	hq, gd := sites["hq"], sites["gd"]
	setPublic := func(project string, public bool) {
		hq.faulty.SetProject(project, harbortest.Project{Metadata: map[string]string{"public": fmt.Sprint(public)}})
		time.Sleep(6 * time.Minute)
	}
	requirePublic := func(project string, want bool) {
		t.Helper()
		gd.waitKeptSettings(hq)
		if rules := pull.For(gd.agent.Node.Catalog(), "hq/gd"); rules.NeedsLogin(project+"/app") == want {
			t.Fatalf("%s: the rules are %+v", project, rules)
		}
	}
	setPublic("shop", true)
	setPublic("payroll", true)
	hq.applyPull("{private: login}")
	saved := hq.saveCatalog()
	setPublic("payroll", false)
	gd.linkTo(hq).Cut()
	setPublic("payroll", true)
	hq.loseCatalog()
	hq.restoreCatalog(saved)
	time.Sleep(time.Minute)
	gd.linkTo(hq).Heal()
	must(t, checkContains(hq.waitForProblem(cause.NewerThanBackup).Summary, "payroll"))
	requirePublic("payroll", false)
	requirePublic("shop", true)
	setPublic("payroll", false)
	setPublic("payroll", true)
	requirePublic("payroll", true)
}

func TestRecoverySettings_EmptyHarbor(t *testing.T) { inWorld(t, testEmptyHarborClosesNothing) }

func testEmptyHarborClosesNothing(t *testing.T) {
	sites := start(t, withKeys(t, spec{name: "hq", group: "hq", fake: true, harbor: true}, spec{name: "gd", group: "hq/gd"})...)
	hq, gd := sites["hq"], sites["gd"]
	hq.faulty.SetProject("base", harbortest.Project{Metadata: map[string]string{"public": "true"}})
	hq.applyPull("{private: login}")
	pause := pushAndWait(hq, "base/pause:1", gd)
	saved := hq.saveCatalog()
	hq.loseCatalog()
	hq.faulty.Wipe()
	hq.faulty.RemoveProject("base")
	hq.restoreCatalog(saved)
	hq.waitServes("base/pause:1", pause)
	time.Sleep(6 * time.Minute)
	if pull.For(gd.agent.Node.Catalog(), "hq/gd").NeedsLogin("base/pause") {
		t.Error("the public project needs a login")
	}
}
