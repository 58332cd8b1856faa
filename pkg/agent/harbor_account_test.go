package agent

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestHarborAccount_Expires: doctor warns before the account expires, and names the command afterwards. When that has
// touched the file with the password, the agent logs in again.
func TestHarborAccount_Expires(t *testing.T) { inWorld(t, testHarborAccountExpires) }

func testHarborAccountExpires(t *testing.T) {
	h, m := harborMaster(t)
	m.start().waitReady()
	for days, state := range map[int]string{90: diagnose.CheckOK, 10: diagnose.CheckWarn} {
		expiry := time.Now().UTC().AddDate(0, 0, days)
		h.SetAccount(false, expiry)
		c := m.checkHarbor(t, "registry: account in Harbor")
		if c.State != state || !strings.Contains(c.Detail, "robot$fanout expires on "+expiry.Format(time.DateOnly)) {
			t.Errorf("%d days before: %+v", days, c)
		}
	}
	h.SetAccount(false, time.Now().AddDate(0, 0, 10))
	time.Sleep(2 * time.Minute)
	must(t, checkContains(fmt.Sprint(m.listedProblems()), "account-expires", "expires in 9d"))
	h.SetAccount(false, time.Now().Add(-time.Hour))
	c := m.doctor.CheckRights(t.Context())[0]
	if !strings.Contains(c.Fix, "robot$fanout has expired") || !strings.Contains(c.Fix, "fanoutctl harbor setup --url") {
		t.Errorf("afterwards: %+v", c)
	}
	h.SetAccount(false, time.Time{})
	must(t, os.Chtimes(m.cfg.Registry.PasswordFile, time.Time{}, time.Now().Add(time.Second)))
	if err := m.Registry.Ping(t.Context()); err != nil {
		t.Errorf("after the repair: %v", err)
	}
}

// TestHarborAccount_OldVersion: doctor asks for no right that the version lacks.
func TestHarborAccount_OldVersion(t *testing.T) { inWorld(t, testHarborAccountOldVersion) }

func testHarborAccountOldVersion(t *testing.T) {
	h, m := harborMaster(t)
	h.Turn(func(k *harbortest.Knobs) {
		k.Version, k.ArtifactRight, k.NoQuotaRight, k.NoCatalog = "v2.7.4", true, true, true
	})
	h.SetProject("app", harbortest.Project{})
	m.start().waitReady()
	eventually(t, "all checks pass", func() error {
		checks := append(m.doctor.CheckRights(t.Context()), m.checkHarbor(t, "registry: rights in Harbor"),
			m.checkHarbor(t, "registry: account in Harbor"))
		for _, c := range checks {
			if c.State != diagnose.CheckOK {
				return fmt.Errorf("%+v", c)
			}
		}
		return nil
	})
}
