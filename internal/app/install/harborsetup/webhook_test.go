package harborsetup

import (
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/pkg/config"
)

func TestHookAddress(t *testing.T) {
	t.Parallel()
	const here, there = "http://127.0.0.1:80", "https://harbor.example.com"
	for _, tt := range []struct{ more, harbor, address, listen string }{
		{"", here, "http://127.0.0.1:7402/hooks/harbor", "127.0.0.1:7402"},
		{"", there, "", ""},
		{"advertise: 10.0.0.1:7400", here, "http://10.0.0.1:7402/hooks/harbor", "0.0.0.0:7402"},
		{"advertise: 127.0.0.5:7400}\nhttp: {listen: ':80'", here, "http://127.0.0.5:80/hooks/harbor", ":80"},
		{"advertise: 10.0.0.1:7400", there, "http://10.0.0.1:7402/hooks/harbor", "0.0.0.0:7402"},
		{"advertise: hq-a.example.com:7400}\nhttp: {listen: '0.0.0.0:80', tls: {cert: a, key: b}", there, "https://hq-a.example.com:80/hooks/harbor", "0.0.0.0:80"},
		{"advertise: hq-a:7400}\nhttp: {listen: ':80', hosts: [fanout.example.com]", there, "http://fanout.example.com:80/hooks/harbor", ":80"},
		{"advertise: hq-a:7400}\nhttp: {listen: '10.0.0.7:80'", there, "http://10.0.0.7:80/hooks/harbor", "10.0.0.7:80"},
	} {
		cfg := &config.Config{HTTP: config.HTTP{Listen: config.DefaultHTTPListen}}
		if err := yaml.Unmarshal([]byte("fabric: {"+tt.more+"}"), cfg); err != nil {
			t.Fatal(err)
		}
		if tt.more == "" {
			cfg.Fabric.Advertise = "127.0.0.1:7400"
		}
		got := hookAddress(cfg, tt.harbor)
		if isLoopbackURL(got) != strings.Contains(got, "127.") {
			t.Errorf("%s: only for this machine: %v", got, isLoopbackURL(got))
		}
		if got != tt.address || got != "" && listenValueForHook(cfg, got) != tt.listen {
			t.Errorf("%+v: %s, %s", tt, got, listenValueForHook(cfg, got))
		}
	}
}
