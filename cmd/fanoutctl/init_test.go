package main

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// newMachine is a machine without fanout, at a loopback address of its own.
type newMachine struct {
	t          *testing.T
	host, home string
	env        map[string]string // instead of the usual values
}

func (m *newMachine) dir() string { return filepath.Join(m.home, "etc") }

// init runs the command with a user who types, or without a terminal if typed is "".
func (m *newMachine) init(typed string, args ...string) result {
	m.t.Helper()
	out, errs := newLocked(), newLocked()
	a := newApp(strings.NewReader(typed), out, errs, func(k string) string {
		if value, set := m.env[k]; set {
			return value
		}
		return map[string]string{"HOME": m.home, "USER": "alice"}[k]
	})
	a.canAsk = typed != ""
	args = append([]string{"init", "--host", m.host, "--dir", m.dir(), "--data-dir", filepath.Join(m.home, "data")}, args...)
	return result{a.run(m.t.Context(), args), out.String(), errs.String()}
}

func (m *newMachine) read(name string) string {
	m.t.Helper()
	text, err := os.ReadFile(filepath.Join(m.home, name))
	if err != nil {
		m.t.Fatal(err)
	}
	return string(text)
}

func aMachine(t *testing.T) *newMachine {
	t.Helper()
	return &newMachine{t: t, host: fmt.Sprintf("127.%d.%d.%d", 1+rand.IntN(250), 1+rand.IntN(250), 1+rand.IntN(250)), home: t.TempDir()}
}

func contains(t *testing.T, text string, words ...string) {
	t.Helper()
	for _, w := range words {
		if !strings.Contains(text, w) {
			t.Errorf("no %q in:\n%s", w, text)
		}
	}
}

func TestInit_Flags(t *testing.T) {
	t.Parallel()
	m := aMachine(t)
	if r := m.init(""); r.code != exitUsage || !strings.Contains(r.err, "--site") {
		t.Errorf("without a terminal and a name: %+v", r)
	}
	r := m.init("", "--site", "hq-a", "--registry", "embedded", "--print")
	if r.code != 0 || r.err != "" {
		t.Errorf("--print: %+v", r)
	}
	contains(t, r.out, "site: hq-a\n", "group: hq\n", "type: embedded", m.host+":7400")
	if left, err := os.ReadDir(m.home); err != nil || len(left) != 0 {
		t.Errorf("--print left %v, %v", left, err)
	}
	if r := m.init("", "--site", "hq-a", "--group", "hq/gd"); r.code != exitUsage || !strings.Contains(r.err, "not headquarters") {
		t.Errorf("another group: %+v", r)
	}
	created := m.init("", "--site", "hq-a")
	if created.code != 0 {
		t.Fatalf("%+v", created)
	}
	contains(t, created.out, "fanoutd --config "+m.dir()+"/fanoutd.yaml", "docker push "+m.host+":5000/team/app:1", "fanoutctl token create --group hq/NAME")
	if text := m.read("etc/fanoutd.yaml"); text != r.out {
		t.Errorf("--print shows another file:\n%s\n%s", r.out, text)
	}
	if r := m.init("", "--site", "hq-a"); r.code != exitFailed || !strings.Contains(r.err, "not overwritten") {
		t.Errorf("again: %+v", r)
	}
}

// TestInit_TakenPorts: the configuration, the context and the next steps name the ports that are free.
func TestInit_TakenPorts(t *testing.T) {
	t.Parallel()
	m := aMachine(t)
	for _, port := range []string{"7402", "5000"} {
		l, err := net.Listen("tcp", net.JoinHostPort(m.host, port))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
	}
	r := m.init("", "--site", "hq-a")
	if r.code != 0 {
		t.Fatalf("%+v", r)
	}
	contains(t, r.err, "is taken, so the agent uses 7410, 7411 and 7412", "Port 5000 is taken")
	contains(t, r.out, "docker push "+m.host+":5001/")
	contains(t, m.read("etc/fanoutd.yaml"), m.host+":7410", m.host+":7411", m.host+":7412", m.host+":5001")
	contains(t, m.read(".config/fanout/config.yaml"), "server: "+m.host+":7410")
}

// TestInit_Harbor answers the questions for a Harbor: a wrong name, the default group, and a login that is right the
// second time.
func TestInit_Harbor(t *testing.T) {
	t.Parallel()
	h := harbortest.New(harbortest.Config{})
	s := httptest.NewServer(h)
	t.Cleanup(func() { h.Close(); s.Close() })
	address := strings.TrimPrefix(s.URL, "http://")
	m := aMachine(t)
	r := m.init("HQ A\nhq-a\n\n" + address + "\nno\n" + h.Username() + "\nguess\n\n" + h.Password() + "\n")
	if r.code != 0 {
		t.Fatalf("%+v", r)
	}
	contains(t, r.err, `"HQ A" is not a valid name`, "Found a Harbor at "+s.URL+". It needs a login.", "It refuses the login", "The login of "+h.Username()+" works.")
	contains(t, r.out, "docker push "+address+"/library/app:1", "fanoutctl where library/app:1")
	file := filepath.Join(m.dir(), "registry-password")
	contains(t, m.read("etc/fanoutd.yaml"), "site: hq-a\n", "group: hq\n", "type: harbor", "url: "+s.URL, "username: "+h.Username(), "passwordFile: "+file)
	if fi, err := os.Stat(file); err != nil || fi.Mode().Perm() != 0o600 || m.read("etc/registry-password") != h.Password()+"\n" {
		t.Errorf("the password: %v, %v", fi, err)
	}
}

// TestInit_HarborLater: who has no account for the agent is told to press Enter, and "harbor setup" creates it. It also does
// so for who gave their own account, and leaves the file with its password, which the agent uses until then.
func TestInit_HarborLater(t *testing.T) {
	t.Parallel()
	h, url := startHarbor(t)
	m := aMachine(t)
	file := filepath.Join(m.dir(), "fanoutd.yaml")
	command := []string{"harbor", "setup", "--url", url, "--config", file, "--write"}
	r := m.init("hq-a\n\n" + url + "\nno\n\n")
	if r.code != 0 {
		t.Fatalf("%+v", r)
	}
	hint, _, _ := strings.Cut(r.err, "Account of the agent there")
	contains(t, hint, "Press Enter", "fanoutctl harbor setup")
	contains(t, r.err, "fanoutctl "+strings.Join(command, " "))
	if r := asAdministrator(t, command...); r.code != 0 || m.read("etc/registry-password") != h.Password()+"\n" {
		t.Fatalf("%+v", r)
	}

	h, url = startHarbor(t)
	command[3], m.home = url, t.TempDir()
	file = filepath.Join(m.dir(), "fanoutd.yaml")
	command[5] = file
	const admin, password = harbortest.Administrator, harbortest.AdministratorPassword
	if r := m.init("hq-a\n\n" + url + "\nno\n" + admin + "\n" + password + "\n"); r.code != 0 {
		t.Fatalf("%+v", r)
	}
	contains(t, m.read("etc/fanoutd.yaml"), "username: "+admin+"\n")
	for _, change := range []string{"created", "unchanged"} { // without --write
		r := asAdministrator(t, command[:6]...)
		if r.code != 0 || m.read("etc/robot-password") != h.Password()+"\n" || m.read("etc/registry-password") != password+"\n" {
			t.Fatalf("%+v", r)
		}
		contains(t, r.out, "Robot account robot$fanout-hq-a: "+change, "  passwordFile: "+m.dir()+"/robot-password\n", "no longer needs "+m.dir()+"/registry-password")
	}
	for _, want := range []string{"This was set in " + file, "needs no change"} {
		r := asAdministrator(t, command...)
		if r.code != 0 {
			t.Fatalf("%+v", r)
		}
		contains(t, r.out, want)
		contains(t, m.read("etc/fanoutd.yaml"), "username: robot$fanout-hq-a\n", "passwordFile: "+m.dir()+"/robot-password\n")
	}
}

// TestInit_NothingLeft: an unfinished answer leaves nothing, and so does a registry that is no address.
func TestInit_NothingLeft(t *testing.T) {
	t.Parallel()
	m := aMachine(t)
	if r := m.init("hq-a\n\nhttps://harbor.example.com/harbor/projects\n"); r.code != exitFailed || !strings.Contains(r.err, "write only its host") {
		t.Errorf("%+v", r)
	}
	if left, err := os.ReadDir(m.home); err != nil || len(left) != 0 {
		t.Errorf("left %v, %v", left, err)
	}
}

// TestInit_RegistryDown: the site can be created while its registry does not answer.
func TestInit_RegistryDown(t *testing.T) {
	t.Parallel()
	m, address := aMachine(t), closedPort(t)
	r := m.init("", "--site", "hq-a", "--registry", "http://"+address, "--registry-username", "fanout", "--registry-password-file", filepath.Join(m.home, "later"))
	if r.code != 0 {
		t.Fatalf("%+v", r)
	}
	contains(t, r.err, "The registry at http://"+address+" could not be asked", "set registry.type to harbor")
	contains(t, m.read("etc/fanoutd.yaml"), "type: oci", "url: http://"+address, "username: fanout")
}

func TestSiteNameOf(t *testing.T) {
	t.Parallel()
	for host, want := range map[string]string{"HQ_Reg-1.example.com": "hq-reg-1", "localhost": "hq-a", "": "hq-a", "北京": "hq-a", "x.y": "x"} {
		if got := siteNameOf(host, nil); got != want {
			t.Errorf("%s: got %s, want %s", host, got, want)
		}
	}
}
