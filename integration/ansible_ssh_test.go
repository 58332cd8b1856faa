package integration

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// standInScript makes a small package of the version $1 in the directory $2. Its "fanoutd --ready" exits with $3.
// TestAnsible_Long has the real agents, which cost far more.
const standInScript = `
cd $2
mkdir -p root/usr/bin root/DEBIAN
cat >root/usr/bin/fanoutd <<EOF
#!/bin/sh
case "\$*" in
*--ready) exit $3 ;;
--version) echo fanoutd $1 ;;
esac
EOF
cat >root/usr/bin/fanoutctl <<EOF
#!/bin/sh
echo '{"server": {"version": "$1"}}'
EOF
cat >root/DEBIAN/postinst <<EOF
#!/bin/sh
printf $1 >>/root/installs
if [ -e /root/cut-link ]; then ip link set eth0 down; fi
EOF
chmod -R 755 root
printf 'Package: fanout\nVersion: %s\nArchitecture: %s\nMaintainer: test\nDescription: test\n' \
	$1 $(dpkg --print-architecture) >root/DEBIAN/control
rm -f *.deb
dpkg-deb -Znone --build root .
`

// sshInventory has SSH arguments without which no site is reachable. The other sites get their port from the command line.
const sshInventory = `fanout:
  vars:
    ansible_user: admin
    ansible_python_interpreter: /usr/bin/python3
    ansible_ssh_common_args: -o ProxyJump=admin@10.99.0.2 -o ServerAliveCountMax=1
    fanout_dist: /root
    fanout_wait_seconds: 60
  hosts:
    hn-a: {ansible_host: 10.99.0.3, fanout_group: hq/hn, ansible_ssh_extra_args: -o Port=2201}
    hq-a: {ansible_host: 10.99.0.4, fanout_group: hq}
    hq-b: {ansible_host: 10.99.0.5, fanout_group: hq}
    gd-a: {ansible_host: 10.99.0.6, fanout_group: hq/gd}
    gd-b: {ansible_host: 10.99.0.7, fanout_group: hq/gd}
    sz-a: {ansible_host: 10.99.0.8, fanout_group: hq/gd/sz}
    fs-a: {ansible_host: 10.99.0.9, fanout_group: hq/gd/fs}
`

const sshFlags = " -i inventory.yml --timeout 20 --ssh-extra-args='-o Port=2200' "

const sshdConfig = `Port %d
AllowUsers admin@%s
HostKey /root/host-key
PasswordAuthentication no
Subsystem sftp internal-sftp
`

// sshFleet is the sites of sshInventory, behind a jump host. They and Ansible's host have a network of their own.
type sshFleet struct {
	t       *testing.T
	control *host
	sites   []string
	hosts   map[string]*host
}

// newSSHFleet starts the hosts. The sites have version 1.
func newSSHFleet(t *testing.T) *sshFleet {
	for _, program := range []string{"ansible-playbook", "dpkg-deb", "/lib/systemd/systemd", "ssh", "sshd", "sudo"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("this test needs %s", program)
		}
	}
	net := newCable(t)
	control := net.host("control")
	control.appendFile("etc/passwd", "root:x:0:0::/root:/bin/sh\n")
	control.appendFile("root/.ssh/config", "StrictHostKeyChecking accept-new\nKexAlgorithms curve25519-sha256\n")
	control.appendFile("root/inventory.yml", sshInventory)
	control.appendFile("root/package.sh", standInScript)
	control.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")
	if err := os.CopyFS(filepath.Join(control.dir, "root/playbooks"), os.DirFS("../deploy/ansible")); err != nil {
		t.Fatal(err)
	}

	f := &sshFleet{t: t, control: control, hosts: map[string]*host{},
		sites: []string{"hn-a", "hq-a", "hq-b", "gd-a", "gd-b", "sz-a", "fs-a"}}
	f.serveSSH(net.systemdHost("jump"), 22, "10.99.0.1")
	f.offer(1, true)
	for _, name := range f.sites {
		h := net.systemdHost(name)
		port := 2200
		if name == "hn-a" {
			port = 2201
		}
		f.serveSSH(h, port, "10.99.0.2")
		h.appendFile("root/fanout.deb", control.run("cat fanout_1_*.deb"))
		h.run("dpkg --install fanout.deb")
		f.hosts[name] = h
	}
	return f
}

// serveSSH starts sshd in the namespaces of a host. The user admin may log in from one address, and may use sudo.
func (f *sshFleet) serveSSH(h *host, port int, from string) {
	f.t.Helper()
	file, err := exec.LookPath("sshd")
	if err != nil {
		f.t.Fatal(err)
	}
	program, err := os.ReadFile(file) // The host may not see that directory.
	if err != nil {
		f.t.Fatal(err)
	}
	h.appendFile("root/sshd", string(program))
	h.appendFile("root/sshd_config", fmt.Sprintf(sshdConfig, port, from))
	h.appendFile("etc/sudoers", "admin ALL=(ALL) NOPASSWD: ALL\n")
	h.appendFile("home/admin/.ssh/authorized_keys", f.control.run("cat .ssh/id_ed25519.pub"))
	h.run(`sh -ec "
		id sshd || useradd --system sshd
		id admin || useradd --no-user-group --password '*' admin
		chown -R admin /home/admin
		ssh-keygen -q -t ed25519 -N '' -f host-key
		mkdir /run/sshd
		chmod +x sshd
		/root/sshd -f /root/sshd_config"`)
	h.waitOutput("ss -ltn", fmt.Sprintf(":%d ", port))
}

// offer replaces the package that the playbook finds.
func (f *sshFleet) offer(version int, becomesReady bool) {
	f.t.Helper()
	status := 1
	if becomesReady {
		status = 0
	}
	f.control.run(fmt.Sprintf("sh -e package.sh %d /root %d", version, status))
}

// upgrade runs the playbook from outside its directory, checks lines of its report, and returns how it has exited.
func (f *sshFleet) upgrade(flags string, report ...string) error {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.t.Context(), 10*time.Minute)
	defer cancel()
	cmd := f.control.command(ctx, "env LC_ALL=C.UTF-8 ansible-playbook playbooks/upgrade.yml"+sshFlags+flags)
	cmd.WaitDelay = waitLimit
	out, exit := cmd.CombinedOutput()
	for _, line := range report {
		if !strings.Contains(string(out), line+`"`) {
			f.t.Fatalf("the playbook (%v) does not report %q:\n%s", exit, line, out)
		}
	}
	_, result, _ := strings.Cut(string(out), "TASK [Report the result]")
	f.t.Log(result)
	return exit
}

// requireUnfinished is upgrade for a run that must exit with an error.
func (f *sshFleet) requireUnfinished(flags string, report ...string) {
	f.t.Helper()
	if err := f.upgrade(flags, report...); err == nil {
		f.t.Fatal("the playbook has exited with 0")
	}
}

// requireInstalls checks all versions that each site has installed so far. Each digit is one install.
func (f *sshFleet) requireInstalls(want string) {
	f.t.Helper()
	var got []string
	for _, name := range f.sites {
		got = append(got, name+":"+f.hosts[name].run("cat installs"))
	}
	if strings.Join(got, " ") != want {
		f.t.Fatalf("the installs are %s, want %s", got, want)
	}
}

// TestAnsibleOverSSH_Long upgrades sites through a jump host, with the real OpenSSH, sudo and dpkg.
func TestAnsibleOverSSH_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	f := newSSHFleet(t)
	hn, gd := f.hosts["hn-a"], f.hosts["gd-a"]

	// This leaves a connection without a keepalive open. The playbook would hang below if it used that.
	f.control.run("env LC_ALL=C.UTF-8 ansible gd-a -m raw -a true" + sshFlags)

	// A bad package gets to three reachable sites of different groups, and a second run gives it to no other.
	f.offer(2, false)
	hn.run("ip link set eth0 down")
	f.requireUnfinished("-e wait_retries=1", "Failed: fs-a, gd-a, sz-a", "Unreachable: hn-a", "stopped: gd-b, hq-a, hq-b")
	f.requireUnfinished("-e wait_retries=1 --limit gd-a,hq-a", "Failed: gd-a", "stopped: hq-a")
	// A member outside of --limit holds its group, and a first batch without a success ends the run.
	f.requireUnfinished(`--limit gd-b,hq-a -e "{wait_retries: 1, fanout_batch_sizes: [1]}"`, "not ready: gd-b", "stopped: hq-a")
	f.requireInstalls("hn-a:1 hq-a:1 hq-b:1 gd-a:12 gd-b:1 sz-a:12 fs-a:12")

	// Two links die silently under open connections: one while Ansible waits for sudo, and one during the install.
	f.offer(3, true)
	hn.run("ip link set eth0 up")
	hn.appendFile("home/admin/.ssh/rc", "rm -f .ssh/rc; sudo ip link set eth0 down\n")
	gd.run("touch cut-link")
	f.requireUnfinished("--forks 50", "Upgraded: 4 of 7 sites", "Failed: none", "Unreachable: gd-a, hn-a", "not ready: gd-b",
		"Set MaxStartups 100 in its sshd_config, or use --forks 10.")
	f.requireInstalls("hn-a:1 hq-a:13 hq-b:13 gd-a:123 gd-b:1 sz-a:123 fs-a:123")

	// The links return. The next run finishes the rest, and installs nothing twice.
	hn.run("ip link set eth0 up")
	gd.run("ip link set eth0 up")
	if err := f.upgrade("", "Upgraded: 7 of 7 sites", "To go faster, add --forks 50."); err != nil {
		t.Fatal(err)
	}
	f.requireInstalls("hn-a:13 hq-a:13 hq-b:13 gd-a:123 gd-b:13 sz-a:123 fs-a:123")
}
