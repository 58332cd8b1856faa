package agent

import (
	"errors"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestUnlisted: while the registry does not let the agent list its repositories, doctor does not say that all tags were
// compared, that no image is unpublished, or that each project has a webhook.
func TestUnlisted(t *testing.T) { inWorld(t, testUnlisted) }

func testUnlisted(t *testing.T) {
	h, m := harborMaster(t)
	h.SetProject("app", harbortest.Project{})
	m.cfg.Registry.Username, m.cfg.Registry.PasswordFile = "", ""
	m.start()
	eventually(t, "a sweep fails", func() error {
		if m.sweepErr() == nil {
			return errors.New("not yet")
		}
		return nil
	})
	if at := m.Checks.State().Compared; !at.IsZero() {
		t.Errorf("all tags were compared at %s", at)
	}
	const setup = "run at hq-a: fanoutctl harbor setup --url http://"
	for _, c := range []struct {
		got                diagnose.Check
		state, detail, fix string
	}{
		{m.doctor.CheckSweep(), diagnose.CheckWarn, "could not read everything: the registry requires an account", setup},
		{m.doctor.CheckExisting(), "unknown", "could not list the registry's repositories", ""},
		{m.doctor.CheckPushes(), diagnose.CheckOK, "newer ones are not known", ""},
		{m.checkHarbor(t, "webhooks of projects"), "unknown", "Harbor shows the agent no project", ""},
	} {
		if c.got.State != c.state || !strings.Contains(c.got.Detail, c.detail) || !strings.Contains(c.got.Fix, c.fix) {
			t.Errorf("got %+v, want %s: %s; %s", c.got, c.state, c.detail, c.fix)
		}
	}
}
