package diagnose

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

func TestCheckConfig(t *testing.T) {
	cfg := &config.Config{Site: "hq-a", Group: "hq", Fabric: config.Fabric{Listen: "127.0.0.1:7400", Advertise: "127.0.0.1:7400"}, Limits: config.Limits{Spool: config.DefaultSpool}}
	d := doctorOf(cfg)
	if got := d.checkConfig(); len(got) != 1 || got[0].State != CheckOK {
		t.Errorf("a good file: %+v", got)
	}
	cfg.Fabric.Advertise, cfg.Raft.Advertise = "0.0.0.0:7400", "[::]:7401"
	got := d.checkConfig()
	if len(got) != 2 {
		t.Fatalf("two addresses that name no machine: %+v", got)
	}
	for i, key := range []string{"raft.advertise", "fabric.advertise"} {
		if c := got[i]; c.State != CheckWarn || !strings.HasPrefix(c.Detail, key+" is ") || !strings.HasPrefix(c.Fix, "set it to the HOST:PORT") {
			t.Errorf("%s: %+v", key, c)
		}
	}
}

type configuration func() (*config.Config, error)

func (f configuration) Load() (*config.Config, error) { return f() }

// TestCheckConfig_Changed: doctor warns if the configuration file has changed since the agent started.
func TestCheckConfig_Changed(t *testing.T) {
	cfg := config.Config{Site: "gd-a", Group: "hq/gd", Fabric: config.Fabric{Listen: "127.0.0.1:7400", Advertise: "127.0.0.1:7400"}, Limits: config.Limits{Spool: config.DefaultSpool}}
	file, refused := cfg, error(nil)
	d := doctorOf(&cfg)
	d.File = configuration(func() (*config.Config, error) { return &file, refused })
	if got := d.checkConfig(); len(got) != 1 || got[0].State != CheckOK {
		t.Errorf("the same file: %+v", got)
	}
	file.Subscribe.Platforms = []string{"linux/amd64"}
	if got := d.checkConfig(); len(got) != 1 || got[0].State != CheckWarn || got[0].Fix != "restart the agent" {
		t.Errorf("another file: %+v", got)
	}
	refused = errors.New("gd-a.yaml:3: unknown key sit\ngd-a.yaml:4: unknown key grup")
	if got := d.checkConfig(); len(got) != 1 || got[0].State != CheckWarn || !strings.HasSuffix(got[0].Detail, "gd-a.yaml:3: unknown key sit") {
		t.Errorf("a wrong file: %+v", got)
	}
}

func TestJudgeCertificate(t *testing.T) {
	now := time.Date(2026, 11, 24, 0, 0, 0, 0, time.UTC)
	const day = 24 * time.Hour
	for _, c := range []struct {
		lived, left time.Duration
		want        string
	}{
		{day, 300 * day, CheckOK},
		{300 * day, 13 * day, CheckWarn},
		{300 * day, 0, CheckFail},
		{300 * day, -day, CheckFail},
		// A certificate of one hour is renewed in time.
		{30 * time.Minute, 30 * time.Minute, CheckOK},
		{50 * time.Minute, 10 * time.Minute, CheckWarn},
	} {
		found := problem.OfExpiry(notice.Fabric, now.Add(c.left), c.lived+c.left, now)
		if got := applyProblems(pass("c", "").withCause("certificate-expires"), found); got.State != c.want {
			t.Errorf("lived %s, %s left: %+v, want %s", c.lived, c.left, got, c.want)
		}
	}
	for _, c := range []struct {
		problem string
		left    time.Duration
		want    string
	}{{"", time.Hour, CheckOK}, {"no agent answers", time.Hour, CheckWarn}, {"", -time.Hour, CheckFail}, {"no agent answers", -time.Hour, CheckFail}} {
		if got := checkRenewal(c.problem, now.Add(c.left), now); got.State != c.want || !strings.Contains(got.Detail, c.problem) {
			t.Errorf("it renews itself, %s left, problem %q: %+v, want %s", c.left, c.problem, got, c.want)
		}
	}
	file := filepath.Join(t.TempDir(), "tls.crt")
	if got := applyProblems(readCertificate("c", file, notice.Fabric, now)); got.State != CheckFail {
		t.Errorf("no file: %+v", got)
	}
	if err := os.WriteFile(file, []byte("rubbish"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := applyProblems(readCertificate("c", file, notice.Fabric, now)); got.State != CheckFail {
		t.Errorf("an invalid file: %+v", got)
	}
}

// TestCheckAllowed: doctor warns where users of other machines can make headquarters ask any address.
func TestCheckAllowed(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		identity *identity.Source
		checks   []string
		want     string
	}{
		{nil, nil, CheckOK},
		{&identity.Source{}, nil, CheckWarn},
		{&identity.Source{}, []string{}, CheckOK},
		{&identity.Source{}, []string{"https://a"}, CheckOK},
	} {
		d := doctorOf(&config.Config{Rollouts: config.Rollouts{Checks: c.checks}})
		d.Identity = c.identity
		if got := d.checkRolloutAddresses(); got.State != c.want || (got.Fix == "") != (c.want == CheckOK) {
			t.Errorf("%v: %+v", c.checks, got)
		}
	}
}
