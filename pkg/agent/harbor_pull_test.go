package agent

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/app/install/pullrobot"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

// twoHarbors is headquarters and a province, each with a Harbor.
type twoHarbors struct {
	t      *testing.T
	hq, gd *site
}

// startTwoHarbors starts them with some public projects at headquarters. edit changes the province, and may be nil.
func startTwoHarbors(t *testing.T, edit func(*config.Config, *env.Env), public ...string) twoHarbors {
	sites := prepareSites(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true},
		spec{name: "gd-a", group: "hq/gd", fake: true, harbor: true, edit: edit})
	h := twoHarbors{t, sites["hq-a"], sites["gd-a"]}
	for _, project := range public {
		h.setPublic(h.hq, project, true)
	}
	h.hq.start()
	h.gd.start()
	h.hq.waitReady()
	h.gd.waitReady()
	return h
}

func (h twoHarbors) setPublic(s *site, project string, public bool) {
	s.faulty.SetProject(project, harbortest.Project{Metadata: map[string]string{"public": fmt.Sprint(public)}})
}

func (h twoHarbors) isPublic(project string) bool {
	p, _ := h.gd.faulty.Project(project)
	return p.Metadata["public"] == "true"
}

// has checks which projects are public at the province, after a few seconds.
func (h twoHarbors) has(public map[string]bool) {
	h.t.Helper()
	time.Sleep(5 * time.Second)
	for project, want := range public {
		if got := h.isPublic(project); got != want {
			h.t.Errorf("%s is public: %v, want %v", project, got, want)
		}
	}
}

func (h twoHarbors) deliver(refs ...string) {
	h.t.Helper()
	for _, ref := range refs {
		digest := h.hq.push(ref, image(1<<10, 1))
		within(h.t, 10*time.Minute, ref+" arrives", func() error { return checkContains(h.gd.faulty.Tags()[ref], digest) })
	}
}

// require applies the key pull to the province, and returns the warnings.
func (h twoHarbors) require(setting string) string {
	h.t.Helper()
	doc, err := plan.ParseGroup("groups.yaml",
		[]byte("apiVersion: fanout/v1\nkind: Group\nmetadata: {name: gd}\nspec: {groups: [hq/gd], pull: "+setting+"}"))
	must(h.t, err)
	resp, err := h.hq.admin.ApplySettings(h.t.Context(), &adminv1.ApplySettingsRequest{Groups: []*catalogv1.GroupConfig{doc}})
	must(h.t, err)
	return strings.Join(resp.GetWarnings(), "\n")
}

// grant does what "harbor setup --follow-private" does.
func (h twoHarbors) grant() {
	h.gd.faulty.Turn(func(k *harbortest.Knobs) { k.MetadataRight = true })
	must(h.t, os.Chtimes(h.gd.agent.Config.Registry.PasswordFile, time.Time{}, time.Now().Add(time.Second)))
	time.Sleep(10 * time.Second)
}

// warnings returns what doctor finds wrong with the pulls at a Harbor.
func (h twoHarbors) warnings(s *site) (text string) {
	for _, c := range s.agent.doctor.CheckHarbor(h.t.Context()) {
		aboutPulls := c.Name == "registry: private projects" || c.Name == "registry: pull accounts in Harbor"
		if c.State != diagnose.CheckOK && (aboutPulls || strings.Contains(c.Detail, "metadata")) {
			text += c.Detail + ": " + c.Fix + "\n"
		}
	}
	return text
}

func TestHarborFollowsPrivate(t *testing.T) { inWorld(t, testHarborFollowsPrivate) }

func testHarborFollowsPrivate(t *testing.T) {
	h := startTwoHarbors(t, nil, "shop", "mixed", "open", "late")
	h.deliver("shop/web:1", "mixed/web:1", "open/web:1", "late/web:1")
	h.gd.push("mixed/local:1", image(1<<10, 1))
	h.setPublic(h.hq, "shop", false)
	h.setPublic(h.hq, "mixed", false)
	h.deliver("shop/web:2")
	time.Sleep(6 * time.Minute)
	for _, r := range h.gd.faulty.Requests() {
		if strings.Contains(r.Path, "permissions") || strings.HasSuffix(r.Path, "/projects") && strings.Contains(r.Query, "q=") {
			t.Errorf("no setting requires a login, and Harbor got %s?%s", r, r.Query)
		}
	}
	if text := h.warnings(h.gd); text != "" {
		t.Errorf("without the setting, doctor says %s", text)
	}

	must(t, checkContains(h.require("{private: login}"), "--follow-private", "gd-a"))
	h.deliver("shop/web:3") // without the right
	h.has(map[string]bool{"shop": true})
	must(t, checkContains(h.warnings(h.gd), "metadata update", "--follow-private"))

	h.grant()
	h.has(map[string]bool{"shop": false, "mixed": true, "open": true, "late": true})
	events, _, _ := h.gd.agent.Events.Since(0)
	must(t, checkContains(fmt.Sprint(events), "ProjectMadePrivate", "the project shop"))
	if text := h.warnings(h.gd) + h.require("{private: login}"); strings.Contains(text, "--follow-private") {
		t.Errorf("with the right: %s", text)
	}
	h.deliver("mixed/web:2")

	// No tag arrives while the project can't be closed.
	repair := h.gd.faulty.AddFault(harbortest.Fault{Status: http.StatusInternalServerError,
		Match: func(r *http.Request) bool { return strings.Contains(r.URL.Path, "/metadatas/") }})
	h.setPublic(h.hq, "late", false)
	digest := h.hq.push("late/web:2", image(1<<10, 2))
	time.Sleep(10 * time.Minute)
	h.hq.waitRefStatus("late/web:2", "gd-a", failsWith("making the project late private"))
	if h.gd.faulty.Tag("late/web", "2") != "" {
		t.Error("the public project has the tag")
	}
	repair()
	within(t, 10*time.Minute, "the tag arrives", func() error { return checkContains(h.gd.faulty.Tag("late/web", "2"), digest) })

	h.setPublic(h.hq, "shop", true)
	time.Sleep(10 * time.Minute)
	h.deliver("shop/web:4")
	h.has(map[string]bool{"shop": false, "late": false, "mixed": true, "open": true})
}

// TestHarborFollowsPrivate_Confirms: a project that the list lacks stays public if it is public at headquarters.
func TestHarborFollowsPrivate_Confirms(t *testing.T) { inWorld(t, testHarborFollowsPrivateConfirms) }

func testHarborFollowsPrivateConfirms(t *testing.T) {
	h := startTwoHarbors(t, nil, "shop")
	h.setPublic(h.hq, "opened", false)
	h.deliver("shop/web:1")
	h.setPublic(h.hq, "shop", false)
	time.Sleep(6 * time.Minute)
	h.require("{private: login}")
	time.Sleep(2 * time.Second) // the new setting makes headquarters list its projects at once
	h.setPublic(h.hq, "shop", true)
	h.setPublic(h.hq, "opened", true)
	h.grant()
	h.deliver("shop/web:2", "opened/web:1")
	if listed := pull.TableOf(h.gd.agent.Node.Catalog().Access()).PublicProjects; len(listed) > 0 {
		t.Fatalf("the list already has %v", listed)
	}
	h.has(map[string]bool{"shop": true, "opened": true})
}

func TestHarborFollowsPrivate_Patterns(t *testing.T) { inWorld(t, testHarborFollowsPrivatePatterns) }

func testHarborFollowsPrivatePatterns(t *testing.T) {
	allPublic := func(c *config.Config, _ *env.Env) { c.Registry.Projects.Visibility = config.Public }
	h := startTwoHarbors(t, allPublic, "whole", "part", "named")
	h.deliver("whole/a:1", "whole/b:1", "part/a:1", "part/b:1")
	h.grant()
	h.require("{login: ['whole/**', part/a, 'named/**']}")
	h.has(map[string]bool{"whole": false, "part": true})

	// New projects need no right.
	h.gd.faulty.Turn(func(k *harbortest.Knobs) { k.MetadataRight = false })
	h.require("{private: login, login: ['named/**']}")
	h.setPublic(h.hq, "new", true)
	h.setPublic(h.hq, "payroll", false)
	h.deliver("named/a:1", "new/a:1", "payroll/a:1")
	h.has(map[string]bool{"named": false, "new": true, "payroll": false})
}

func TestHarborFollowsPrivate_Shadow(t *testing.T) { inWorld(t, testHarborFollowsPrivateShadow) }

func testHarborFollowsPrivateShadow(t *testing.T) {
	h := startTwoHarbors(t, nil, "shop")
	h.deliver("shop/web:1")
	h.gd.stop()
	h.gd.edit = func(c *config.Config, _ *env.Env) { c.Mode = config.ModeShadow }
	h.gd.start()
	h.gd.waitReady()
	h.grant()
	h.require("{login: ['**']}")
	h.has(map[string]bool{"shop": true})
	if text := h.warnings(h.gd); text != "" || strings.Contains(h.gd.log.String(), "than the settings allow") {
		t.Errorf("the agent tries to close it: %s", text)
	}
}

// TestHarborRevocation: a site is named until its robot no longer works, and also while it is cut off.
func TestHarborRevocation(t *testing.T) {
	t.Parallel()
	subtestInWorld(t, "robot of the system", func(t *testing.T) { testHarborRevocation(t, "robot$ci", false) })
	subtestInWorld(t, "robot of a project", func(t *testing.T) { testHarborRevocation(t, "robot$shop+ci", true) })
}

func testHarborRevocation(t *testing.T, name string, ofProject bool) {
	h := startTwoHarbors(t, nil, "shop")
	h.deliver("shop/web:1")
	hash, err := bcrypt.GenerateFromPassword([]byte("Secret-of-2026"), bcrypt.DefaultCost)
	must(t, err)
	change := func(verb, repository string) *catalogv1.PullAccount {
		resp, err := h.hq.admin.ChangePullAccount(t.Context(), &adminv1.ChangePullAccountRequest{
			Name: name, Verb: verb, Groups: []string{"hq/**"}, Repositories: []string{repository}, Hash: hash})
		must(t, err)
		return resp.GetAccount()
	}
	behind := func(limit time.Duration, want ...string) {
		t.Helper()
		time.Sleep(limit)
		resp, err := h.hq.admin.PullAccounts(t.Context(), &adminv1.PullAccountsRequest{})
		must(t, err)
		if got := slices.Sorted(slices.Values(resp.GetBehind())); !slices.Equal(got, want) {
			t.Fatalf("behind: %v, want %v", got, want)
		}
	}
	create := func(s *site, description string) (*harbor.Client, *harbor.Robot) {
		c, err := harbor.New(harbor.Config{URL: s.faulty.URL, Transport: s.http.Transport,
			Username: harbortest.Administrator, Password: harbortest.AdministratorPassword})
		must(t, err)
		r, err := c.CreatePullRobot(t.Context(), "ci", description, []string{"shop"}, ofProject)
		must(t, err)
		return c, r
	}
	secret := change(pull.Create, "shop/**").GetSecrets()[0].GetCreatedAt().AsTime()
	behind(10*time.Second, "gd-a", "hq-a")
	h.gd.requireProblem(cause.RobotDiffers, view.SeverityDecision, ":hq/gd:gd-a", "lacks a robot", name)
	hqHarbor, original := create(h.hq, "by hand")
	gdHarbor, copied := create(h.gd, pullrobot.Mark{Group: "hq/gd", Secret: secret}.String())
	behind(30 * time.Second)
	h.hq.requireProblem(cause.RobotNotVerified, view.SeverityAdvice, ":hq:hq-a", "the secret of "+name)
	for text, want := range map[string]bool{"Secret-of-2026": true, "Secret-of-2025": false} {
		resp, err := h.gd.admin.PullAccounts(t.Context(), &adminv1.PullAccountsRequest{Account: name, Secret: text})
		if err != nil || !resp.GetSecretChecked() || (resp.GetSecret() != nil) != want {
			t.Errorf("%s: %v, %v", text, resp, err)
		}
	}

	change(pull.Update, "payroll/**")
	behind(10*time.Second, "gd-a", "hq-a")
	must(t, checkContains(h.warnings(h.gd), "may do more than its pull account"))
	change(pull.Update, "shop/**")
	behind(10 * time.Second)

	link := h.gd.linkTo(h.hq)
	link.Cut()
	change(pull.Revoke, "**")
	behind(10*time.Second, "gd-a", "hq-a")
	link.Heal()
	behind(5*time.Minute, "gd-a", "hq-a")
	must(t, checkContains(h.warnings(h.gd), name+" still works", "fanoutctl harbor setup --url"))
	must(t, checkContains(h.warnings(h.hq), name+" still works", "disable or delete it in Harbor"))

	original.Disable = true
	must(t, hqHarbor.StoreRobot(t.Context(), original))
	behind(30*time.Second, "gd-a")
	must(t, gdHarbor.DeleteRobot(t.Context(), copied))
	behind(30 * time.Second)

	h.gd.faulty.Turn(func(k *harbortest.Knobs) { k.Version = "v2.11.0" })
	must(t, checkContains(h.warnings(h.gd), "is not verified", name))
	behind(10*time.Second, "gd-a")
}

// TestLogins_Told: apply says what it closes, and status names the logins that differ from the settings.
func TestLogins_Told(t *testing.T) { inWorld(t, testLoginsTold) }

func testLoginsTold(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq", fake: true, harbor: true, webhooks: true}, spec{name: "sz", group: "hq/sz"})
	hq, sz := sites["hq"], sites["sz"]
	public := harbortest.Project{Metadata: map[string]string{"public": "true"}}
	hq.faulty.SetProject("k8s", harbortest.Project{})
	hq.faulty.SetProject("shop", public)
	pushAndWait(hq, "k8s/pause:1", sz)
	pushAndWait(hq, "shop/web:1", sz)
	time.Sleep(6 * time.Minute)
	must(t, checkContains(hq.applyPull("{private: login}"), "login for images in k8s;", "a site's own images"))
	sz.waitPullStatus("k8s/pause:1", "", http.StatusUnauthorized)
	told, err := hq.admin.RegistryAuthority(t.Context(), &adminv1.RegistryAuthorityRequest{Site: "sz", Projects: []string{"k8s", "shop"}})
	if !slices.Equal(told.GetLogins().GetClosedProjects(), []string{"k8s"}) {
		t.Errorf("mirror learns %v, %v", told, err)
	}

	for i := range 70 {
		hq.faulty.SetProject(fmt.Sprint(strings.Repeat("a", 240), i), public)
	}
	time.Sleep(time.Minute)
	hq.requireProblem(cause.TooManyPublicProjects, view.SeverityDecision, "shop")

	request := &adminv1.ApplySettingsRequest{}
	for _, team := range []string{"k8s", "shop"} {
		doc, err := plan.ParseGroup("pull.yaml", fmt.Appendf(nil,
			"{apiVersion: fanout/v1, kind: Group, metadata: {name: %s}, spec: {groups: [hq/sz], pull: {login: ['%[1]s/**']}}}", team))
		must(t, err)
		request.Groups = append(request.Groups, doc)
	}
	resp, err := hq.admin.ApplySettings(t.Context(), request)
	must(t, err)
	must(t, checkContains(fmt.Sprint(resp.GetWarnings()), "Group shop: pull.login closes nothing"))
	hq.requireProblem(cause.LoginIgnored, view.SeverityAdvice, "shop")
}
