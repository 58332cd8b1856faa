package integration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// enterHost takes the place of ssh. Its last arguments are the host, which is the ID of a process there, and a command.
// That command finds notingProgram first.
const enterHost = `#!/bin/sh
shift $(($# - 2))
test -e /proc/$1 || exit 255
exec nsenter -t $1 -m -u -n -p -i env -i HOME=/root USER=root PATH=/root/bin:/usr/sbin:/usr/bin:/sbin:/bin sh -c "$2"
`

// notingProgram notes what ps would show of a program.
const notingProgram = `#!/bin/sh
echo "$0 $*" >>/root/commands
exec /usr/bin/${0##*/} "$@"
`

// inventory lists the city before its parent, and headquarters in the middle.
const inventory = `fanout:
  vars: {ansible_user: root, ansible_python_interpreter: /usr/bin/python3, fanout_wait_seconds: 120}
  hosts:
    sz-a: {fanout_group: hq/gd/sz, fanout_registry: %q, fanout_harbor_password: %q}
    hq-a: {fanout_group: hq, fanout_registry_host: hq-a.example.com}
    hq-b: {fanout_group: hq, fanout_registry_host: hq-b.example.com}
    hq-c: {fanout_group: hq, fanout_registry: none}
    gd-a: {fanout_group: hq/gd, fanout_data_dir: /srv/fanout, fanout_settings: {labels: {tier: province}}}
`

// fleet is the hosts of an inventory.
type fleet struct {
	t     *testing.T
	dir   string
	dist  string   // has the package
	sites []string // in the order of the inventory
	hosts map[string]*host
}

// newFleet starts the hosts. The caller writes inventory.yml.
func newFleet(t *testing.T, sites ...string) *fleet {
	for _, program := range []string{"ansible-playbook", "dpkg-deb", "/lib/systemd/systemd"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("the playbooks need %s", program)
		}
	}
	net := newCable(t)
	f := &fleet{t: t, dir: t.TempDir(), dist: quickPackage(t, "1"), sites: sites, hosts: map[string]*host{}}
	for _, name := range f.sites {
		h := net.systemdHost(name)
		h.appendFile("root/bin/fanoutd", notingProgram)
		h.appendFile("root/bin/fanoutctl", notingProgram)
		h.run("chmod -R +x /root/bin")
		f.hosts[name] = h
		f.setAddress(name, h.pid)
	}
	f.write("ssh", enterHost, 0o700)
	return f
}

func (f *fleet) write(name, text string, mode os.FileMode) {
	f.t.Helper()
	file := filepath.Join(f.dir, name)
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		f.t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), mode); err != nil {
		f.t.Fatal(err)
	}
}

// setAddress tells Ansible where a host is. With the process 0 it is unreachable.
func (f *fleet) setAddress(name string, pid int) {
	f.write("host_vars/"+name+".yml", fmt.Sprintf("ansible_host: '%d'", pid), 0o600)
}

// try runs a playbook with its flags, and returns its output.
func (f *fleet) try(line string) (string, error) {
	args := append(strings.Fields(line), "-i", filepath.Join(f.dir, "inventory.yml"), "-e", "fanout_dist="+f.dist)
	cmd := exec.CommandContext(f.t.Context(), "ansible-playbook", args...)
	cmd.Dir = filepath.Join("..", "deploy", "ansible")
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + f.dir, "LC_ALL=C.UTF-8",
		"ANSIBLE_SSH_EXECUTABLE=" + filepath.Join(f.dir, "ssh"), "ANSIBLE_SSH_TRANSFER_METHOD=piped"}
	out, err := cmd.CombinedOutput()
	_, recap, _ := strings.Cut(string(out), "PLAY RECAP")
	f.t.Log(line, recap)
	return string(out), err
}

func (f *fleet) play(line string) string {
	f.t.Helper()
	out, err := f.try(line)
	if err != nil {
		f.t.Fatalf("%s: %v\n%s", line, err, out)
	}
	return out
}

// stops checks that a playbook fails for a reason.
func (f *fleet) stops(line, reason string) {
	f.t.Helper()
	if out, err := f.try(line); err == nil || !strings.Contains(out, reason) {
		f.t.Fatalf("%s: got %v, want a failure with %q\n%s", line, err, reason, out)
	}
}

// everywhere returns what a line prints on all hosts.
func (f *fleet) everywhere(line string) (out string) {
	for _, name := range f.sites {
		out += f.hosts[name].run(line)
	}
	return out
}

// changesNothing checks what a playbook reports, and that the agents and their files stay the same.
func (f *fleet) changesNothing(line string) {
	f.t.Helper()
	const state = `sh -c "systemctl show -p InvocationID fanoutd; sha256sum /etc/fanout/*.yaml /etc/fanout/tls.*"`
	before := f.everywhere(state)
	if out := f.play(line); strings.Count(out, "changed=0 ") != len(f.sites) {
		f.t.Errorf("%s reports changes:\n%s", line, out)
	}
	if after := f.everywhere(state); after != before {
		f.t.Errorf("%s has changed\n%s\nto\n%s", line, before, after)
	}
}

// hasVersions checks the packages, in the order of the inventory.
func (f *fleet) hasVersions(want string) {
	f.t.Helper()
	var got []string
	for _, name := range f.sites {
		got = append(got, f.hosts[name].packageVersion())
	}
	if strings.Join(got, " ") != want {
		f.t.Fatalf("%s have the versions %s, want %s", f.sites, got, want)
	}
}

// keptSecrets looks for tokens and passwords in Ansible's output, in the journals, and in the arguments of the programs.
func (f *fleet) keptSecrets(output string) {
	f.t.Helper()
	text := output + f.everywhere("journalctl --output=export") + f.everywhere("cat /root/commands")
	if err := checkContains(text, "Invoked with", "--token-file -"); err != nil {
		f.t.Error("the journals or the arguments were not recorded")
	}
	robot := strings.TrimSpace(f.hosts["sz-a"].run("cat /etc/fanout/registry-password"))
	for _, password := range []string{harbortest.AdministratorPassword, robot} {
		if strings.Contains(text, password) {
			f.t.Errorf("the password %s is visible", password)
		}
	}
	tokens := f.hosts["hq-a"].run("fanoutctl token list")
	if err := checkContains(tokens, "hq-b", "sz-a"); err != nil {
		f.t.Error(err)
	}
	for _, word := range regexp.MustCompile(`[0-9a-f]{32}`).FindAllString(text, -1) {
		if strings.Contains(tokens, join.TokenID(join.Token(word).Key())) {
			f.t.Errorf("the token %s is visible", word)
		}
	}
}

// TestAnsible_Long runs the playbooks against hosts with the real systemd and dpkg. nsenter takes the place of ssh.
func TestAnsible_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	f := newFleet(t, "sz-a", "hq-a", "hq-b", "hq-c", "gd-a")
	f.write("inventory.yml", fmt.Sprintf(inventory, f.hosts["sz-a"].serveEmptyHarbor(), harbortest.AdministratorPassword), 0o600)
	first, second := f.hosts["hq-a"], f.hosts["hq-b"]
	synced := func() { second.waitOutput("fanoutctl tree", "3 groups, 5 sites: 4 synced") } // and the witness

	f.keptSecrets(f.play("install.yml -vvv --diff"))
	synced()
	f.changesNothing("install.yml")
	f.stops("install.yml --limit gd-a -e fanout_registry=none", "but the site has embedded")
	f.stops("install.yml --limit sz-a -e fanout_harbor_password=wrong", `"msg": "Error: `)

	// The commands themselves start a service that was stopped, and report that once.
	for _, command := range []string{"fanoutctl init", "fanoutd join --service"} {
		first.run("systemctl stop fanoutd")
		for _, want := range []string{`"changed": true`, `"changed": false`} {
			if err := checkContains(first.run(command+" --site hq-a --group hq --if-missing -o json"), want); err != nil {
				t.Error(err)
			}
			first.waitOutput("fanoutd --config /etc/fanout/fanoutd.yaml --ready", "ready")
		}
	}

	// The first machine loses its disk. It joins again, and creates no second fabric even if the others are unreachable.
	first.run(`sh -ec "dpkg --purge fanout; rm -r /etc/fanout /var/lib/fanoutd /root/.config"`)
	f.setAddress("hq-b", 0)
	f.setAddress("hq-c", 0)
	f.stops("install.yml --limit hq-a", "No member of headquarters is ready")
	f.setAddress("hq-c", f.hosts["hq-c"].pid)
	f.play("install.yml --limit hq-a")
	f.setAddress("hq-b", second.pid)
	synced()

	// A fault in the last site's configuration stops the upgrade before the first site.
	older := f.dist
	f.dist = quickPackage(t, "2")
	f.hosts["gd-a"].appendFile("etc/fanout/fanoutd.yaml", "misspelled: true\n")
	f.stops("upgrade.yml", "misspelled")
	f.hasVersions("1 1 1 1 1")
	f.hosts["gd-a"].run("sed -i /misspelled/d /etc/fanout/fanoutd.yaml")
	first.run("tar -tf /var/backups/fanout/before-2.tar")

	// A member does not come back. No later member is touched, even if the next run leaves that one out.
	f.play("upgrade.yml --limit sz-a,hq-a")
	const fault = "etc/systemd/system/fanoutd.service.d/fault.conf"
	second.appendFile(fault, "[Service]\nExecStartPre=/bin/false\n")
	f.write("host_vars/hq-b.yml", fmt.Sprintf("{ansible_host: '%d', fanout_wait_seconds: 30}", second.pid), 0o600)
	f.stops("upgrade.yml", "the agent does not answer")
	f.stops("upgrade.yml --limit hq-c -e fanout_wait_seconds=2", "the agent does not answer")
	f.setAddress("hq-b", 0)
	f.stops("upgrade.yml --limit hq-c,gd-a", `unreachable or not ready: hq-c"`)
	f.hasVersions("2 2 2 1 2")

	f.setAddress("hq-b", second.pid)
	second.run(`sh -ec "rm /` + fault + `; systemctl daemon-reload"`)
	f.play("upgrade.yml")
	f.changesNothing("upgrade.yml")
	f.dist = older
	f.stops("upgrade.yml --limit gd-a", "which is newer than 1")
	f.hasVersions("2 2 2 2 2")
	synced()
}
