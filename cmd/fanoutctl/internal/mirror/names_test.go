package mirror

import (
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestExternalURL: the files and "node check" cover the name that the Harbors of headquarters give to their users.
func TestExternalURL(t *testing.T) {
	for _, tt := range []struct {
		name, a, b, flags, want string
		warnings                int
	}{
		{name: "a balancer", a: "https://lb.test", b: "https://lb.test", want: "a.test b.test lb.test"},
		{name: "one older agent", b: "https://lb.test:8443", want: "a.test b.test lb.test:8443"},
		{name: "no balancer", a: "https://a.test", b: "http://localhost", want: "a.test b.test"},
		{name: "unknown or invalid", a: "https://../x", want: "a.test b.test", warnings: 1},
		{name: "a foreign name", a: "https://lb.test", flags: "docker.io=hub", want: "a.test b.test lb.test"},
		{name: "a given name", a: "https://lb.test", flags: "own.test", want: "own.test"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			harbor := func(site, external string) *adminv1.TreeMember {
				return &adminv1.TreeMember{Site: site, RegistryType: "harbor", Registry: "https://" + site + ".test", ExternalUrl: external}
			}
			m, err := New([]*adminv1.TreeGroup{
				{Group: "hq", Members: []*adminv1.TreeMember{harbor("a", tt.a), harbor("b", tt.b)}},
				{Group: "hq/gd", Members: []*adminv1.TreeMember{harbor("gd", "")}},
			}, Options{Site: "gd", Runtime: "containerd", Names: strings.Fields(tt.flags), Authority: authority, Logins: allOpen})
			if err != nil {
				t.Fatal(err)
			}
			var setup Setup
			if err := yaml.Unmarshal([]byte(m.Files[len(m.Files)-1].Content), &setup); err != nil {
				t.Fatal(err)
			}
			if got := strings.Join(setup.Names, " "); got != tt.want || len(m.Warnings) != tt.warnings {
				t.Errorf("got %q with the warnings %q, want %q with %d", got, m.Warnings, tt.want, tt.warnings)
			}
		})
	}
}

func allOpen(string, []string) (*adminv1.NodeLogins, error) { return &adminv1.NodeLogins{}, nil }
