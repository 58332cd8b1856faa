package integration

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

// harborJoin is a machine that is about to join beside a Harbor without accounts.
type harborJoin struct {
	*machine
	harbor *harbortest.Harbor
	line   []string // the arguments of fanoutd, without the password
}

func newHarborJoin(o *operated, group, site string) *harborJoin {
	h := harbortest.New(harbortest.Config{NoAccount: true})
	srv := httptest.NewServer(h)
	o.t.Cleanup(srv.Close)
	o.t.Cleanup(h.Close)

	var token view.NewToken
	eventually(o.t, "a token", func() error {
		out, err := o.at("hq-a").run(o.home, "fanoutctl", "token", "create", "--group", group, "--site", site, "-o", "json")
		if err != nil {
			return err
		}
		return json.Unmarshal([]byte(out), &token)
	})

	m := o.at(site)
	line := slices.Concat(strings.Fields(token.Command)[1:], m.flags(), []string{"--registry", srv.URL, "--harbor-setup"})
	return &harborJoin{machine: m, harbor: h, line: line}
}

// join runs the command to its end, and returns its output and its error as one text.
func (j *harborJoin) join(password string, flags ...string) (text string, ok bool) {
	cmd := j.command(j.t.Context(), "fanoutd", slices.Concat(j.line, []string{"--no-start"}, flags)...)
	cmd.Env = append(cmd.Environ(), "FANOUT_HARBOR_PASSWORD="+password)
	out, err := cmd.CombinedOutput()
	return string(out), err == nil
}

func (j *harborJoin) requireJoin(password string, succeeds bool, want string, flags ...string) {
	j.t.Helper()
	if text, ok := j.join(password, flags...); ok != succeeds || !strings.Contains(text, want) {
		j.t.Fatalf("succeeded: %t, want %t and %q in:\n%s", ok, succeeds, want, text)
	}
}

// TestJoin_HarborSetup: a member of headquarters keeps its token after a wrong password, and continues a failed setup.
func TestJoin_HarborSetup(t *testing.T) {
	t.Parallel()
	o := newOperated(t)
	o.initHeadquarters()
	j := newHarborJoin(o, "hq", "hq-b")

	j.requireJoin("", false, "--harbor-password-file")
	j.requireJoin("guess", false, "does not accept the login")
	tokens, err := o.at("hq-a").run(o.home, "fanoutctl", "token", "list", "-o", "json")
	o.must(err)
	if left, _ := os.ReadDir(j.dir); len(left) > 0 || !strings.Contains(tokens, `"used": false`) {
		t.Fatalf("left %v, and the tokens are %s", left, tokens)
	}

	const password = harbortest.AdministratorPassword
	createsWebhook := func(r *http.Request) bool {
		return r.Method == http.MethodPost && strings.HasSuffix(r.URL.Path, "/webhook/policies")
	}
	j.harbor.AddFault(harbortest.Fault{Match: createsWebhook, Status: http.StatusBadGateway, Times: 1})
	j.requireJoin(password, false, "The same command continues")
	j.requireJoin(password, true, `"changed": true`, "--if-missing", "-o", "json")
	if hooks := j.harbor.Webhooks("fanout"); len(hooks) != 1 || !strings.Contains(hooks[0].Targets[0].Address, j.host) {
		t.Errorf("the webhooks are %+v", hooks)
	}

	const other = "https://other.example.com"
	j.requireJoin("", true, "hq-b joined hq before. Nothing was changed.")
	j.requireJoin("", false, "harbor setup --url "+other, "--registry", other)
	j.requireJoin("", true, "harbor setup --url "+other, "--registry", other, "--harbor-setup=false")
}

// TestJoin_HarborSetupInForeground: a site below gets no webhooks, and its agent does not inherit the password.
func TestJoin_HarborSetupInForeground(t *testing.T) {
	t.Parallel()
	o := newOperated(t)
	o.initHeadquarters()
	j := newHarborJoin(o, "hq/gd", "gd-a")

	cmd := j.command(t.Context(), "fanoutd", j.line...)
	cmd.Env = append(cmd.Environ(), "FANOUT_HARBOR_PASSWORD="+harbortest.AdministratorPassword)
	o.must(cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test has killed it
	eventually(t, "the agent is ready", func() error {
		_, err := j.run(o.home, "fanoutd", "--config", filepath.Join(j.dir, "etc", "fanoutd.yaml"), "--ready")
		return err
	})

	environment, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", cmd.Process.Pid))
	o.must(err)
	if strings.Contains(string(environment), harbortest.AdministratorPassword) {
		t.Error("the agent's environment has the administrator's password")
	}
	if accounts := j.harbor.Accounts(); !slices.Equal(accounts, []string{"robot$fanout-gd-a"}) {
		t.Errorf("the accounts are %v", accounts)
	}
	if hooks := j.harbor.Webhooks("fanout"); len(hooks) > 0 {
		t.Errorf("the webhooks are %+v", hooks)
	}
}
