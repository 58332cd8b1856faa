package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestHarborWebhooks: the agent gives each project the webhook, also later ones, if its account may. Otherwise doctor
// names the projects and the command that repairs it.
func TestHarborWebhooks(t *testing.T) { inWorld(t, testHarborWebhooks) }

func testHarborWebhooks(t *testing.T) {
	h, m := harborMaster(t)
	h.SetProject("app", harbortest.Project{})
	secret := filepath.Join(t.TempDir(), "secret")
	must(t, os.WriteFile(secret, []byte("hush\n"), 0o600))
	m.cfg.Webhook.SecretFile, m.cfg.Webhook.URL = secret, "http://"+m.cfg.HTTP.Listen+"/hooks/harbor"
	m.start().waitReady()
	const rights, projects = "registry: rights in Harbor", "webhooks of projects"
	if c := m.checkHarbor(t, projects); c.State != diagnose.CheckWarn || !strings.Contains(c.Detail, "app") || !strings.Contains(c.Fix, "fanoutctl harbor setup --url http://") {
		t.Errorf("%+v", c)
	}
	if c := m.checkHarbor(t, rights); c.State != diagnose.CheckWarn || !strings.Contains(c.Detail, "notification-policy create (add it to new projects)") {
		t.Errorf("%+v", c)
	}
	h.Turn(func(k *harbortest.Knobs) { k.WebhookRight, k.ArtifactRight = true, true })
	h.SetProject("later", harbortest.Project{})
	eventually(t, "all projects have the webhook", func() error {
		for _, p := range []string{"app", "later", "fanout"} {
			if hooks := h.Webhooks(p); len(hooks) != 1 || hooks[0].Targets[0].AuthHeader != "hush" {
				return fmt.Errorf("%s has %+v", p, hooks)
			}
		}
		return nil
	})
	for name, want := range map[string]string{rights: "has all that the agent needs", projects: "each project reports its pushes"} {
		if c := m.checkHarbor(t, name); c.State != diagnose.CheckOK || !strings.Contains(c.Detail, want) {
			t.Errorf("%+v", c)
		}
	}
	if r := m.publisher.Webhooks.Refusal(); r.Count > 0 || !m.publisher.Webhooks.AcceptedSince(time.Now().Add(-time.Hour)) {
		t.Errorf("Harbor's webhooks don't arrive: %+v", r)
	}
}

// TestHarborWebhooks_Unreachable: doctor finds out that Harbor does not reach the agent.
func TestHarborWebhooks_Unreachable(t *testing.T) { inWorld(t, testHarborWebhooksUnreachable) }

func testHarborWebhooksUnreachable(t *testing.T) {
	h, m := harborMaster(t)
	h.Turn(func(k *harbortest.Knobs) { k.WebhookRight = true })
	m.cfg.Webhook.URL = "http://" + freeAddr(t) + "/hooks/harbor"
	m.start().waitReady()

	// The only project is the agent's own, and readiness does not wait for that.
	until(t, "the agent's project has its webhook", func() bool { return len(h.Webhooks("fanout")) > 0 })

	m.doctor.HookWait = 300 * time.Millisecond
	if c := m.checkHarbor(t, "webhooks of projects"); c.State != diagnose.CheckWarn || !strings.Contains(c.Detail, "did not report a push to "+m.cfg.Webhook.URL) {
		t.Errorf("%+v", c)
	}
}

// TestHarborWebhooks_Shadow: in shadow mode nothing is pushed, so doctor does not say that webhooks arrive.
func TestHarborWebhooks_Shadow(t *testing.T) { inWorld(t, testHarborWebhooksShadow) }

func testHarborWebhooksShadow(t *testing.T) {
	h, m := harborMaster(t)
	h.Turn(func(k *harbortest.Knobs) { k.WebhookRight, k.ArtifactRight = true, true })
	h.SetProject("app", harbortest.Project{})
	m.cfg.Mode, m.cfg.Webhook.URL = config.ModeShadow, "http://"+freeAddr(t)+"/hooks/harbor"
	admin, err := harbor.New(harbor.Config{URL: m.cfg.Registry.URL, Transport: transport(t),
		Username: harbortest.Administrator, Password: harbortest.AdministratorPassword})
	must(t, err)
	defer admin.Close()
	projects, err := admin.Projects(t.Context())
	if err != nil || len(projects) == 0 {
		t.Fatalf("%d projects, %v", len(projects), err)
	}
	for _, p := range projects {
		if _, err := admin.EnsureWebhook(t.Context(), p, harbor.Webhook{Name: harbor.WebhookName(m.cfg.Site), Address: m.cfg.Webhook.URL}, false); err != nil {
			t.Fatal(err)
		}
	}
	m.start().waitReady()
	if c := m.checkHarbor(t, "webhooks of projects"); c.State != diagnose.CheckOK || !strings.Contains(c.Detail, "was not tested, since the agent pushes nothing in shadow mode") {
		t.Errorf("%+v", c)
	}
	eventually(t, "doctor waits for the first webhook, and does not ask to create them again", func() error {
		checks := m.doctor.CheckNotifications(t.Context())
		if c := checks[len(checks)-1]; !strings.Contains(c.Detail, "none has arrived yet") || strings.Contains(c.Detail, "harbor setup") {
			return fmt.Errorf("%+v", c)
		}
		return nil
	})
	h.SetProject("later", harbortest.Project{})
	if c := m.checkHarbor(t, "webhooks of projects"); c.State != diagnose.CheckWarn || !strings.HasSuffix(c.Detail, ": later: the agent creates none in shadow mode") {
		t.Errorf("a new project: %+v", c)
	}
	h.SetWebhooks("app")
	if c := m.checkHarbor(t, "webhooks of projects"); !strings.Contains(c.Detail, ": app, later: ") {
		t.Errorf("somebody has deleted a webhook that was right just before: %+v", c)
	}
}

// TestHarborWebhooks_ByHand: without webhook.url people create the webhooks, and doctor names the projects without one.
func TestHarborWebhooks_ByHand(t *testing.T) { inWorld(t, testHarborWebhooksByHand) }

func testHarborWebhooksByHand(t *testing.T) {
	h, m := harborMaster(t)
	h.Turn(func(k *harbortest.Knobs) { k.WebhookRight, k.ArtifactRight = true, true })
	m.start().waitReady()
	h.SetProject("app", harbortest.Project{})
	h.SetProject("web", harbortest.Project{})
	h.SetWebhooks("web", harbortest.HookPolicy{Enabled: true, EventTypes: []string{"PUSH_ARTIFACT"}, Targets: []harbortest.HookTarget{{Type: "http", Address: "http://proxy/x/hooks/harbor"}}})
	if c := m.checkHarbor(t, "webhooks of projects"); c.State != diagnose.CheckWarn || !strings.Contains(c.Detail, "app") || strings.Contains(c.Detail, "web,") {
		t.Errorf("%+v", c)
	}
}

// TestHarborWebhooks_RemovedMember: doctor names the webhook of a member that was removed.
func TestHarborWebhooks_RemovedMember(t *testing.T) { inWorld(t, testHarborWebhooksRemovedMember) }

func testHarborWebhooksRemovedMember(t *testing.T) {
	h, m := harborMaster(t)
	h.Turn(func(k *harbortest.Knobs) { k.WebhookRight = true })
	h.SetProject("app", harbortest.Project{})
	h.SetWebhooks("app", harbortest.HookPolicy{Name: "fanout-elsewhere"}, harbortest.HookPolicy{Name: "fanout-lost"})
	m.start().waitReady()
	_, err := m.admin.AddMember(t.Context(), &adminv1.AddMemberRequest{Site: "lost", RaftAddress: freeAddr(t)})
	must(t, err)
	_, err = m.admin.RemoveMember(t.Context(), &adminv1.RemoveMemberRequest{Site: "lost"})
	must(t, err)
	if c := m.checkHarbor(t, "removed members"); !strings.HasSuffix(c.Fix, m.cfg.Registry.URL+" --remove --site lost") {
		t.Errorf("%+v", c)
	}
}
