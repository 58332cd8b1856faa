package join

import (
	"fmt"
	"testing"

	"github.com/fanout-io/fanout/pkg/config"
)

// TestConfig_Hosts: the page of a new site answers only under the names that are known, and machines under all.
// Settings that list names are taken as they are.
func TestConfig_Hosts(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ host, extra, want string }{
		{"10.0.0.1", "", "[localhost] true"},
		{"fd00::1", "", "[localhost] true"},
		{"hq-a.example.com", "", "[hq-a.example.com localhost] true"},
		{"hq-a.example.com", "http: {listen: '0.0.0.0:7402'}", "[hq-a.example.com localhost] true"},
		{"10.0.0.1", "http: {hostsOnlyForPage: false}", "[localhost] false"},
		{"10.0.0.1", "http: {hosts: [page.example.com]}", "[page.example.com] false"},
		{"10.0.0.1", "http: {hosts: []}", "[] false"},
		{"10.0.0.1", "oidc: {issuer: 'https://login.example.com', clientID: x, redirectURL: 'https://page.example.com/login/callback'}",
			"[page.example.com localhost] true"},
	} {
		s := Site{Dir: "/etc/fanout", Name: "hq-a", Group: "hq", TrustDomain: "example.com", Host: c.host, Extra: []byte(c.extra)}
		text, err := s.Config()
		if err != nil {
			t.Fatal(err)
		}
		cfg, err := config.Parse("test", text, func(string) (string, bool) { return "", false })
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(cfg.HTTP.Hosts.List(), cfg.HTTP.HostsOnlyForPage); got != c.want {
			t.Errorf("%s, %s: %s, want %s", c.host, c.extra, got, c.want)
		}
	}
}
