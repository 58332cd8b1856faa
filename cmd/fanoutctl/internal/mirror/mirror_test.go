package mirror

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

var update = flag.Bool("update", false, "write the golden files")

func tree() []*adminv1.TreeGroup {
	site := func(name, kind, url string, rules ...string) *adminv1.TreeMember {
		m := &adminv1.TreeMember{Site: name, RegistryType: kind, Registry: "127.0.0.1:5000", RegistryUrls: strings.Fields(url)}
		for _, rule := range rules {
			match, as, _ := strings.Cut(rule, " ")
			m.RegistryNames = append(m.RegistryNames, &treev1.RegistryName{Match: match, As: as})
		}
		return m
	}
	group := func(path string, members ...*adminv1.TreeMember) *adminv1.TreeGroup {
		return &adminv1.TreeGroup{Group: path, Members: members}
	}
	older := &adminv1.TreeMember{Site: "hq-a", RegistryType: "harbor", Registry: "https://harbor.example.com/"}
	newer := site("hq-b", "harbor", "https://harbor.example.com")
	newer.ExternalUrl = "https://harbor.example.com"
	return []*adminv1.TreeGroup{
		group("hq", older, newer),
		group("hq/gd", site("gd-a", "harbor", "http://gd.example.com", "tools/** infra/tools/**", "old/** flat/*", "** mirror/**")),
		group("hq/gd/sz", site("sz-off", "embedded", "https://[2001:db8::1]:5000"), site("sz-w", "none", ""),
			site("sz-b", "embedded", "https://localhost:5000 https://sz.example.com:5000"), site("sz-c", "embedded", "")),
		group("hq/hn", site("hn-a", "embedded", "")),
		group("hq/bad", site("bad-a", "oci", "https://../../root")),
	}
}

func authority(site string) ([][]byte, error) {
	if site == "sz-off" {
		return nil, errors.New("it is offline")
	}
	return [][]byte{[]byte("authority")}, nil
}

// closedFor answers like a site at which all projects need a login, and an account may pull some repositories.
func closedFor(repositories ...string) func(string, []string) (*adminv1.NodeLogins, error) {
	return func(_ string, projects []string) (*adminv1.NodeLogins, error) {
		return &adminv1.NodeLogins{ClosedProjects: projects, AccountRepositories: repositories}, nil
	}
}

func TestLogin_Warnings(t *testing.T) {
	for _, tt := range []struct{ account, repositories, want string }{
		{"", "", "requires a login for hub, k8s"},
		{"nodes", "", "no pull account"},
		{"nodes", "hub/** k8s/**", ""},
		{"nodes", "{hub,k8s}/**", ""},
		{"nodes", "hub/** k8s/pause", "may not pull all of k8s"},
		{"nodes", "**", "every pod on these nodes"},
	} {
		m, err := New(tree(), Options{Site: "hq-b", Runtime: "containerd", Names: []string{"docker.io=hub", "registry.k8s.io=k8s"},
			Authority: authority, PullAccount: tt.account, Logins: closedFor(strings.Fields(tt.repositories)...)})
		said := fmt.Sprint(err)
		if err == nil {
			said = strings.Join(m.Warnings, "\n")
		}
		if !strings.Contains(said, tt.want) || tt.want == "" && said != "" {
			t.Errorf("%+v: %s", tt, said)
		}
	}
}

func TestFiles(t *testing.T) {
	for _, runtime := range Runtimes() {
		got := ""
		for _, o := range []Options{
			{Site: "sz-b", Parent: true},
			{Site: "hq/gd", Names: []string{"images.example.com"}},
			{Site: "sz-b", Names: []string{"docker.io=hub"}},
			{Site: "hq/gd", Names: []string{"images.example.com", "docker.io=hub", "quay.io=tools"}},
		} {
			o.Runtime, o.Authority, o.Logins = runtime, authority, closedFor()
			m, err := New(tree(), o)
			if err != nil {
				t.Fatal(err)
			}
			got += fmt.Sprintf("--- %s\n%s\n%s\n", o.Site, m.Text(view.Style{}), strings.Join(m.Warnings, "\n"))
		}
		file := filepath.Join("testdata", runtime+".golden")
		if *update {
			if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		want, _ := os.ReadFile(file)
		if diff := cmp.Diff(string(want), got); diff != "" {
			t.Errorf("%s differs; to accept that, run go test ./cmd/fanoutctl/internal/mirror -update:\n%s", file, diff)
		}
	}
}

func TestRefusals(t *testing.T) {
	for want, o := range map[string]Options{
		"knows no site":         {Site: "nowhere"},
		"hq/hn has no registry": {Site: "hn-a"},
		"no group above":        {Site: "gd-a", Parent: true},
		"no host name":          {Site: "gd-a"},
		"--name":                {Site: "hn-a", Address: "hn.example.com", Names: []string{"hq.example.com/team"}},
		"is not a project":      {Site: "gd-a", Names: []string{"hq.example.com", "docker.io=../x"}},
		"two meanings":          {Site: "gd-a", Names: []string{"docker.io", "docker.io=hub"}},
		"the registry of bad-a": {Site: "bad-a"},
	} {
		o.Runtime, o.Authority = "podman", authority
		if _, err := New(tree()[1:], o); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", o, err, want)
		}
	}
}

func FuzzParseAddress(f *testing.F) {
	for _, seed := range []string{"a.example.com:5000", "http://[::1]/", "..", "a@b", "a/../b", "a\"\nb", "[::1%25x]"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, address string) {
		u, err := parseAddress(address)
		if err == nil && (strings.Trim(u.Host, "abcdefghijklmnopqrstuvwxyz0123456789.-:[]") != "" || !filepath.IsLocal(u.Host)) {
			t.Errorf("%q has the host %q", address, u.Host)
		}
	})
}
