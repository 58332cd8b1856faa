package diagnose

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/config"
)

// TestCompareSettings: doctor names the settings that differ between members and matter only where the leader is.
func TestCompareSettings(t *testing.T) {
	file := filepath.Join(t.TempDir(), "url")
	if err := os.WriteFile(file, []byte("https://chat/secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	member := func(change func(*config.Config)) *Doctor {
		c := &config.Config{Site: "hq-a", Group: "hq", Rollouts: config.Rollouts{Checks: []string{"https://a", "https://b"},
			Logins: []config.CheckLogin{{URL: "https://a", Username: "fanout"}}},
			Notify: []config.Notify{{URL: "https://chat/secret"}}}
		change(c)
		return doctorOf(c)
	}
	here := &adminv1.DoctorResponse{Site: "hq-a", Settings: member(func(*config.Config) {}).Settings()}
	witness := &adminv1.DoctorResponse{Site: "hq-w", Settings: member(func(c *config.Config) { c.Registry.Type = "none" }).Settings()}
	for name, tt := range map[string]struct {
		change func(*config.Config)
		want   string // keys; empty: nothing differs
	}{
		"the same":             {func(*config.Config) {}, ""},
		"another order":        {func(c *config.Config) { c.Rollouts.Checks = []string{"https://b", "https://a"} }, ""},
		"no checks":            {func(c *config.Config) { c.Rollouts.Checks = []string{} }, "rollouts.checks"},
		"all checks":           {func(c *config.Config) { c.Rollouts.Checks = nil }, "rollouts.checks"},
		"no login at a check":  {func(c *config.Config) { c.Rollouts.Logins = nil }, "rollouts.logins"},
		"shadow mode":          {func(c *config.Config) { c.Mode = config.ModeShadow }, "mode"},
		"no notifications":     {func(c *config.Config) { c.Notify = nil }, "notify"},
		"links only here":      {func(c *config.Config) { c.HTTP.PageURL = "https://page" }, "http.pageURL"},
		"an address in a file": {func(c *config.Config) { c.Notify = []config.Notify{{URLFile: file}} }, ""},
		"other logins": {func(c *config.Config) { c.OIDC.Issuer, c.Trust.Records = "https://login", "signed" },
			"oidc, trust.records"},
	} {
		r := &adminv1.DoctorResponse{Site: "hq-b", Settings: member(tt.change).Settings()}
		Compare([]*adminv1.DoctorResponse{witness, here, r})
		if tt.want == "" && len(r.GetChecks()) > 0 || tt.want != "" && (len(r.GetChecks()) != 1 ||
			!strings.Contains(r.GetChecks()[0].GetDetail(), "in "+tt.want+",")) {
			t.Errorf("%s: %v", name, r.GetChecks())
		}
		for _, sum := range r.GetSettings() {
			if strings.Contains(sum, "secret") {
				t.Errorf("%s: it tells %s", name, sum)
			}
		}
	}
	earlier := &adminv1.DoctorResponse{Site: "hq-b"}
	if Compare([]*adminv1.DoctorResponse{here, earlier}); len(earlier.GetChecks()) > 0 {
		t.Errorf("a member that does not report them: %v", earlier)
	}
}
