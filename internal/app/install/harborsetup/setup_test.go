package harborsetup

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

const siteAccount, hookSecret = "robot$fanout-hq-a", "of the webhooks"

// setupMachine is the machine of an agent beside a Harbor. etc has its configuration, and home is hidden from its service.
type setupMachine struct {
	t         *testing.T
	h         *harbortest.Harbor
	url       string
	etc, home string
}

// startHarbor returns a fake Harbor and its address.
func startHarbor(t *testing.T) (h *harbortest.Harbor, url string) {
	h = harbortest.New(harbortest.Config{NoAccount: true})
	srv := httptest.NewServer(h)
	t.Cleanup(func() { srv.Close(); h.Close() })
	return h, srv.URL
}

// changes returns the requests since the last call that may have changed a Harbor.
func changes(h *harbortest.Harbor) []harbortest.Request {
	return slices.DeleteFunc(h.Requests(), func(r harbortest.Request) bool {
		return r.Method == http.MethodGet || r.Method == http.MethodHead
	})
}

func newSetupMachine(t *testing.T) *setupMachine {
	h, url := startHarbor(t)
	h.SetProject("app", harbortest.Project{})
	return &setupMachine{t, h, url, t.TempDir(), t.TempDir()}
}

func (m *setupMachine) write(file, text string) {
	m.t.Helper()
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		m.t.Fatal(err)
	}
}

func (m *setupMachine) file() string { return filepath.Join(m.etc, "fanoutd.yaml") }

// writeConfig writes the configuration of an agent at headquarters, with further lines.
func (m *setupMachine) writeConfig(more string) {
	m.write(m.file(), "site: hq-a\ngroup: hq\ndataDir: /data\nraft: {listen: '127.0.0.1:7401'}\nfabric: {listen: '127.0.0.1:7400'}\n"+more)
}

// create creates an account in a Harbor, and returns its secret.
func (m *setupMachine) create(url, name, description string) string {
	m.t.Helper()
	_, secret, err := m.administrator(url).CreateRobot(m.t.Context(), name, description, harbor.AgentRights(true))
	if err != nil {
		m.t.Fatal(err)
	}
	return secret
}

func (m *setupMachine) administrator(url string) *harbor.Client {
	m.t.Helper()
	c, err := harbor.New(harbor.Config{URL: url, Username: harbortest.Administrator, Password: harbortest.AdministratorPassword})
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(c.Close)
	return c
}

// configure writes a configuration with a login, and a webhook that works. It returns the parsed file.
func (m *setupMachine) configure(url, username, passwordFile string) *config.Config {
	m.t.Helper()
	secret := filepath.Join(m.etc, "hook")
	m.write(secret, hookSecret)
	login := ""
	if username != "" {
		login = ", username: " + username + ", passwordFile: '" + passwordFile + "'"
	}
	m.writeConfig("registry: {type: harbor, url: '" + url + "'" + login + "}\nwebhook: {url: 'http://127.0.0.1:7402/hooks/harbor', secretFile: '" + secret + "'}\n")
	return m.read()
}

// read returns the configuration; nil: there is none.
func (m *setupMachine) read() *config.Config {
	m.t.Helper()
	text, err := os.ReadFile(m.file())
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		m.t.Fatal(err)
	}
	cfg, err := config.Parse(m.file(), text, os.LookupEnv)
	if err != nil {
		m.t.Fatalf("%v in\n%s", err, text)
	}
	return cfg
}

// setup runs a setup. hides: the service of the agent can't read what is outside of its directory.
func (m *setupMachine) setup(o Options, hides bool) (*view.HarborSetup, error) {
	m.t.Helper()
	o.URL, o.ConfigFile, o.Env = m.url, m.file(), os.LookupEnv
	o.FindService = func(string) *service.Systemd {
		if hides {
			return &service.Systemd{}
		}
		return nil
	}
	s, err := New(o)
	if err != nil {
		return nil, err
	}
	return s.Run(m.t.Context(), m.administrator(m.url), noAgent{})
}

// noAgent is an agent that does not run. A setup without pull accounts must not ask it.
type noAgent struct{ Fabric }

func (noAgent) Expected() bool { return false }

// logsIn reports whether an agent with this configuration can log in to its registry.
func (m *setupMachine) logsIn(r config.Registry) bool {
	m.t.Helper()
	password, err := os.ReadFile(r.PasswordFile)
	if err != nil || r.Username == "" {
		return false
	}
	works, err := tryLogin(m.t.Context(), r.URL, "", r.Username, textfile.Value(password))
	if err != nil {
		m.t.Fatal(err)
	}
	return works
}

// contents returns what the files of the machine have, without the configuration.
func (m *setupMachine) contents() map[string]string {
	m.t.Helper()
	out := map[string]string{}
	for _, dir := range []string{m.etc, m.home} {
		files, err := os.ReadDir(dir)
		if err != nil {
			m.t.Fatal(err)
		}
		for _, f := range files {
			if file := filepath.Join(dir, f.Name()); file != m.file() {
				b, err := os.ReadFile(file)
				if err != nil {
					m.t.Fatal(err)
				}
				out[file] = textfile.Value(b)
			}
		}
	}
	return out
}

// obey sets in the configuration what the command has printed.
func (m *setupMachine) obey(settings string) *config.Config {
	m.t.Helper()
	all := map[string]map[string]any{}
	if err := yaml.Unmarshal([]byte(settings), &all); err != nil {
		m.t.Fatal(err)
	}
	text, err := os.ReadFile(m.file())
	if errors.Is(err, os.ErrNotExist) {
		m.writeConfig(settings)
		return m.read()
	}
	if err != nil {
		m.t.Fatal(err)
	}
	has := map[string]any{}
	if err := yaml.Unmarshal(text, &has); err != nil {
		m.t.Fatal(err)
	}
	for section, keys := range all {
		if old, ok := has[section].(map[string]any); ok {
			maps.Copy(old, keys)
		} else {
			has[section] = keys
		}
	}
	if text, err = yaml.Marshal(has); err != nil {
		m.t.Fatal(err)
	}
	m.write(m.file(), string(text))
	return m.read()
}

// setupLogins are how an agent may be configured when the command runs. Each returns what the agent runs with; nil: there
// is no configuration.
var setupLogins = map[string]func(m *setupMachine, password string) *config.Config{
	"no configuration": func(*setupMachine, string) *config.Config { return nil },
	"no login":         func(m *setupMachine, _ string) *config.Config { return m.configure(m.url, "", "") },
	"its account": func(m *setupMachine, password string) *config.Config {
		m.write(password, m.create(m.url, "fanout-hq-a", "agent of fanout at hq-a"))
		return m.configure(m.url, siteAccount, password)
	},
	"its account by another address": func(m *setupMachine, password string) *config.Config {
		m.write(password, m.create(m.url, "fanout-hq-a", "agent of fanout at hq-a"))
		return m.configure(strings.Replace(m.url, "127.0.0.1", "[::ffff:127.0.0.1]", 1), siteAccount, password)
	},
	"its account, in a file of its own": func(m *setupMachine, _ string) *config.Config {
		own := filepath.Join(m.etc, "own")
		m.write(own, m.create(m.url, "fanout-hq-a", "agent of fanout at hq-a"))
		return m.configure(m.url, siteAccount, own)
	},
	"its account, deleted": func(m *setupMachine, password string) *config.Config {
		m.write(password, "of the deleted account")
		return m.configure(m.url, siteAccount, password)
	},
	"its account, with a new secret": func(m *setupMachine, password string) *config.Config {
		m.create(m.url, "fanout-hq-a", "agent of fanout at hq-a")
		m.write(password, "the old secret")
		return m.configure(m.url, siteAccount, password)
	},
	"an account of others": func(m *setupMachine, password string) *config.Config {
		m.create(m.url, "fanout", "agent of fanout")
		m.write(password, "not its secret")
		return m.configure(m.url, "robot$fanout", password)
	},
	"a person": func(m *setupMachine, password string) *config.Config {
		m.write(password, harbortest.AdministratorPassword)
		return m.configure(m.url, harbortest.Administrator, password)
	},
	"another Harbor": func(m *setupMachine, password string) *config.Config {
		_, other := startHarbor(m.t)
		m.write(password, m.create(other, "fanout-hq-a", "agent of fanout at hq-a"))
		return m.configure(other, siteAccount, password)
	},
}

// TestSetup_InUse: whatever the agent uses now and wherever the secrets are written, it can log in until it is
// restarted, no password is lost, the agent has its account after what the command has told, and then there is nothing to do.
func TestSetup_InUse(t *testing.T) {
	t.Parallel()
	for login, configure := range setupLogins {
		for files, choose := range map[string]func(m *setupMachine) Options{
			"the usual files": func(*setupMachine) Options { return Options{} },
			"the usual file": func(m *setupMachine) Options {
				return Options{PasswordFile: filepath.Join(m.etc, "registry-password")}
			},
			"another file":      func(m *setupMachine) Options { return Options{PasswordFile: filepath.Join(m.home, "new")} },
			"another directory": func(m *setupMachine) Options { return Options{SecretsDir: m.home} },
			"the file of somebody else": func(m *setupMachine) Options {
				m.write(filepath.Join(m.home, "registry-password"), "of somebody else")
				return Options{SecretsDir: m.home}
			},
		} {
			for _, how := range []struct{ hides, write bool }{{}, {write: true}, {hides: true}, {hides: true, write: true}} {
				t.Run(fmt.Sprintf("%s/%s/hidden %v/write %v", login, files, how.hides, how.write), func(t *testing.T) {
					t.Parallel()
					m := newSetupMachine(t)
					running := configure(m, filepath.Join(m.etc, "registry-password"))
					if running == nil && (how.hides || how.write) {
						return // there is no agent, and nothing to write to
					}
					flags := choose(m)
					flags.Write = how.write
					m.checkSetup(running, flags, how.hides, files == "the file of somebody else")
				})
			}
		}
	}
}

// checkSetup runs the command beside an agent with a configuration. refused: the chosen file has something else.
func (m *setupMachine) checkSetup(running *config.Config, flags Options, hides, refused bool) {
	t := m.t
	worked := running != nil && m.logsIn(running.Registry)
	before := m.contents()
	dry := flags
	dry.DryRun = true
	changes(m.h)
	planned, _ := m.setup(dry, hides)
	if got := changes(m.h); len(got) > 0 || !maps.Equal(before, m.contents()) {
		t.Errorf("a dry run has changed something: %q, %q", got, m.contents())
	}
	doc, err := m.setup(flags, hides)
	if (planned == nil) != (doc == nil) || doc != nil && planned.Account.PasswordChange != doc.Account.PasswordChange {
		t.Errorf("a dry run says %+v, and the setup %+v", planned, doc)
	}
	if worked && !m.logsIn(running.Registry) {
		t.Errorf("the agent can't log in any more: %v", err)
	}
	after := m.contents()
	for file, text := range before {
		if !slices.Contains(slices.Collect(maps.Values(after)), text) {
			t.Errorf("%s had %q, which is lost", file, text)
		}
	}
	if refused {
		if problem := new(advice.Error); !errors.As(err, &problem) || !strings.Contains(problem.Hint, "--registry-password-file") {
			t.Errorf("a file of somebody else: %v", err)
		}
		return
	}
	if err != nil {
		t.Fatal(err)
	}
	now := m.read()
	if !doc.Written {
		now = m.obey(doc.Settings)
	}
	if want := doc.Account.Name; !m.logsIn(now.Registry) || now.Registry.Username != want || now.Registry.URL != m.url || running != nil && want != siteAccount {
		t.Errorf("the agent can't log in as %s with %+v", want, now.Registry)
	}
	if running != nil {
		secret, err := os.ReadFile(now.Webhook.SecretFile)
		if got := m.h.Webhooks("app")[0].Targets[0].AuthHeader; got != hookSecret || textfile.Value(secret) != got || err != nil {
			t.Errorf("Harbor sends the secret %q, and the next one is %q, %v", got, secret, err)
		}
	}
	for _, file := range []string{now.Registry.PasswordFile, now.Webhook.SecretFile} {
		if hides && filepath.Dir(file) != m.etc {
			t.Errorf("the service can't read %s", file)
		}
	}
	if running == nil {
		return // now there is a site, which gets an account of its own
	}
	after = m.contents()
	changes(m.h)
	doc, err = m.setup(flags, hides)
	if got := changes(m.h); err != nil || len(got) > 0 || !maps.Equal(after, m.contents()) || doc.Settings != "" {
		t.Errorf("again: %v, %q, %q\n%s", err, got, m.contents(), doc.Settings)
	}
}

// TestSetup_Unreadable: who can't read the password of the agent doesn't replace it.
func TestSetup_Unreadable(t *testing.T) {
	t.Parallel()
	m := newSetupMachine(t)
	m.create(m.url, "fanout-hq-a", "agent of fanout at hq-a")
	m.configure(m.url, siteAccount, m.etc) // nobody can read a directory like a file, not even root
	changes(m.h)
	if _, err := m.setup(Options{SecretsDir: m.home}, false); err == nil || !strings.Contains(err.Error(), "its password can't be read") || len(changes(m.h)) > 0 {
		t.Error(err)
	}
	if _, err := m.setup(Options{SecretsDir: m.home, Robot: "another"}, false); err != nil {
		t.Error(err)
	}
}

// TestSetup_Adopt: the service gets copies of the files that it can't read.
func TestSetup_Adopt(t *testing.T) {
	t.Parallel()
	m := newSetupMachine(t)
	m.configure(m.url, "", "")
	authority, copied := filepath.Join(m.home, "ca.crt"), filepath.Join(m.etc, "registry-ca.crt")
	m.write(authority, "the authority")
	doc, err := m.setup(Options{CAFile: authority, PasswordFile: filepath.Join(m.home, "password"), Write: true}, true)
	if err != nil {
		t.Fatal(err)
	}
	r, notes := m.read().Registry, strings.Join(doc.Notes, "\n")
	if r.CAFile != copied || m.contents()[copied] != "the authority" || strings.Count(notes, "uses the copy") != 2 ||
		r.PasswordFile != filepath.Join(m.etc, "registry-password") || doc.Account.PasswordFile != r.PasswordFile {
		t.Errorf("%+v, %+v", r, doc)
	}
}
