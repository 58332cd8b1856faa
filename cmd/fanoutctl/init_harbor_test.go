package main

import (
	"encoding/pem"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// machineWithPassword returns a machine whose environment has the password of Harbor's administrator.
func machineWithPassword(t *testing.T) *newMachine {
	m := aMachine(t)
	m.env = map[string]string{harborPasswordVariable: harbortest.AdministratorPassword}
	return m
}

// startPrivateHarbor returns a Harbor with HTTPS, its address, and the file with its CA.
func startPrivateHarbor(t *testing.T) (h *harbortest.Harbor, url, caFile string) {
	h = harbortest.New(harbortest.Config{NoAccount: true})
	srv := httptest.NewUnstartedServer(h)
	srv.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError) // it complains of clients that don't trust it
	srv.StartTLS()
	t.Cleanup(h.Close)
	t.Cleanup(srv.Close)

	caFile = filepath.Join(t.TempDir(), "ca.crt")
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw})
	if err := os.WriteFile(caFile, ca, 0o600); err != nil {
		t.Fatal(err)
	}
	return h, srv.URL, caFile
}

// TestInit_HarborSetup: one command leaves nothing for "harbor setup" to do, and --print shows the same file.
func TestInit_HarborSetup(t *testing.T) {
	t.Parallel()
	h, url, caFile := startPrivateHarbor(t)
	h.SetProject("shop", harbortest.Project{})
	m := machineWithPassword(t)
	flags := []string{"--site", "hq-a", "--registry", url, "--registry-ca-file", caFile, "--harbor-setup"}

	printed := m.init("", append(flags, "--print")...)
	left, _ := os.ReadDir(m.home)
	if changed := changes(h); printed.code != 0 || len(changed) > 0 || len(left) > 0 {
		t.Fatalf("--print: %+v, changed %v, left %v", printed, changed, left)
	}

	r := m.init("", flags...)
	if r.code != 0 {
		t.Fatalf("%+v", r)
	}
	contains(t, r.out, "Robot account robot$fanout-hq-a: created.", "created in fanout, shop", "Created site hq-a")
	if strings.Contains(r.out+r.err, "fanoutctl harbor setup") {
		t.Errorf("the output asks for another setup: %+v", r)
	}
	if text := m.read("etc/fanoutd.yaml"); text != printed.out {
		t.Errorf("--print shows another file:\n%s\n%s", printed.out, text)
	}
	if m.read("etc/registry-password") != h.Password()+"\n" {
		t.Error("the site lacks the secret of its account")
	}

	// The address and the CA come from the configuration.
	if reportsChange(t, asAdministrator(t, "harbor", "setup", "--config", filepath.Join(m.dir(), "fanoutd.yaml"), "--write", "-o", "json")) {
		t.Error("harbor setup has found something to do")
	}

	m.env = nil
	if reportsChange(t, m.init("", append(flags, "--if-missing", "-o", "json")...)) {
		t.Error("the second run reports a change")
	}
}

// TestInit_HarborSetupRefused: each of these fails before anything is written, here or in Harbor.
func TestInit_HarborSetupRefused(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	_, untrusted, _ := startPrivateHarbor(t)
	readOnly, readOnlyURL := startHarbor(t)
	readOnly.Turn(func(k *harbortest.Knobs) { k.ReadOnly = true })
	plain, plainURL := startHarbor(t)
	plain.Turn(func(k *harbortest.Knobs) { k.Plain, k.Open = true, true })
	starting, startingURL := startHarbor(t)
	// Without its database, Harbor refuses each login.
	toRobots := func(r *http.Request) bool { return strings.HasSuffix(r.URL.Path, "/robots") }
	starting.AddFault(harbortest.Fault{Match: toRobots, Status: http.StatusUnauthorized})
	toAPI := func(r *http.Request) bool { return strings.HasPrefix(r.URL.Path, "/api/") }
	starting.AddFault(harbortest.Fault{Match: toAPI, Status: http.StatusInternalServerError})

	const right = harbortest.AdministratorPassword
	for _, tt := range []struct {
		name, password, flags, want string
		code                        int
	}{
		{"no password", "", "--registry " + url, "--harbor-password-file", exitUsage},
		{"a wrong password", "guess", "--registry " + url, `does not accept the login of "admin"`, exitFailed},
		{"another user", right, "--harbor-username bob --registry " + url, `"bob"`, exitFailed},
		{"Harbor is down", right, "--registry-type harbor --registry http://" + closedPort(t), "could not be asked", exitFailed},
		{"Harbor is starting", right, "--registry " + startingURL, "is starting", exitFailed},
		{"read-only", right, "--registry " + readOnlyURL, "read-only mode", exitFailed},
		{"a private CA", right, "--registry " + untrusted, "--registry-ca-file", exitFailed},
		{"HTTP without a scheme", right, "--registry " + strings.TrimPrefix(url, "http://"), "https://", exitFailed},
		{"another registry", right, "--registry " + plainURL, "is another registry", exitUsage},
		{"a witness", right, "--registry none", "witness", exitUsage},
		{"no registry", right, "", "needs the address of a Harbor", exitUsage},
		{"an account", right, "--registry-username u --registry " + url, "--registry-username", exitUsage},
		{"a login without the flag", right, "--harbor-setup=false --harbor-username admin", "needs --harbor-setup", exitUsage},
	} {
		m := aMachine(t)
		m.env = map[string]string{harborPasswordVariable: tt.password}
		r := m.init("", strings.Fields("--site hq-a --harbor-setup "+tt.flags)...)
		if r.code != tt.code || !strings.Contains(r.err, tt.want) {
			t.Errorf("%s: %+v", tt.name, r)
		}
		if left, err := os.ReadDir(m.home); err != nil || len(left) > 0 {
			t.Errorf("%s: left %v, %v", tt.name, left, err)
		}
	}
	if changed := changes(h); len(changed) > 0 {
		t.Errorf("Harbor was changed: %v", changed)
	}
}

// TestInit_HarborSetupContinues: a setup that has failed leaves no configuration, and the same command finishes it.
func TestInit_HarborSetupContinues(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	m := machineWithPassword(t)
	flags := []string{"--site", "hq-a", "--registry", url, "--harbor-setup"}

	createsWebhook := func(r *http.Request) bool {
		return r.Method == http.MethodPost && strings.HasSuffix(r.URL.Path, "/webhook/policies")
	}
	repair := h.AddFault(harbortest.Fault{Match: createsWebhook, Status: http.StatusBadRequest})
	r := m.init("", flags...)
	if _, err := os.Stat(filepath.Join(m.dir(), "fanoutd.yaml")); r.code != exitFailed || err == nil {
		t.Fatalf("%+v, %v", r, err)
	}
	contains(t, r.err, "allow_private_network_access", "The same command continues")

	repair()
	r = m.init("", flags...)
	if r.code != 0 || len(h.Webhooks("fanout")) != 1 || m.read("etc/registry-password") != h.Password()+"\n" {
		t.Fatalf("%+v", r)
	}
	contains(t, r.out, "robot$fanout-hq-a: unchanged")
}

// TestInit_HarborSetupLater: the password alone sets up nothing. The flag later completes the site.
func TestInit_HarborSetupLater(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	m := machineWithPassword(t)
	flags := []string{"--site", "hq-a", "--registry", url, "--if-missing"}

	r := m.init("", flags...)
	if r.code != 0 || len(h.Accounts()) > 0 {
		t.Fatalf("%+v, accounts %v", r, h.Accounts())
	}
	contains(t, r.out, "has no account at Harbor yet", "fanoutctl harbor setup --url "+url)

	if !reportsChange(t, m.init("", slices.Concat(flags, []string{"--harbor-setup", "-o", "json"})...)) {
		t.Error("the run with the flag reports no change")
	}
	contains(t, m.read("etc/fanoutd.yaml"), "username: robot$fanout-hq-a\n", "/hooks/harbor\n")
}

// TestInit_OffersHarborSetup: on a terminal, Enter accepts the offer and the usual administrator.
func TestInit_OffersHarborSetup(t *testing.T) {
	t.Parallel()
	_, url, caFile := startPrivateHarbor(t)
	m := aMachine(t)
	r := m.init("hq-a\n\n" + url + "\n" + caFile + "\n\n\n" + harbortest.AdministratorPassword + "\n")
	if r.code != 0 {
		t.Fatalf("%+v", r)
	}
	contains(t, r.err, "Password of admin at "+url)
	contains(t, m.read("etc/fanoutd.yaml"), "username: robot$fanout-hq-a\n", "caFile: "+caFile+"\n")
}

// TestInit_UntrustedHarbor: a script may add the CA afterwards, so the site is created. Both runs name the repair.
func TestInit_UntrustedHarbor(t *testing.T) {
	t.Parallel()
	_, url, caFile := startPrivateHarbor(t)
	m := aMachine(t)
	repair := []string{"harbor", "setup", "--url", url, "--config", filepath.Join(m.dir(), "fanoutd.yaml"), "--write", "--ca-file"}

	r := m.init("", "--site", "hq-a", "--registry", url)
	if r.code != 0 {
		t.Fatalf("%+v", r)
	}
	contains(t, r.err, "--registry-ca-file", strings.Join(repair, " ")+" FILE")

	repair = append(repair, caFile)
	contains(t, m.init("", "--site", "hq-a", "--registry", url, "--registry-ca-file", caFile).err, strings.Join(repair, " "))
	if r := asAdministrator(t, repair...); r.code != 0 {
		t.Fatalf("%+v", r)
	}
	contains(t, m.read("etc/fanoutd.yaml"), "type: harbor\n")
}
