package agent

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/store"
)

// usedHarbor is a Harbor with a public and a private image, and an agent of headquarters that has never run.
type usedHarbor struct {
	*harbortest.Harbor
	*master
	// front may answer a request in the place of Harbor.
	front  atomic.Pointer[func(http.ResponseWriter, *http.Request) (answered bool)]
	pushes int
}

// shiftedClock is the clock of a machine that is ahead by its value.
type shiftedClock time.Duration

func (c shiftedClock) Now() time.Time { return time.Now().Add(time.Duration(c)) }

func newUsedHarbor(t *testing.T, cfg harbortest.Config) *usedHarbor {
	u := &usedHarbor{Harbor: harbortest.New(cfg)}
	t.Cleanup(u.Harbor.Close)
	url := serveHTTP(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if front := u.front.Load(); front == nil || !(*front)(w, r) {
			u.Harbor.ServeHTTP(w, r)
		}
	}))
	u.SetProject("library", harbortest.Project{Metadata: map[string]string{"public": "true"}})
	u.SetProject("payroll", harbortest.Project{})
	u.push("library/base:old")
	u.push("payroll/app:old")

	u.master = newMaster(t, url, "")
	u.cfg.Registry.Type = "harbor"
	return u
}

// push pushes a new image without a webhook, at a moment of its own.
func (u *usedHarbor) push(ref string) {
	repo, tag, _ := strings.Cut(ref, ":")
	u.pushes++
	time.Sleep(2 * time.Second)
	putImage(u.Harbor, repo, tag, u.pushes)
	time.Sleep(time.Second)
}

func (u *usedHarbor) giveAccount() {
	u.cfg.Registry.Username = u.Username()
	u.cfg.Registry.PasswordFile = filepath.Join(u.t.TempDir(), "password")
	must(u.t, os.WriteFile(u.cfg.Registry.PasswordFile, []byte(u.Password()), 0o600))
}

// requireOnlyPushesPublished checks that the two old images stay old, and that a sweep finds new ones.
func (u *usedHarbor) requireOnlyPushesPublished() {
	u.t.Helper()
	u.waitOldImages("library/base:old", "payroll/app:old")
	u.push("payroll/app:new")
	u.push("payroll/fresh:1")
	u.waitPublished("payroll/app:new", "payroll/fresh:1")
	u.waitOldImages("library/base:old", "payroll/app:old")
}

// TestBaseline_IncompleteLook: whatever has kept the agent from seeing an old image, that image stays unpublished. An
// image that was pushed meanwhile is published.
func TestBaseline_IncompleteLook(t *testing.T) {
	t.Parallel()
	answer := func(status int, body string, prefixes ...string) func(http.ResponseWriter, *http.Request) bool {
		return func(w http.ResponseWriter, r *http.Request) bool {
			for _, prefix := range prefixes {
				if strings.HasPrefix(r.URL.Path, prefix) {
					w.WriteHeader(status)
					_, _ = w.Write([]byte(body))
					return true
				}
			}
			return false
		}
	}
	for _, c := range []struct {
		name      string
		noAccount bool
		clock     shiftedClock
		front     func(http.ResponseWriter, *http.Request) bool
	}{
		{name: "no account", noAccount: true},
		{name: "no account, and Harbor's clock is ahead", noAccount: true, clock: shiftedClock(48 * time.Hour)},
		{name: "no account, and Harbor's clock is behind", noAccount: true, clock: shiftedClock(-48 * time.Hour)},
		{name: "all lists are refused", front: answer(401, "", "/v2/", "/api/v2.0/repositories")},
		{name: "a project is refused", front: answer(403, "", "/v2/payroll/")},
		{name: "a project is denied to exist", front: answer(404, "", "/v2/payroll/")},
		{name: "a project is left out", front: answer(200, `{"repositories":["library/base"]}`, "/v2/_catalog")},
		{name: "Harbor starts", front: answer(502, "", "/")},
		{name: "Harbor starts behind an ingress", front: answer(404, "", "/")},
	} {
		subtestInWorld(t, c.name, func(t *testing.T) {
			u := newUsedHarbor(t, harbortest.Config{Clock: c.clock, Knobs: harbortest.Knobs{ArtifactRight: true}})
			if !c.noAccount {
				u.giveAccount()
				u.front.Store(&c.front)
			}
			u.start()
			time.Sleep(time.Minute)
			u.push("payroll/app:meanwhile")
			u.stop()

			u.giveAccount()
			u.front.Store(nil)
			u.start()
			if c.clock > 0 {
				// For the agent, this push is in the future. That proves nothing, so a person decides.
				u.waitOldImages("library/base:old", "payroll/app:meanwhile", "payroll/app:old")
				return
			}
			u.waitPublished("payroll/app:meanwhile")
			u.requireOnlyPushesPublished()
		})
	}
}

// TestBaseline_LeastRights: an account that may only pull and push has no catalog, and no dates of tags. It still tells
// a hidden project from a new one.
func TestBaseline_LeastRights(t *testing.T) { inWorld(t, testBaselineLeastRights) }

func testBaselineLeastRights(t *testing.T) {
	u := newUsedHarbor(t, harbortest.Config{Knobs: harbortest.Knobs{NoCatalog: true}})
	u.giveAccount()
	seesOnlyPublic := func(_ http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path == "/api/v2.0/repositories" {
			r.Header.Del("Authorization")
		}
		return false
	}
	u.front.Store(&seesOnlyPublic)
	u.start().waitOldImages("library/base:old")

	u.front.Store(nil)
	u.requireOnlyPushesPublished()
}

// TestBaseline_RestartWhileAsking: a refusal of the question about a hidden repository does not prove that it is new.
func TestBaseline_RestartWhileAsking(t *testing.T) { inWorld(t, testBaselineRestartWhileAsking) }

func testBaselineRestartWhileAsking(t *testing.T) {
	u := newUsedHarbor(t, harbortest.Config{Knobs: harbortest.Knobs{ArtifactRight: true}})
	u.giveAccount()
	var shown atomic.Bool
	var restartsAt atomic.Pointer[time.Time]
	front := func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path == "/v2/_catalog" && !shown.Load() {
			_, _ = w.Write([]byte(`{"repositories":["library/base"]}`))
			return true
		}
		if r.URL.Query().Get("q") == "name=payroll/app" {
			restartsAt.CompareAndSwap(nil, new(time.Now()))
		}
		at := restartsAt.Load()
		isRestarting := at != nil && time.Since(*at) < 20*time.Second
		if isRestarting {
			http.NotFound(w, r)
		}
		return isRestarting
	}
	u.front.Store(&front)
	u.start().waitOldImages("library/base:old")

	shown.Store(true)
	u.requireOnlyPushesPublished()
	if restartsAt.Load() == nil {
		t.Error("the agent has not asked")
	}
}

// TestBaseline_UpgradeAfterIncompleteLook: version 0.7.0 has run without an account, and has taken the list of public
// repositories for a complete one.
func TestBaseline_UpgradeAfterIncompleteLook(t *testing.T) {
	inWorld(t, testBaselineUpgradeAfterIncompleteLook)
}

func testBaselineUpgradeAfterIncompleteLook(t *testing.T) {
	u := newUsedHarbor(t, harbortest.Config{Knobs: harbortest.Knobs{ArtifactRight: true}})
	now := time.Now().UTC().Format(time.RFC3339)
	s, err := store.Open(store.Config{Dir: filepath.Join(u.cfg.DataDir, "store")})
	must(t, err)
	must(t, s.PutValues(map[string][]byte{
		"baseline":              []byte(now),
		"sweep":                 []byte(`{}`),
		"baselineCatalog":       []byte(`{"losses":0,"at":"` + now + `"}`),
		"baseline/library/base": []byte(`{"losses":0,"pending":true}`),
	}))
	must(t, s.Close())
	u.push("payroll/app:meanwhile")
	u.push("library/fresh:1")

	u.giveAccount()
	u.start().waitPublished("payroll/app:meanwhile", "library/fresh:1")
	u.requireOnlyPushesPublished()
}

// TestBaseline_OtherRegistry: a registry without dates has shown nothing, or only a part, before the agent got its account.
func TestBaseline_OtherRegistry(t *testing.T) {
	t.Parallel()
	for name, status := range map[string]int{"refused": http.StatusUnauthorized, "hidden": http.StatusNotFound} {
		subtestInWorld(t, name, func(t *testing.T) {
			u := newUsedHarbor(t, harbortest.Config{Knobs: harbortest.Knobs{Plain: true, Open: true}})
			u.cfg.Registry.Type = "oci"
			anonymous := func(w http.ResponseWriter, r *http.Request) bool {
				switch {
				case r.URL.Path == "/v2/_catalog" && status == http.StatusNotFound:
					_, _ = w.Write([]byte(`{"repositories":["library/base"]}`))
				case r.URL.Path == "/v2/_catalog", strings.HasPrefix(r.URL.Path, "/v2/payroll/"):
					w.WriteHeader(status)
				default:
					return false
				}
				return true
			}
			u.front.Store(&anonymous)
			u.start()
			time.Sleep(time.Minute)
			u.stop()

			u.giveAccount()
			u.front.Store(nil)
			u.start()
			u.requireOnlyPushesPublished()
		})
	}
}
