package service

import (
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"testing"
)

// TestSystemd runs a service with a systemctl and a useradd that only note their calls.
func TestSystemd(t *testing.T) { // sets PATH
	if _, err := user.Lookup(serviceUser); err == nil {
		t.Skipf("this machine has an account %s", serviceUser)
	}
	dir := t.TempDir()
	calls := filepath.Join(dir, "calls")
	for _, name := range []string{"systemctl", "useradd"} {
		script := "#!/bin/sh\necho " + name + " \"$@\" >>" + calls + "\n[ \"$1\" = is-active ] && { [ $(grep -c is-active " + calls + ") = 1 ] && echo activating || echo failed; exit 3; }\n[ \"$1\" != broken ]\n"
		if err := os.WriteFile(filepath.Join(dir, name), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	s := &Systemd{UnitDir: t.TempDir(), ProgramDirs: []string{filepath.Join(dir, "none"), dir}}
	if got, ready := s.StartCommand(); ready || !strings.HasPrefix(got, "install -t "+s.ProgramDirs[0]+" /") || !strings.HasSuffix(got, "/fanoutd && systemctl enable --now fanoutd") {
		t.Errorf("without the program: %v, %s", ready, got)
	}
	if err := os.WriteFile(filepath.Join(dir, Name), nil, 0o755); err != nil {
		t.Fatal(err)
	}
	if got, ready := s.StartCommand(); !ready || got != "systemctl enable --now fanoutd" {
		t.Errorf("with the program: %v, %s", ready, got)
	}
	// Only the real useradd makes an account.
	if err := s.Install(t.Context(), dir, DataDir); err == nil || !strings.Contains(err.Error(), serviceUser) {
		t.Errorf("without an account: %v", err)
	}
	if err := s.Start(t.Context()); err != nil {
		t.Error(err)
	}
	if got := s.State(t.Context()); got != "failed" {
		t.Errorf("the state is %q", got)
	}
	text, err := os.ReadFile(calls)
	want := "useradd --system --user-group --home-dir /var/lib/fanoutd --no-create-home --shell /usr/sbin/nologin fanout\n" +
		"systemctl enable fanoutd\nsystemctl start --no-block fanoutd\nsystemctl is-active fanoutd\nsystemctl is-active fanoutd\n"
	if err != nil || string(text) != want {
		t.Errorf("called %s, %v; want %s", text, err, want)
	}
	if err := runCommand(t.Context(), "systemctl", "broken"); err == nil || !strings.Contains(err.Error(), "systemctl broken: exit status 1") {
		t.Errorf("a command that fails: %v", err)
	}
}
