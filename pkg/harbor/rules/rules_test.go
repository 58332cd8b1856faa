package rules_test

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/harbor/rules"
	"github.com/fanout-io/fanout/pkg/join"
)

var rewrite = flag.Bool("rewrite", false, "write the golden files again")

func read(t *testing.T, name string) []rules.Harbor {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("testdata", name+".json"))
	if err != nil {
		t.Fatal(err)
	}
	var harbors []rules.Harbor
	if err := json.Unmarshal(data, &harbors); err != nil {
		t.Fatal(err)
	}
	return harbors
}

// TestConvert compares the files for three realistic sets of rules with those in testdata, which are written again by:
// go test ./pkg/harbor/rules -args -rewrite
func TestConvert(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"star", "tiers", "messy"} {
		files, err := rules.Convert(read(t, name))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		var got strings.Builder
		for _, f := range files {
			fmt.Fprintf(&got, "-- %s --\n%s", f.Name(), f.Text)
			usable(t, f)
		}
		golden := filepath.Join("testdata", name+".golden")
		if *rewrite {
			if err := os.WriteFile(golden, []byte(got.String()), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		want, err := os.ReadFile(golden)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(string(want), got.String()); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

// usable checks that a site can join with a file as it is.
func usable(t *testing.T, f rules.File) {
	t.Helper()
	s := join.Site{Dir: "/etc/fanout", Group: f.Group, Name: f.Site, TrustDomain: "example.com", Host: "10.1.2.3", Extra: f.Text,
		Registry: config.Registry{Username: "robot$fanout", PasswordFile: "/etc/fanout/password"}}
	if strings.Contains(f.Group, "/") {
		s.Parents = []string{"10.1.1.1:7400"}
	}
	text, err := s.Config()
	if err != nil {
		t.Errorf("%s: %v\n%s", f.Name(), err, f.Text)
		return
	}
	cfg, err := config.Parse(f.Name(), text, func(string) (string, bool) { return "", false })
	if err != nil {
		t.Fatal(err)
	}
	if cfg.Registry.URL != f.Registry || cfg.Registry.Username != "robot$fanout" {
		t.Errorf("%s has the registry %+v", f.Name(), cfg.Registry)
	}
}

// namesAt returns the names in the registry of a site that joins with a file.
func namesAt(t *testing.T, f rules.File) *rename.Map {
	t.Helper()
	s := join.Site{Dir: "/d", Group: f.Group, Name: f.Site, TrustDomain: "x", Host: "10.0.0.1", Parents: []string{"10.0.0.2:1"}, Extra: f.Text}
	text, err := s.Config()
	if err != nil {
		t.Fatal(err)
	}
	cfg, err := config.Parse("x", text, func(string) (string, bool) { return "", false })
	if err != nil {
		t.Fatal(err)
	}
	var list []rename.Rule
	for _, r := range cfg.Registry.Names.List() {
		list = append(list, rename.Rule(r))
	}
	m, _ := rename.New(list)
	return m
}

// TestConvert_Names: images have the names at a site that Harbor gave them there, over two rules that both change them.
func TestConvert_Names(t *testing.T) {
	t.Parallel()
	files, err := rules.Convert(read(t, "tiers"))
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]string{}
	for _, f := range files[1:] {
		m := namesAt(t, f)
		for _, name := range []string{"prod/web", "prod/team/api", "prod/team/db"} {
			names[f.Site+" "+name] = m.Name(name)
		}
	}
	want := map[string]string{
		"gd prod/web": "hq/web", "gd prod/team/api": "hq/team/api", "gd prod/team/db": "hq/team/db",
		"shenzhen prod/web": "city/web", "shenzhen prod/team/api": "city/api", "shenzhen prod/team/db": "city/db",
	}
	if diff := cmp.Diff(want, names); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestConvert_OneNamespace: a rule copies two projects into one. Their repositories have the names there that Harbor gave
// them, except where it mixes two.
func TestConvert_OneNamespace(t *testing.T) {
	t.Parallel()
	one := 1
	files, err := rules.Convert([]rules.Harbor{{URL: "https://a", Repositories: []string{"base/db", "base/os", "team/db", "team/web", "other/web"},
		Policies: []harbor.Policy{{Name: "r", Enabled: true, Destination: harbor.Registry{ID: 1, Name: "b", Type: "harbor", URL: "https://b"}, Namespace: "mirror",
			Replace: &one, Filters: []harbor.Filter{{Type: harbor.FilterName, Value: "{team,base}/**"}}}}}})
	if err != nil {
		t.Fatal(err)
	}
	usable(t, files[1])
	names := namesAt(t, files[1])
	got := map[string]string{}
	for _, name := range []string{"team/web", "team/db", "team/later", "base/os", "base/db", "other/web"} {
		got[name] = names.Name(name)
	}
	want := map[string]string{"team/web": "mirror/web", "team/db": "mirror/db", "team/later": "mirror/later", "base/os": "mirror/os", "base/db": "base/db",
		"other/web": "other/web"}
	if diff := cmp.Diff(want, got); diff != "" || !strings.Contains(strings.Join(files[1].Notes, " "), "base/** can't be named mirror/** there") {
		t.Errorf("(-want +got):\n%s\n%s", diff, files[1].Text)
	}
}

func TestConvert_NoRules(t *testing.T) {
	t.Parallel()
	off := harbor.Policy{Name: "old", Destination: harbor.Registry{ID: 1, Type: "harbor", URL: "https://b"}}
	done := off
	done.Name, done.Description = "done", "[replaced by fanout: done@a]"
	for _, tt := range []struct {
		policies []harbor.Policy
		want     string
	}{{nil, "there is none"}, {[]harbor.Policy{off}, "old is disabled"}, {[]harbor.Policy{done}, "done is replaced by fanout already"}} {
		_, err := rules.Convert([]rules.Harbor{{URL: "https://a", Policies: tt.policies}})
		if !errors.Is(err, rules.ErrNoRules) || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%v, want %q", err, tt.want)
		}
	}
	off.Enabled, off.Destination.URL = true, "nowhere"
	if _, err := rules.Convert([]rules.Harbor{{URL: "https://a", Policies: []harbor.Policy{off}}}); err == nil || !strings.Contains(err.Error(), "rule old") {
		t.Errorf("an invalid address: %v", err)
	}
}

// TestConvert_Replaced: rules that fanout has replaced are named as such, and not converted again. The tree stays as it
// was, and what they sent stays subscribed.
func TestConvert_Replaced(t *testing.T) {
	t.Parallel()
	harbors := read(t, "star")
	replaced := func(i int) {
		p := &harbors[0].Policies[i]
		p.Enabled, p.Description = false, "[replaced by fanout: "+p.Name+"@harbor.hq.example.com]"
	}
	replaced(1) // the only one to guangxi
	replaced(0)
	tools := harbors[0].Policies[0]
	tools.Name, tools.Enabled, tools.Description = "tools-to-guangdong", true, ""
	tools.Filters = []harbor.Filter{{Type: harbor.FilterName, Value: "tools/**"}}
	harbors[0].Policies = append(harbors[0].Policies, tools)
	files, err := rules.Convert(harbors)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, f := range files {
		got = append(got, f.Group+" "+strings.Join(f.Rules, ","))
		usable(t, f)
	}
	if diff := cmp.Diff([]string{"hq to-hunan,tools-to-guangdong", "hq/guangdong tools-to-guangdong", "hq/hunan-old to-hunan"}, got); diff != "" {
		t.Fatalf("(-want +got):\n%s", diff)
	}
	for i, want := range [][]string{
		{"to-guangdong: replaced by fanout already", "to-guangxi: replaced by fanout already"},
		{"to-guangdong: replaced by fanout already", `"app/**" # to-guangdong`, `"tools/**" # tools-to-guangdong`},
	} {
		for _, text := range want {
			if !strings.Contains(string(files[i].Text), text) {
				t.Errorf("%s lacks %q:\n%s", files[i].Name(), text, files[i].Text)
			}
		}
	}
}

// TestConvert_SiteNames: people recognise the name of a site also if no rule names its Harbor, and can choose another one.
func TestConvert_SiteNames(t *testing.T) {
	t.Parallel()
	const ip, external, free = "http://10.1.0.5:8080", "https://harbor.sichuan.example.com", "you can use another one"
	push := harbor.Policy{Name: "r", Enabled: true, Destination: harbor.Registry{ID: 1, Name: "city", Type: "harbor", URL: "https://b"}}
	pull := harbor.Policy{Name: "r", Enabled: true, Source: harbor.Registry{ID: 1, Name: "head office", Type: "harbor", URL: "https://a"}}
	known := []harbor.Registry{{ID: 3, Name: "Chengdu", Type: "harbor", URL: external}}
	for _, tt := range []struct {
		what    string
		harbors []rules.Harbor
		want    string
		free    int // files that say so
	}{
		{"its external URL", []rules.Harbor{{URL: ip, ExternalURL: external, Policies: []harbor.Policy{push}}}, "sichuan city", 1},
		{"another Harbor's registries", []rules.Harbor{{URL: ip, ExternalURL: external, Policies: []harbor.Policy{push}}, {URL: "https://b", Registries: known}}, "chengdu city", 0},
		{"headquarters", []rules.Harbor{{URL: ip, ExternalURL: ip, Policies: []harbor.Policy{push}}}, "hq city", 1},
		{"below headquarters", []rules.Harbor{{URL: ip, Policies: []harbor.Policy{pull}}}, "head-office 10-1-0-5-8080", 1},
		{"the same external URL twice", []rules.Harbor{{URL: ip, ExternalURL: external, Policies: []harbor.Policy{push}}, {URL: "https://b", ExternalURL: external}}, "sichuan city", 1},
	} {
		files, err := rules.Convert(tt.harbors)
		if err != nil {
			t.Fatalf("%s: %v", tt.what, err)
		}
		var names []string
		n := 0
		for _, f := range files {
			names = append(names, f.Site)
			n += strings.Count(string(f.Text), free)
		}
		if got := strings.Join(names, " "); got != tt.want || n != tt.free {
			t.Errorf("%s: %s, want %s; %d say that the name is free, want %d", tt.what, got, tt.want, n, tt.free)
		}
	}
}

// TestConvert_ExternalURL: a Harbor is one site, also if a rule names it by another address than the user.
func TestConvert_ExternalURL(t *testing.T) {
	t.Parallel()
	const province = "https://harbor.gd.example.com"
	to := func(name, url string) []harbor.Policy {
		return []harbor.Policy{{Name: "to-" + name, Enabled: true, Destination: harbor.Registry{ID: 1, Name: name, Type: "harbor", URL: url}}}
	}
	files, err := rules.Convert([]rules.Harbor{
		{URL: "https://hub.example.com", Policies: to("gd", province)}, {URL: "http://10.1.0.5", ExternalURL: province, Policies: to("sz", "https://sz")},
	})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, f := range files {
		got = append(got, f.Group+" "+f.Registry)
	}
	if diff := cmp.Diff([]string{"hq https://hub.example.com", "hq/gd " + province, "hq/gd/sz https://sz"}, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

// TestConvert_Addresses: a site has the address of its registry, also where Harbor has that of another API. The addresses
// are those that Harbor offers.
func TestConvert_Addresses(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ kind, url, want string }{
		{"docker-hub", "https://hub.docker.com", "https://registry-1.docker.io"},
		{"ali-acr", "https://cr.cn-hangzhou.aliyuncs.com", "https://registry.cn-hangzhou.aliyuncs.com"},
		{"ali-acr", "https://registry-vpc.cn-hangzhou.aliyuncs.com", "https://registry-vpc.cn-hangzhou.aliyuncs.com"},
		{"aws-ecr", "https://123456789012.dkr.ecr.us-east-1.amazonaws.com", "https://123456789012.dkr.ecr.us-east-1.amazonaws.com"},
		{"aws-ecr", "https://api.ecr.us-east-1.amazonaws.com", ""},
		{"google-gcr", "https://eu.gcr.io", "https://eu.gcr.io"},
		{"github-ghcr", "https://ghcr.io", "https://ghcr.io"},
	} {
		var p harbor.Policy
		text := fmt.Appendf(nil, `{"name": "r", "enabled": true, "dest_registry": {"id": 1, "name": "cloud", "type": %q, "url": %q}}`, tt.kind, tt.url)
		if err := json.Unmarshal(text, &p); err != nil {
			t.Fatal(err)
		}
		files, err := rules.Convert([]rules.Harbor{{URL: "https://a", Policies: []harbor.Policy{p, p}}})
		if err != nil {
			t.Fatal(err)
		}
		f := files[1]
		usable(t, f)
		switch noted := strings.Count(string(f.Text), "own address"); {
		case tt.want == "" && (noted != 2 || !strings.Contains(f.Notes[0], "docker push")):
			t.Errorf("%s is not named as wrong:\n%s", tt.url, f.Text)
		case tt.want != "" && (noted > 0 || f.Registry != tt.want):
			t.Errorf("%s became %s, want %s:\n%s", tt.url, f.Registry, tt.want, f.Text)
		}
	}
}

// TestConvert_LowerTiers: a rule below the first tier that keeps what headquarters deletes is named, and so is the bandwidth between
// two Harbors of headquarters.
func TestConvert_LowerTiers(t *testing.T) {
	t.Parallel()
	rule := func(name, to string, deletes bool) harbor.Policy {
		return harbor.Policy{Name: name, Enabled: true, Override: true, Deletion: deletes, Speed: 10240,
			Filters: []harbor.Filter{{Type: "name", Value: "app/**"}}, Destination: harbor.Registry{ID: 1, Name: to, Type: "harbor", URL: "https://" + to}}
	}
	for deletes, want := range map[bool]string{true: "deletes: propagate", false: "what is deleted at headquarters is also deleted by to-gd, but not by to-sz"} {
		files, err := rules.Convert([]rules.Harbor{
			{URL: "https://hq", Policies: []harbor.Policy{rule("to-gd", "gd", true)}},
			{URL: "https://gd", Policies: []harbor.Policy{rule("to-sz", "sz", deletes)}}})
		if err != nil {
			t.Fatal(err)
		}
		if text := string(files[0].Text); !strings.Contains(text, want) {
			t.Errorf("%t: %s", deletes, text)
		}
	}
	files, err := rules.Convert([]rules.Harbor{
		{URL: "https://a", Policies: []harbor.Policy{rule("to-b", "b", true)}}, {URL: "https://b", Policies: []harbor.Policy{rule("to-a", "a", true)}}})
	if err != nil || len(files) != 2 {
		t.Fatal(files, err)
	}
	for _, f := range files {
		if !strings.Contains(string(f.Text), "download: 10Mbps") {
			t.Errorf("%s", f.Text)
		}
	}
}

// TestConvert_FilterThatMatchesNothing checks that such a filter is named, and that a site can still join.
func TestConvert_FilterThatMatchesNothing(t *testing.T) {
	t.Parallel()
	harbors := read(t, "star")
	for _, h := range harbors {
		for i := range h.Policies {
			h.Policies[i].Filters = []harbor.Filter{{Type: harbor.FilterName, Value: "{app,Prod}/**"}}
		}
	}
	files, err := rules.Convert(harbors)
	if err != nil {
		t.Fatal(err)
	}
	var all strings.Builder
	for _, f := range files {
		usable(t, f)
		all.Write(f.Text)
	}
	if got := all.String(); !strings.Contains(got, `"Prod/**":`) || !strings.Contains(got, `- "app/**"`) {
		t.Errorf("the files are\n%s", got)
	}
}
