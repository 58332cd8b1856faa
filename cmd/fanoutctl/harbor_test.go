package main

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// startHarbor returns a fake Harbor and its address.
func startHarbor(t *testing.T) (h *harbortest.Harbor, url string) {
	t.Helper()
	h = harbortest.New(harbortest.Config{NoAccount: true})
	srv := httptest.NewServer(h)
	t.Cleanup(func() { srv.Close(); h.Close() })
	return h, srv.URL
}

// asAdministrator runs a command with the administrator's password in the environment.
func asAdministrator(t *testing.T, args ...string) result {
	t.Helper()
	return runWith(t.Context(), map[string]string{"HOME": t.TempDir(), harborPasswordVariable: harbortest.AdministratorPassword}, args...)
}

func TestHarborLogin(t *testing.T) {
	t.Parallel()
	_, url := startHarbor(t)
	dir := t.TempDir()
	wrong := filepath.Join(dir, "password")
	if err := os.WriteFile(wrong, []byte("wrong\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	config := " --dry-run --config " + writeConfig(t, dir, "") + " --url "
	for _, tt := range []struct {
		args string
		code int
		want string
	}{
		{config + url, exitUsage, "--password-file"},
		{config + "nowhere", exitUsage, "https://HOST"},
		{config + url + " --password-file " + wrong, exitFailed, "check the name and the password"},
		{strings.TrimSuffix(config, " --url "), exitUsage, "--url is missing"},
	} {
		r := runCtl(t, append([]string{"harbor", "setup"}, strings.Fields(tt.args)...)...)
		if r.code != tt.code || !strings.Contains(r.err, tt.want) {
			t.Errorf("%s: %+v", tt.args, r)
		}
	}
}
