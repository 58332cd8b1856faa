package pod

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/join"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const chart = `
site: ${POD_NAME}
group: hq/sz
dataDir: /var/lib/fanoutd
raft: {listen: "0.0.0.0:7401", advertise: "${POD_NAME}.sz-members:7401"}
fabric: {listen: "0.0.0.0:7400", advertise: "${POD_NAME}.sz-members:7400"}
registry: {type: embedded, listen: "0.0.0.0:30500", auth: {anonymousPull: true}}
`

// joined returns a pod that has joined while its group had a label.
func joined(t *testing.T, chart string) *Pod {
	t.Helper()
	p := &Pod{Name: "sz-0", Dir: t.TempDir(), ChartDir: t.TempDir()}
	site := join.Site{Dir: p.Dir, Group: "hq/sz", Name: "sz-0", Host: "sz-0.sz-members", TrustDomain: "example.com",
		Parents: []string{"hq:7400"}, Trust: join.TrustRootFile, RegistryHosts: []string{"sz.example.com"},
		Settings: &catalogv1.GroupSettings{Labels: map[string]string{"tier": "old"}}}
	site.Registry.Auth.Htpasswd = "/etc/fanout/htpasswd"
	own, err := site.Config()
	if err != nil {
		t.Fatal(err)
	}
	for dir, text := range map[string]string{p.Dir: string(own), p.ChartDir: chart} {
		if err := os.WriteFile(filepath.Join(dir, join.ConfigFile), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return p
}

func TestLoad_AddsWhatTheChartCantKnow(t *testing.T) {
	cfg, err := joined(t, chart).Load()
	if err != nil {
		t.Fatal(err)
	}
	if !cfg.TLS.Renew || cfg.TLS.TrustDomain != "example.com" || cfg.Trust.Records != "signed" || cfg.Registry.Auth.Htpasswd == "" {
		t.Errorf("the site lacks what it got by joining: %+v", cfg)
	}
	if cfg.Registry.Listen != "0.0.0.0:30500" || len(cfg.Labels) > 0 {
		t.Errorf("the site's own file decides more than it should: %+v", cfg)
	}
}

func TestLoad_TheChartWins(t *testing.T) {
	changed := strings.NewReplacer(`7400"}`, `7400", parents: ["gd:7400"]}`,
		`embedded, listen: "0.0.0.0:30500", auth: {anonymousPull: true}`, `harbor, url: "https://harbor.example.com"`).Replace(chart)
	cfg, err := joined(t, changed).Load()
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(cfg.Fabric.Parents, []string{"gd:7400"}) || cfg.Registry.Auth.Enabled() {
		t.Errorf("got %+v", cfg)
	}
}

func TestLoad_RefusesAnotherGroup(t *testing.T) {
	_, err := joined(t, strings.Replace(chart, "hq/sz", "hq/gd/sz", 1)).Load()
	if err == nil || !strings.Contains(err.Error(), "has site sz-0 of group hq/sz") {
		t.Errorf("got %v", err)
	}
}
