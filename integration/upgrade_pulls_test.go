package integration

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestUpgrade_Pulls_Long: pull accounts pass a province of 0.4.0. That province is named and stays open, and it closes
// after its upgrade, also if it can't reach headquarters then.
func TestUpgrade_Pulls_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	dir := releasePrograms(t, "33054cca9b5379a2097c49ba45a87cc5252962eb")
	old := func(s *site) { s.binary = filepath.Join(dir, "fanoutd") }
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", laid: old}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq, gd, sz := sites["hq-a"], sites["gd-a"], sites["sz-a"]
	hq.waitDeliveredEverywhere("payroll/app:1", push(t, hq, "payroll/app:1", image(t, 1<<10, 1)))
	says := func(command, words string) (stdout string) {
		t.Helper()
		eventually(t, command, func() error {
			out, stderr, code := hq.ctlWithStderr(strings.Fields(command)...)
			if stdout = string(out); code != 0 || !strings.Contains(stdout+string(stderr), words) {
				return fmt.Errorf("exit code %d, want %q in:\n%s%s", code, words, stdout, stderr)
			}
			return nil
		})
		return stdout
	}
	answers := func(s *site, secret string, want int) {
		t.Helper()
		eventually(t, fmt.Sprintf("%s answers with %d", s.name, want), func() error {
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+s.reg+"/v2/payroll/app/tags/list", nil)
			req.SetBasicAuth("nodes", secret)
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				return err
			}
			if resp.Body.Close(); resp.StatusCode != want {
				return fmt.Errorf("it answers with %s", resp.Status)
			}
			return nil
		})
	}

	secret := strings.TrimSpace(says("pull-account create nodes --group hq/** --repository **", "too old for pull accounts: gd-a"))
	file := filepath.Join(t.TempDir(), "groups.yaml")
	if err := os.WriteFile(file, []byte("apiVersion: fanout/v1\nkind: Group\nmetadata: {name: logins}\n"+
		"spec: {groups: ['hq/gd/**'], pull: {login: ['payroll/**']}}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	says("apply -f "+file, "stay open until they are upgraded: gd-a\n")
	answers(sz, "wrong", http.StatusUnauthorized)
	answers(sz, secret, http.StatusOK)
	answers(gd, "wrong", http.StatusOK)
	says("pull-account list", "accounts and rules: gd-a\n")

	hq.stop()
	gd.stop()
	gd.binary = ""
	gd.start()
	answers(gd, "wrong", http.StatusUnauthorized)
	answers(gd, secret, http.StatusOK)
}
