package serving

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

func TestURLs(t *testing.T) {
	ca, dir := t.TempDir(), t.TempDir()
	if err := identity.InitCA(ca, "example.com"); err != nil {
		t.Fatal(err)
	}
	if err := identity.Issue(ca, identity.ID{Group: "hq", Site: "a"},
		identity.IssueOptions{OutDir: dir, DNS: []string{"HQ.example.com", "*.lan"}}); err != nil {
		t.Fatal(err)
	}
	own := func(listen string, auth config.RegistryAuth) config.Registry {
		return config.Registry{Type: "embedded", Listen: listen, Auth: auth}
	}
	open, pulls := config.RegistryAuth{}, config.RegistryAuth{AnonymousPull: true}
	for _, tt := range []struct {
		registry      config.Registry
		urls, clients string
		authorities   int
	}{
		{config.Registry{Type: "none"}, "", "", 0},
		{config.Registry{Type: "harbor", URL: "https://h", CAFile: filepath.Join(ca, "ca.crt")}, "https://h", "", 1},
		{own("127.0.0.1:5000", open), "", "only", 0},
		{own("127.0.0.1:5000", pulls), "https://hq.example.com:5000", "only", 1},
		{own(":5000", open), "http://a.lan:5000", "anybody", 0},
		{own("[2001:db8::1]:5000", open), "http://[2001:db8::1]:5000", "anybody", 0},
		{own("0.0.0.0:5000", pulls), "https://hq.example.com:5000 https://a.lan:5000", "anybody", 1},
		{own("192.0.2.1:443", config.RegistryAuth{Htpasswd: "users"}), "https://hq.example.com", "clients", 1},
	} {
		cfg := &config.Config{Registry: tt.registry, Fabric: config.Fabric{Advertise: "a.lan:7400"}}
		cfg.TLS.Cert, cfg.TLS.CA = filepath.Join(dir, "tls.crt"), filepath.Join(dir, "ca.crt")
		certs, err := Authorities(cfg)
		clients, _, _ := strings.Cut(DescribeClients(cfg), " ")
		if urls := strings.Join(URLs(cfg), " "); urls != tt.urls || clients != tt.clients || len(certs) != tt.authorities || err != nil {
			t.Errorf("%+v: %q, %q, %d authorities (%v)", tt.registry, urls, DescribeClients(cfg), len(certs), err)
		}
	}
}
