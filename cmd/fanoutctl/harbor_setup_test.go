package main

import (
	"bytes"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// writeConfig writes the configuration of an agent at headquarters, with further lines, and returns the file.
func writeConfig(t *testing.T, dir, more string) string {
	t.Helper()
	text := "site: hq-a\ngroup: hq\ndataDir: /data\nraft: {listen: '127.0.0.1:7401'}\nfabric: {listen: '127.0.0.1:7400'}\n" + more
	if !strings.Contains(more, "registry:") {
		text += "registry: {type: embedded, listen: '127.0.0.1:5000'}\n"
	}
	file := filepath.Join(dir, "fanoutd.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// writeSite is writeConfig for a site with another name.
func writeSite(t *testing.T, dir, site, more string) string {
	t.Helper()
	file := writeConfig(t, dir, more)
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, bytes.Replace(text, []byte("site: hq-a"), []byte("site: "+site), 1), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// changes returns the requests that may have changed a Harbor.
func changes(h *harbortest.Harbor) (out []string) {
	for _, r := range h.Requests() {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			out = append(out, r.String())
		}
	}
	return out
}

func secretIn(t *testing.T, file string) string {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%s: %v, %v", file, info.Mode(), err)
	}
	return textfile.Value(b)
}

// TestHarborSetup: the command prepares a Harbor for headquarters. Run again, it changes nothing, unless something is
// missing again.
func TestHarborSetup(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	h.SetProject("app", harbortest.Project{})
	h.SetProject("web", harbortest.Project{})
	h.SetProject("cache", harbortest.Project{Proxy: true})
	dir := t.TempDir()
	file := writeConfig(t, dir, "")
	password, secret := filepath.Join(dir, "registry-password"), filepath.Join(dir, "webhook-secret")
	setup := func(code int, args ...string) result {
		t.Helper()
		r := asAdministrator(t, append([]string{"harbor", "setup", "--url", url, "--config", file}, args...)...)
		if r.code != code {
			t.Fatalf("%+v", r)
		}
		return r
	}

	r := setup(0, "--dry-run")
	if left, _ := os.ReadDir(dir); len(left) != 1 || len(changes(h)) > 0 || !strings.Contains(r.out, "would be created in app, web") {
		t.Fatalf("--dry-run: %v, %+v", left, r)
	}

	r = setup(0)
	contains(t, r.out, "Warning: if Harbor runs in containers, it can't reach http://127.0.0.1:7402/")
	if got := secretIn(t, password); got != h.Password() {
		t.Errorf("the password is %q", got)
	}
	for _, project := range []string{"app", "web"} {
		hooks := h.Webhooks(project)
		if len(hooks) != 1 || hooks[0].Name != "fanout-hq-a" || hooks[0].Targets[0].Address != "http://127.0.0.1:7402/hooks/harbor" ||
			hooks[0].Targets[0].AuthHeader != secretIn(t, secret) {
			t.Errorf("%s: %+v", project, hooks)
		}
	}
	if len(h.Webhooks("cache")) > 0 {
		t.Error("a proxy cache has a webhook")
	}
	_, lines, _ := strings.Cut(r.out, "Set this in "+file+":\n\n")
	lines, _, found := strings.Cut(lines, "\nNow restart the agent.\n")
	if !found || !strings.Contains(r.out, "tag delete") {
		t.Fatal(r.out)
	}
	file = writeConfig(t, dir, lines)
	changes(h)
	if r := setup(0); len(changes(h)) > 0 || !strings.Contains(r.out, "needs no change") || strings.Contains(r.out, "created") || strings.Contains(r.out, "updated") {
		t.Errorf("again: %s", r.out)
	}

	// What is missing comes back.
	h.Turn(func(k *harbortest.Knobs) { k.NoQuotaRight = true })
	h.SetAccount(true, time.Time{})
	h.SetWebhooks("app")
	h.SetWebhooks("web", harbortest.HookPolicy{ID: 7, Name: "theirs", Targets: h.Webhooks("web")[0].Targets, EventTypes: []string{"PULL_ARTIFACT"}})
	if r := setup(0); !strings.Contains(r.out, "created in app") || !strings.Contains(r.out, "updated in web") || !strings.Contains(r.out, "robot$fanout-hq-a: updated") {
		t.Error(r.out)
	}
	if hooks := h.Webhooks("web"); len(hooks) != 1 || !hooks[0].Enabled || fmt.Sprint(hooks[0].EventTypes) != "[PULL_ARTIFACT PUSH_ARTIFACT DELETE_ARTIFACT]" {
		t.Errorf("%+v", hooks)
	}
	theirs := harbortest.HookPolicy{ID: 9, Name: "theirs", Targets: []harbortest.HookTarget{{Type: "http", Address: "http://127.0.0.1:1"}}}
	h.SetWebhooks("app", append(h.Webhooks("app"), theirs)...)
	changes(h)
	if r := setup(0, "--remove", "--dry-run"); len(changes(h)) > 0 || !strings.Contains(r.out, "would be removed in app, fanout, web") {
		t.Errorf("--remove --dry-run: %s", r.out)
	}
	r = setup(0, "--remove")
	if left, _ := os.ReadDir(dir); len(left) != 1 || len(h.Webhooks("web")) > 0 || len(h.Webhooks("app")) != 1 || !strings.Contains(r.out, "robot$fanout-hq-a: removed") {
		t.Errorf("--remove: %v, %v, %s", left, h.Webhooks("app"), r.out)
	}
	if r := setup(0, "--remove"); strings.Contains(r.out, "removed") {
		t.Errorf("--remove again: %s", r.out)
	}
	setup(0)

	before := h.Password()
	if err := os.Remove(password); err != nil {
		t.Fatal(err)
	}
	if setup(0); secretIn(t, password) != h.Password() || h.Password() == before {
		t.Error("there is no new password")
	}
	h.SetPassword("another1A")
	lost := secretIn(t, password)
	if r := setup(0); secretIn(t, password) != h.Password() || secretIn(t, password+".old") != lost || !strings.Contains(r.out, "The earlier content of "+password+" is in "+password+".old.") {
		t.Errorf("a password that does not work any more: %+v", r)
	}
}

// TestHarborSetup_Write: the command changes in the configuration what must change, and nothing else.
func TestHarborSetup_Write(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	h.SetProject("app", harbortest.Project{})
	dir := t.TempDir()
	const before, after = "# our registry\nregistry:\n  type: embedded # since 2024\n  listen: '127.0.0.1:5000'\n  gc:\n    interval: 1h\n", "\n# never\nscrub: {interval: 1h}\n"
	file := writeConfig(t, dir, before+after)
	original, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(file, 0o640); err != nil {
		t.Fatal(err)
	}
	link := filepath.Join(t.TempDir(), "fanoutd.yaml")
	if err := os.Symlink(file, link); err != nil {
		t.Fatal(err)
	}
	password := filepath.Join(dir, "registry-password")
	setup := func(want string, args ...string) string {
		t.Helper()
		r := asAdministrator(t, append([]string{"harbor", "setup", "--url", url, "--config", link, "--registry-password-file", password, "--write"}, args...)...)
		if r.code != 0 || !strings.Contains(r.out, want) {
			t.Fatalf("%+v", r)
		}
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	if text := setup("\nSet this in", "--dry-run"); text != string(original) {
		t.Errorf("--dry-run wrote\n%s", text)
	}
	text := setup("registry.listen, registry.gc")
	head, _, _ := strings.Cut(string(original), before)
	secret := filepath.Join(filepath.Dir(link), "webhook-secret")
	want := head + "# our registry\nregistry:\n  type: harbor # since 2024\n  url: " + url + "\n  username: robot$fanout-hq-a\n  passwordFile: " + password + "\n" + after +
		"webhook:\n  url: http://127.0.0.1:7402/hooks/harbor\n  secretFile: " + secret + "\n"
	if text != want {
		t.Errorf("it wrote\n%s\nwant\n%s", text, want)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o640 {
		t.Errorf("%v, %v", info.Mode(), err)
	}
	if again := setup("needs no change"); again != text {
		t.Errorf("again it wrote\n%s", again)
	}

	// What the command does not understand stays, and the lines are printed.
	file = writeConfig(t, dir, "registry: &r {type: embedded, listen: '127.0.0.1:5000'}\n...\n")
	r := asAdministrator(t, "harbor", "setup", "--url", url, "--config", file, "--write")
	if r.code != exitFailed || !strings.Contains(r.out, "  url: "+url) || !strings.Contains(r.err, "was not changed") {
		t.Errorf("%+v", r)
	}
	// Without a configuration there is nothing to write to, and Harbor stays as it is.
	h.Requests()
	if r := asAdministrator(t, "harbor", "setup", "--url", url, "--config", filepath.Join(dir, "none"), "--write"); r.code != exitFailed || len(changes(h)) > 0 {
		t.Errorf("%+v", r)
	}
}

// TestHarborSetup_SecretsDir: both secrets can be written elsewhere, such as by a user who can't write to the directory of
// the configuration.
func TestHarborSetup_SecretsDir(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	h.SetProject("app", harbortest.Project{})
	dir := t.TempDir()
	file := writeConfig(t, dir, "webhook: {secretFile: '/nowhere/webhook'}\nregistry: {type: harbor, url: '"+url+"', username: robot$fanout-hq-a, passwordFile: '/nowhere/password'}\n")
	setup := func(dir string) result {
		return asAdministrator(t, "harbor", "setup", "--url", url, "--config", file, "--secrets-dir", dir)
	}
	if r := setup(filepath.Join(file, "secrets")); r.code != exitFailed || !strings.Contains(r.err, "choose another directory with --secrets-dir") || len(changes(h)) > 0 {
		t.Errorf("a directory that can't be: %+v", r)
	}
	secrets := filepath.Join(dir, "secrets")
	r := setup(secrets)
	if r.code != 0 || secretIn(t, filepath.Join(secrets, "registry-password")) != h.Password() ||
		secretIn(t, filepath.Join(secrets, "webhook-secret")) != h.Webhooks("app")[0].Targets[0].AuthHeader {
		t.Fatalf("%+v", r)
	}
	contains(t, r.out, "  passwordFile: "+secrets+"/registry-password\n", "  secretFile: "+secrets+"/webhook-secret\n")
}

// TestHarborSetup_Authority: the command trusts the authority that the configuration names, and the agent finds its file
// wherever it is started.
func TestHarborSetup_Authority(t *testing.T) {
	t.Parallel()
	h := harbortest.New(harbortest.Config{NoAccount: true})
	srv := httptest.NewUnstartedServer(h)
	srv.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError) // it complains of clients that don't trust it
	srv.StartTLS()
	t.Cleanup(func() { srv.Close(); h.Close() })
	dir := t.TempDir()
	authority := filepath.Join(dir, "ca.crt")
	if err := os.WriteFile(authority, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	relative, err := filepath.Rel(here, authority)
	if err != nil {
		t.Fatal(err)
	}
	setup := func(registry string, args ...string) (r result, text string) {
		t.Helper()
		file := writeConfig(t, dir, "registry: {type: harbor, url: '"+srv.URL+"'"+registry+"}\n")
		r = asAdministrator(t, append([]string{"harbor", "setup", "--url", srv.URL, "--config", file, "--write"}, args...)...)
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		return r, string(b)
	}
	if r, _ := setup(""); r.code != exitFailed || !strings.Contains(r.err, "--ca-file") {
		t.Errorf("without the authority: %+v", r)
	}
	for _, tt := range []struct {
		registry string
		args     []string
	}{{registry: ", caFile: '" + authority + "'"}, {args: []string{"--ca-file", relative}}, {registry: ", caFile: gone.crt", args: []string{"--ca-file", relative}}} {
		r, text := setup(tt.registry, tt.args...)
		cfg, err := config.Parse("it", []byte(text), os.LookupEnv)
		if r.code != 0 || err != nil || cfg.Registry.CAFile != authority {
			t.Errorf("%+v: %v, %+v\n%s", tt, err, r, text)
		}
	}
}

// TestHarborSetup_Below: sites below headquarters need no webhooks, and no rights for them.
func TestHarborSetup_Below(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	h.SetProject("app", harbortest.Project{})
	dir := t.TempDir()
	file := writeConfig(t, dir, "")
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	below := strings.NewReplacer("group: hq", "group: hq/gd", "7400'}", "7400', parents: ['127.0.0.2:7400']}").Replace(string(text))
	if err := os.WriteFile(file, []byte(below), 0o600); err != nil {
		t.Fatal(err)
	}
	r := asAdministrator(t, "harbor", "setup", "--url", url, "--config", file, "--robot", "gd", "-o", "json")
	if r.code != 0 || len(h.Webhooks("app")) > 0 || strings.Contains(r.out, "notification-policy") || h.Username() != "robot$gd" {
		t.Errorf("%+v", r)
	}
	// A password that exists may belong to another account.
	h2, url := startHarbor(t)
	r = asAdministrator(t, "harbor", "setup", "--url", url, "--config", file)
	if r.code != exitFailed || !strings.Contains(r.err, "for another one") || len(changes(h2)) > 0 {
		t.Errorf("%+v", r)
	}
}

// TestHarborSetup_Prefix: the agent keeps its account, whatever the names of accounts begin with.
func TestHarborSetup_Prefix(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	h.Turn(func(k *harbortest.Knobs) { k.RobotPrefix = "bot-" })
	file := writeConfig(t, t.TempDir(), "registry: {type: harbor, url: '"+url+"'}\n")
	for _, args := range []string{"--robot ci-agent", "", ""} {
		r := asAdministrator(t, append([]string{"harbor", "setup", "--write", "--url", url, "--config", file}, strings.Fields(args)...)...)
		if got := strings.Join(h.Accounts(), " "); r.code != 0 || got != "bot-ci-agent" || !strings.Contains(r.out, "Robot account bot-ci-agent: ") {
			t.Errorf("%q: Harbor has %s: %+v", args, got, r)
		}
	}
}

// TestHarborSetup_TwoAgents: agents beside one Harbor have an account each, so none can lock out another one.
func TestHarborSetup_TwoAgents(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	h.SetProject("app", harbortest.Project{})
	dirs := map[string]string{"hq-a": t.TempDir(), "hq-b": t.TempDir()}
	listen := map[string]string{"hq-a": "127.0.0.1:7402", "hq-b": "127.0.0.1:7412"}
	run := func(site, username string, args ...string) result {
		t.Helper()
		login := ""
		if username != "" {
			login = ", username: " + username + ", passwordFile: '" + filepath.Join(dirs[site], "registry-password") + "'"
		}
		file := writeSite(t, dirs[site], site, "http: {listen: '"+listen[site]+"'}\nregistry: {type: harbor, url: '"+url+"'"+login+"}\n")
		return asAdministrator(t, append([]string{"harbor", "setup", "--url", url, "--config", file}, args...)...)
	}
	works := func(site, username string) {
		t.Helper()
		if r := run(site, username); r.code != 0 || !strings.Contains(r.out, "Robot account "+username+": unchanged.\n") || strings.Contains(r.out, "created") {
			t.Errorf("%s: %+v", username, r)
		}
	}
	accounts := func(want string) {
		t.Helper()
		if got := strings.Join(h.Accounts(), " "); got != want {
			t.Errorf("Harbor has %q, want %q", got, want)
		}
	}

	// An earlier version gave all agents this account; hq-a has its password.
	c, err := harbor.New(harbor.Config{URL: url, Username: harbortest.Administrator, Password: harbortest.AdministratorPassword})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, secret, err := c.CreateRobot(t.Context(), "fanout", "agent of fanout", harbor.AgentRights(true))
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dirs["hq-a"], "registry-password"), []byte(secret), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, username := range []string{"", "robot$fanout"} {
		if r := run("hq-a", username); r.code != 0 || !strings.Contains(r.out, "Robot account robot$fanout: unchanged.\n") {
			t.Errorf("the first agent: %+v", r)
		}
	}
	for _, username := range []string{"robot$fanout", ""} {
		if r := run("hq-b", username); r.code != 0 || !strings.Contains(r.out, "  username: robot$fanout-hq-b\n") {
			t.Fatalf("the second agent: %+v", r)
		}
	}
	works("hq-a", "robot$fanout")
	works("hq-b", "robot$fanout-hq-b")

	// Only an account that nobody else uses gets a new password.
	if err := os.Remove(filepath.Join(dirs["hq-b"], "registry-password")); err != nil {
		t.Fatal(err)
	}
	if r := run("hq-b", "", "--robot", "fanout"); r.code != exitFailed || !strings.Contains(r.err, "robot$fanout exists, and its password is not in") ||
		!strings.Contains(r.err, "--remove --robot fanout") {
		t.Errorf("the account of another site: %+v", r)
	}
	if r := run("hq-b", "robot$fanout-hq-b"); r.code != 0 {
		t.Errorf("its own account: %+v", r)
	}
	works("hq-b", "robot$fanout-hq-b")
	works("hq-a", "robot$fanout")
	accounts("robot$fanout robot$fanout-hq-b")

	// Also --remove leaves the accounts of others.
	if r := run("hq-b", "robot$fanout-hq-b", "--remove"); r.code != 0 {
		t.Errorf("%+v", r)
	}
	if r := run("hq-a", "robot$fanout", "--remove"); r.code != 0 || !strings.Contains(r.out, "To delete it, add --robot fanout.") {
		t.Errorf("%+v", r)
	}
	accounts("robot$fanout")
	if r := run("hq-a", "robot$fanout", "--remove", "--robot", "fanout"); r.code != 0 {
		t.Errorf("%+v", r)
	}
	accounts("")
}

// TestHarborSetup_OneAddress: agents that Harbor reaches at one address get the same secret, so none refuses its
// webhooks, and --remove leaves the webhook of the others.
func TestHarborSetup_OneAddress(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	h.SetProject("app", harbortest.Project{})
	var secrets []string
	for _, site := range []string{"hq-a", "hq-b"} {
		dir := t.TempDir()
		args := []string{"harbor", "setup", "--url", url, "--config", writeSite(t, dir, site, ""), "--webhook", "http://hq.example.com:7402/hooks/harbor"}
		if r := asAdministrator(t, args...); r.code != 0 {
			t.Fatalf("%+v", r)
		}
		secrets = append(secrets, secretIn(t, filepath.Join(dir, "webhook-secret")))
		if site == "hq-b" {
			if r := asAdministrator(t, append(args, "--remove")...); r.code != 0 {
				t.Errorf("%+v", r)
			}
		}
	}
	if hooks := h.Webhooks("app"); secrets[0] != secrets[1] || len(hooks) != 1 || hooks[0].Targets[0].AuthHeader != secrets[0] {
		t.Errorf("%q, %+v", secrets, hooks)
	}
}

// TestHarborSetup_ThreeMembers: each member gets a webhook. Removing one takes nothing from the others, also if that is
// done on another machine, or if they use its account.
func TestHarborSetup_ThreeMembers(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	h.SetProject("app", harbortest.Project{})
	files := map[string]string{}
	for i, site := range []string{"hq-a", "hq-b", "hq-c"} {
		files[site] = writeSite(t, t.TempDir(), site, fmt.Sprintf("http: {listen: '127.0.0.1:74%d2'}\n", i))
	}
	run := func(code int, site string, args ...string) string {
		t.Helper()
		r := asAdministrator(t, append([]string{"harbor", "setup", "--url", url, "--config", files[site]}, args...)...)
		if r.code != code {
			t.Fatalf("%s %v: %+v", site, args, r)
		}
		return r.out
	}
	has := func(want string) {
		t.Helper()
		got := h.Accounts()
		for _, hook := range h.Webhooks("app") {
			got = append(got, hook.Name)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("Harbor has %v, want %s", got, want)
		}
	}
	run(0, "hq-a", "--write")
	run(0, "hq-b", "--write")
	run(0, "hq-c", "--write", "--robot", "fanout-hq-b",
		"--registry-password-file", filepath.Join(filepath.Dir(files["hq-b"]), "registry-password"))
	run(exitUsage, "hq-c", "--site", "hq-a")
	run(exitUsage, "hq-c", "--remove", "--site", "hq/hq-a")
	run(0, "hq-c", "--remove", "--site", "hq-a", "--dry-run")
	has("robot$fanout-hq-a robot$fanout-hq-b fanout-hq-a fanout-hq-b fanout-hq-c")

	run(0, "hq-b", "--remove")
	run(0, "hq-c", "--remove", "--site", "hq-a")
	has("robot$fanout-hq-b fanout-hq-c")
	if out := run(0, "hq-c"); strings.Contains(out, "created") || strings.Contains(out, "updated") {
		t.Errorf("the last member has lost something:\n%s", out)
	}
}

// TestHarborSetup_PrivateAddress: the port opens for Harbor, but the page does not. A newer Harbor refuses that address.
func TestHarborSetup_PrivateAddress(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	h.SetProject("app", harbortest.Project{})
	h.AddFault(harbortest.Fault{Match: harbortest.On(http.MethodPost, "/webhook/policies"), Status: http.StatusBadRequest,
		Code: "BAD_REQUEST", Message: "the target is not public"})
	file := writeConfig(t, t.TempDir(), "tls: {cert: site.crt, key: site.key, ca: ca.crt, trustDomain: example.com}\n")
	text := strings.Replace(secretIn(t, file), ":7400'", ":7400', advertise: 'hq.example.com:7400'", 1)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	r := asAdministrator(t, "harbor", "setup", "--url", url, "--config", file, "--write")
	contains(t, r.err, "allow_private_network_access", "HARBOR_ALLOW_PRIVATE_NETWORK_ACCESS")
	contains(t, secretIn(t, file), "listen: 0.0.0.0:7402", "pageFrom: loopback")
}
