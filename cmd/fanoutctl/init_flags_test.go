package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/plan"
)

// left returns what a refused command has left.
func (m *newMachine) left() (names []string) {
	m.t.Helper()
	entries, err := os.ReadDir(m.home)
	if err != nil {
		m.t.Fatal(err)
	}
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// TestInit_WrongFlags: a value that can't work is refused with its flag, before anything is written.
func TestInit_WrongFlags(t *testing.T) {
	t.Parallel()
	m := aMachine(t)
	for _, flag := range [][2]string{
		{"--host", "https://hq-a"}, {"--host", "hq-a:7400"}, {"--host", "hq a"}, {"--host", "10.0.0.300"}, {"--host", "[::1]"},
		{"--user", "alice@example.com"}, {"--user", ""}, {"--trust-domain", "Example Inc"}, {"--trust-domain", ""},
		{"--site", "HQ-A"}, {"--group", "hq_"},
	} {
		if r := m.init("", "--site", "hq-a", flag[0], flag[1]); r.code != exitUsage || !strings.Contains(r.err, flag[0]+" ") && !strings.Contains(r.err, flag[0]+":") || len(m.left()) > 0 {
			t.Errorf("%s %q: %+v, left %v", flag[0], flag[1], r, m.left())
		}
	}
}

// TestInit_AnyName: YAML reads some names as numbers or as true, and they are names all the same.
func TestInit_AnyName(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"10234567", "true", "null", "0x1f", "1e3", "alice"} {
		m := aMachine(t)
		m.env = map[string]string{"USER": name}
		if r := m.init("", "--site", "hq-a"); r.code != 0 {
			t.Errorf("%s: %+v", name, r)
			continue
		}
		table, err := plan.ParseAccess("access.yaml", []byte(m.read("etc/access.yaml")))
		if err != nil || !slices.Equal(table.GetBindings()[0].GetUsers(), []string{name}) || !table.GetLimitPasswords() {
			t.Errorf("%s: %v, %v", name, table, err)
		}
	}
}

// TestInit_Contexts: no context of the user is lost or in the way, and the site is complete without one.
func TestInit_Contexts(t *testing.T) {
	t.Parallel()
	m := aMachine(t)
	const file = ".config/fanout/config.yaml"
	contexts := func(text string) {
		t.Helper()
		if err := os.MkdirAll(filepath.Join(m.home, filepath.Dir(file)), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(m.home, file), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	contexts("version: 2\n")
	if r := m.init("", "--site", "hq-a"); r.code != exitFailed || !strings.Contains(r.err, file+": version 2 is not supported") || !slices.Equal(m.left(), []string{".config"}) {
		t.Errorf("a file that can't be read: %+v, left %v", r, m.left())
	}
	contexts("current: hq-a\ncontexts: {hq-a: {server: '10.0.0.9:7400'}}\n")
	known := filepath.Join(m.home, ".config/fanout/known_agents")
	if err := os.WriteFile(known, []byte(m.host+":7400 old\n10.0.0.9:7400 hq hq-a\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second time it is the same context
		r := m.init("", "--site", "hq-a")
		if r.code != 0 {
			t.Fatalf("%+v", r)
		}
		contains(t, r.err, "another context hq-a already, so that of the new site is hq-a-2")
		contains(t, m.read(file), "current: hq-a-2\n", "server: 10.0.0.9:7400", "server: "+m.host+":7400")
		if err := os.Remove(filepath.Join(m.dir(), "fanoutd.yaml")); err != nil {
			t.Fatal(err)
		}
	}
	if text := m.read(file); strings.Contains(text, "hq-a-3") {
		t.Errorf("the same site has two contexts:\n%s", text)
	}
	if text := m.read(".config/fanout/known_agents"); text != "10.0.0.9:7400 hq hq-a\n" {
		t.Errorf("known agents: %q", text)
	}

	m = aMachine(t)
	m.env = map[string]string{"HOME": ""}
	r := m.init("", "--site", "hq-a")
	if r.code != 0 || !slices.Equal(m.left(), []string{"etc"}) {
		t.Fatalf("without HOME: %+v, left %v", r, m.left())
	}
	contains(t, r.err, "no context for the new site", "neither XDG_CONFIG_HOME nor HOME is set", "--server unix:"+m.home+"/data/fanoutd.sock")
}

// TestInit_AsksNothing: on a terminal, --site means that all answers are in the flags.
func TestInit_AsksNothing(t *testing.T) {
	t.Parallel()
	_, url := startHarbor(t)
	m := aMachine(t)
	r := m.init("typed ahead\n", "--site", "hq-a", "--registry", url)
	if r.code != 0 || strings.Contains(r.err, "Account of the agent there") {
		t.Fatalf("%+v", r)
	}
	contains(t, r.err, "It needs a login.", "fanoutctl harbor setup")
}

// TestInit_Authority: after a mistake, the command uses the authority that it has made, or says how to get another one.
func TestInit_Authority(t *testing.T) {
	t.Parallel()
	m := aMachine(t)
	if r := m.init("", "--site", "hq-a", "--trust-domain", "one.example", "--data-dir", "/dev/null/x"); r.code != exitFailed || !strings.Contains(r.err, "must be a folder") {
		t.Fatalf("%+v", r)
	}
	r := m.init("", "--site", "hq-a", "--trust-domain", "two.example")
	if r.code != exitFailed {
		t.Fatalf("%+v", r)
	}
	contains(t, r.err, "is of trust domain one.example, not two.example")
	r2 := m.init("", "--site", "hq-a", "--print")
	contains(t, r2.out, "trustDomain: one.example")
	_, remove, found := strings.Cut(strings.TrimSpace(r.err), "you can remove it: ")
	if out, err := exec.CommandContext(t.Context(), "sh", "-c", remove).CombinedOutput(); !found || err != nil {
		t.Fatalf("%q: %v, %s", remove, err, out)
	}
	if r := m.init("", "--site", "hq-a", "--trust-domain", "two.example"); r.code != 0 {
		t.Errorf("%+v", r)
	}
	contains(t, m.read("etc/fanoutd.yaml"), "trustDomain: two.example")
}

// TestInit_CopiedCommand: the next command works as it is printed.
func TestInit_CopiedCommand(t *testing.T) {
	t.Parallel()
	m := aMachine(t)
	m.home = filepath.Join(m.home, "my site")
	if err := os.Mkdir(m.home, 0o700); err != nil {
		t.Fatal(err)
	}
	r := m.init("", "--site", "hq-a")
	command := fmt.Sprintf("fanoutd --config '%s/fanoutd.yaml'", m.dir())
	contains(t, r.out, "\n  "+command+"\n")
	contains(t, m.read("etc/fanoutd.yaml"), "\n# "+command+" --check\n")
	contains(t, m.init("", "--site", "hq-a").err, "run: "+command+"\n")
}
