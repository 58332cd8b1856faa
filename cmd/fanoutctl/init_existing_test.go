package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// reportsChange returns "changed" of a command that has succeeded.
func reportsChange(t *testing.T, r result) bool {
	t.Helper()
	var doc struct{ Changed *bool }
	if err := json.Unmarshal([]byte(r.out), &doc); r.code != 0 || err != nil || doc.Changed == nil {
		t.Fatalf("%+v: %v", r, err)
	}
	return *doc.Changed
}

func (m *newMachine) write(name, text string) string {
	m.t.Helper()
	file := filepath.Join(m.home, name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		m.t.Fatal(err)
	}
	return file
}

// TestInit_IfMissing: the same command succeeds again, and each other value is refused with its flag.
func TestInit_IfMissing(t *testing.T) {
	t.Parallel()
	m := aMachine(t)
	flags := []string{"--site", "hq-a", "--registry-host", "HQ.example.com", "--user", "alice", "--if-missing", "-o", "json",
		"--settings", m.write("settings", "publish: {exclude: [tmp/**]}\nholds: {duration: 48h}")}
	if !reportsChange(t, m.init("", flags...)) {
		t.Error("the first run reports no change")
	}
	state := func() string { return m.read("etc/fanoutd.yaml") + m.read("etc/tls.crt") + m.read("etc/htpasswd") }
	before := state()
	if reportsChange(t, m.init("", flags...)) {
		t.Error("the second run reports a change")
	}
	for _, other := range [][]string{
		{"--site", "hq-b"}, {"--group", "main"}, {"--host", "127.0.0.1"}, {"--data-dir", m.home}, {"--user", "bob"},
		{"--trust-domain", "example.com"}, {"--registry", "127.0.0.1:1"}, {"--registry-type", "none"},
		{"--registry-host", "new.example.com"}, {"--registry-username", "u"},
		{"--registry-password-file", m.write("password", "x")}, {"--settings", m.write("other", "publish: {exclude: []}")},
	} {
		r := m.init("", slices.Concat(flags, other)...)
		if r.code != exitFailed || !strings.Contains(r.err, "not overwritten: "+other[0]+" ") {
			t.Errorf("%s: %+v", other, r)
		}
	}
	if state() != before {
		t.Error("a later run has changed the files")
	}
}

// TestInit_RepeatedWithHarbor runs a script twice. What "harbor setup" has written does not disturb the second "init".
func TestInit_RepeatedWithHarbor(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	m := aMachine(t)
	setup := func(want bool, flags ...string) {
		t.Helper()
		command := []string{"harbor", "setup", "--url", url, "--config", filepath.Join(m.dir(), "fanoutd.yaml"), "-o", "json"}
		if r := asAdministrator(t, append(command, flags...)...); reportsChange(t, r) != want {
			t.Errorf("%s: changed is not %t: %s", flags, want, r.out)
		}
	}
	password := m.write("first-login", harbortest.AdministratorPassword)
	for _, first := range []bool{true, false} {
		r := m.init("", "--site", "hq-a", "--registry", strings.TrimPrefix(url, "http://"), "--if-missing", "-o", "json",
			"--registry-username", "admin", "--registry-password-file", password)
		if reportsChange(t, r) != first {
			t.Errorf("changed is not %t: %s", first, r.out)
		}
		setup(first)
		setup(first, "--write", "--dry-run")
		setup(first, "--write")
	}
	h.SetProject("later", harbortest.Project{})
	setup(true)
	setup(true, "--remove")
	setup(false, "--remove")
}
