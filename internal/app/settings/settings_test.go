package settings

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/testing/protocmp"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func doc(kind, name, spec string) string {
	return fmt.Sprintf("---\napiVersion: fanout/v1\nkind: %s\nmetadata: {name: '%s'}\nspec: %s\n", kind, name, spec)
}

func budgetDoc(name, rate string) string {
	return doc("Budget", name, "{groups: [hq/"+name+"], link: [{rate: "+rate+"}]}")
}

var (
	aPlan    = doc("Plan", "all", "{waves: [{name: all, groups: ['**']}]} # for hotfixes")
	anAccess = doc("Access", "roles", `{allowSelfApproval: true, people: [{names: [carol, 'oidc:carol@example.com']}],
  bindings: [{role: operator, users: ['*', 'true'], teams: ['深圳: "ops"'], groups: ['hq/*/**']}, {role: publisher, users: [ci], repositories: ['a/**']}],
  grants: [{groups: ['hq/**'], repositories: ['**']}]}`)
	everything = doc("Budget", "123", `{selector: {matchLabels: {tier: 'no'}}, timezone: Asia/Shanghai, urgentExceeds: true,
  link: [{days: [Sat-Mon, Wed], from: "22:00", to: "6:30", rate: 1234567891bps}, {days: Sun, rate: 0}, {from: "0:00", to: "0:00", rate: 2.3Mbit/s}],
  children: [{days: Mon-Fri, rate: unlimited}]}`) +
		doc("Policy", "p", "{repositories: ['prod/**'], delivery: staged, require: [signed], approval: required, rolledBack: refuse, maxFreeze: 36h10m}") +
		doc("Group", "sz", "{groups: [hq/gd/sz], displayName: '<b>深圳', subscribe: {exclude: [], keep: 0, tags: {}}}") +
		doc("Group", "cities", `{groups: ['hq/*/*'], labels: {tier: 'no', empty: ''}, drift: {deleted: accept}, subscribe: {keep: 3,
  repositories: ['shop/**'], tags: {exclude: ['*-debug'], rules: [{repositories: [shop/web], include: ['>=1.2']}]}}}`) +
		aPlan + anAccess
)

func read(t testing.TB, text string) Settings {
	t.Helper()
	var r Reader
	if err := r.Add("f.yaml", []byte(text)); err != nil {
		t.Fatalf("%v in\n%s", err, text)
	}
	return r.Settings
}

func written(s Settings) (text string) {
	for _, d := range s.Documents() {
		text += "---\n" + d.Text
	}
	return text
}

// What is written reads as what was read, however an editor has saved that.
func TestRoundTrip(t *testing.T) {
	want := read(t, everything)
	for _, text := range []string{written(want), "\ufeff# comment\n" + strings.ReplaceAll(everything, "\n", "\r\n") + "---\n"} {
		if diff := cmp.Diff(want, read(t, text), protocmp.Transform()); diff != "" {
			t.Errorf("%s\n%s", text, diff)
		}
	}
	stored := StoredPlans([]*catalogv1.StoredPlan{{Name: "all", File: []byte("# mine\n" + strings.TrimSuffix(aPlan, "\n"))}})
	if string(stored[0].Text) != string(want.Plans[0].Text) {
		t.Errorf("a stored plan reads as %q", stored[0].Text)
	}
}

func FuzzRoundTrip(f *testing.F) {
	f.Add(everything)
	f.Add("--- {kind: Plan}\n...\n---")
	f.Fuzz(func(t *testing.T, text string) {
		var r Reader
		if r.Add("f.yaml", []byte(text)) != nil {
			return
		}
		r.Plans = nil // they stay as they were written
		if again := written(read(t, written(r.Settings))); again != written(r.Settings) {
			t.Errorf("%s\nbecomes\n%s", written(r.Settings), again)
		}
	})
}

func TestAdd_Errors(t *testing.T) {
	for text, want := range map[string]string{
		aPlan + budgetDoc("a", "fast"):                                               `f.yaml:10: spec.link[0].rate: "fast" is not a rate`,
		aPlan + doc("Release", "r", "{}"):                                            "f.yaml:7: a Release starts a rollout",
		doc("Group", "g", "{groups: ['hq/*'], displayName: x}"):                      "spec.displayName: is for a single group",
		doc("Group", "g", "{groups: [hq/a], subscribe: {keep: 010}}"):                `spec.subscribe.keep: "010" is not a number of images`,
		doc("Group", "g", "{groups: [hq/a], subscribe: {platforms: [linux/amd64]}}"): "belongs to a site",
		"site: hq-a": `f.yaml:1: kind "" is not one of Budget, Policy, Plan, Group, Access`,
		budgetDoc("a", "1Mbps") + budgetDoc("a", "2Mbps"): "f.yaml:7: Budget a is also defined at f.yaml:2",
		anAccess + anAccess:       "keep all roles in one document",
		aPlan + "---\nkind: a: b": "f.yaml:7: is not valid YAML",
	} {
		if err := new(Reader).Add("f.yaml", []byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestFiles(t *testing.T) {
	dir := t.TempDir()
	if _, err := new(Reader).Files(dir); err == nil {
		t.Error("an empty directory is accepted")
	}
	for _, name := range []string{"b.YML", "a/z.yaml", "README.md", ".github/ci.yaml", "._b.yaml", "c.yaml~"} {
		_ = os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o750)
		_ = os.WriteFile(filepath.Join(dir, name), nil, 0o600)
	}
	if got, err := new(Reader).Files(dir); err != nil || !slices.Equal(got, []string{filepath.Join(dir, "a/z.yaml"), filepath.Join(dir, "b.YML")}) {
		t.Errorf("%v: %v", got, err)
	}
}

// A linked directory is read once. A link that can't be followed is named.
func TestFiles_Links(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"fabric/v1/a.yaml", "fabric/..data/mounted/b.yaml", "common/c.yaml", "other.yaml"} {
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o750), os.WriteFile(name, nil, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	for link, target := range map[string]string{
		"fabric/current": "v1", "fabric/mounted": "..data/mounted", "fabric/teams": "../common", "common/loop": ".",
		"common/back": "../fabric", "fabric/up": "..", "fabric/broken": "../nothing",
	} {
		if err := os.Symlink(target, link); err != nil {
			t.Fatal(err)
		}
	}
	var r Reader
	got, err := r.Files("fabric")
	if want := []string{"fabric/mounted/b.yaml", "fabric/teams/c.yaml", "fabric/v1/a.yaml"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, want %v: %v", got, want, err)
	}
	if len(r.Warnings) != 2 || r.Warnings[0].File != "fabric/broken" || r.Warnings[1].File != "fabric/up" {
		t.Errorf("warnings: %v", r.Warnings)
	}
}

// A command may name a linked directory or its files, too. They are read once, at the place where it names them.
func TestFiles_LinkedAndGiven(t *testing.T) {
	t.Chdir(t.TempDir())
	err := errors.Join(os.Mkdir("a", 0o750), os.Mkdir("b", 0o750), os.Mkdir("common", 0o750),
		os.WriteFile("a/z.yaml", nil, 0o600), os.WriteFile("common/c.yaml", nil, 0o600),
		os.Symlink("../common", "a/link"), os.Symlink("../common", "b/link"))
	if err != nil {
		t.Fatal(err)
	}
	for given, want := range map[string]string{
		"a common":        "a/z.yaml common/c.yaml",
		"common a":        "common/c.yaml a/z.yaml",
		"a a/link/":       "a/z.yaml a/link/c.yaml",
		"a common/c.yaml": "a/z.yaml common/c.yaml",
		"a b":             "a/link/c.yaml a/z.yaml",
	} {
		var r Reader
		var got []string
		paths := strings.Fields(given)
		for _, path := range paths {
			files, err := r.Files(path, paths...)
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, files...)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %v, want %s", given, got, want)
		}
	}
}

func TestAdd_FullWidthLabels(t *testing.T) {
	for labels, want := range map[string]int{
		"{size: “city”}": 3, "{size: city，region：south}": 3, "{size: city\u3000}": 3, "{size：city: x}": 3, "{size: ｃity}": 3,
		"{size: city, 地区: 华南}": 0, "{owner: 'Müller, Co.'}": 0,
	} {
		var r Reader
		err := r.Add("f.yaml", []byte(doc("Group", "g", "{groups: [hq/a], labels: "+labels+"}")+
			doc("Budget", "b", "{selector: {matchLabels: "+labels+"}, link: [{rate: 1Mbps}]}")+
			doc("Plan", "p", "{waves: [{name: w, selector: {matchLabels: "+labels+"}}]}")))
		if err != nil || len(r.Warnings) != want {
			t.Errorf("%s: %v, %v", labels, r.Warnings, err)
		}
	}
}

func TestAdd_LinesOfWarnings(t *testing.T) {
	var r Reader
	err := r.Add("f.yaml", []byte(aPlan+budgetDoc("a", "0")+doc("Group", "g", "{groups: [hq/a], labels: {a: “b”}}")))
	if err != nil || len(r.Warnings) != 2 || r.Warnings[0].Line != 10 || r.Warnings[1].Line != 12 {
		t.Errorf("%v: %v", r.Warnings, err)
	}
}
