package diagnose

import (
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// TestHarborSetup: the command that doctor names finds the agent's configuration, and completes it where that is needed.
func TestHarborSetup(t *testing.T) {
	const url, webhook = "https://harbor.example.com", "http://10.0.0.1:7402/hooks/harbor"
	for _, tt := range []struct{ parent, username, webhook, path, want string }{
		{"", "robot$fanout-hq-a", webhook, harbor.AgentConfig, ""},
		{"", "robot$fanout-hq-a", "", harbor.AgentConfig, " --write"},
		{"hq-a:7400", "robot$fanout-gd-a", "", "/srv/gd-a.yaml", " --config /srv/gd-a.yaml"},
		{"hq-a:7400", "", "", "", " --write"},
	} {
		cfg := &config.Config{Registry: config.Registry{URL: url, Username: tt.username}, Webhook: config.Webhook{URL: tt.webhook}}
		if tt.parent != "" {
			cfg.Fabric.Parents = []string{tt.parent}
		}
		d := doctorOf(cfg)
		d.Explainer.ConfigFile = tt.path
		if got, want := d.Explainer.HarborSetup(false), "fanoutctl harbor setup --url "+url+tt.want; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
