package integration

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/deploy"
)

// systemctl notes its calls. It starts the agent as systemd does: as the user of the unit, who owns the state directory.
// The service has the state in /root/state, and starts only without one.
const systemctl = `#!/bin/sh
[ "$1" = show ] && exec cat /root/state
echo "$*" >>/root/calls
unit=/etc/systemd/system/fanoutd.service
case "$*" in
"cat fanout-backup"*) test -e /etc/systemd/system/$2 ;;
cat*) test -e $unit ;;
is-active*) echo active ;;
*is-enabled*) test -e /root/enabled ;;
start*)
	test -e /root/state && exit
	line=$(sed -n 's/^ExecStart=//p' $unit)
	user=$(sed -n 's/^User=//p' $unit)
	setsid setpriv --reuid "$user" --regid "$user" --clear-groups $line </dev/null >/root/log 2>&1 &
	;;
esac
`

// journalctl shows the log of the agent.
const journalctl = "#!/bin/sh\ncat /root/log\n"

// managed returns a function that runs lines at hosts with systemd.
func managed(t *testing.T) func(h *host, line string) *exec.Cmd {
	t.Helper()
	fakes := t.TempDir()
	for dir := fakes; dir != os.TempDir() && dir != "/"; dir = filepath.Dir(dir) {
		if err := os.Chmod(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for name, script := range map[string]string{"systemctl": systemctl, "journalctl": journalctl} {
		if err := os.WriteFile(filepath.Join(fakes, name), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return func(h *host, line string) *exec.Cmd {
		h.run(`sh -c "mkdir -p /run/systemd/system /etc/systemd/system; echo root:x:0:0::/root:/bin/sh >/etc/passwd; echo root:x:0: >/etc/group"`)
		return h.command(t.Context(), "env PATH="+fakes+":/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "+line)
	}
}

// TestInit_Service: on a machine with systemd, one command creates the site, its account and its service, and returns
// when the agent answers.
func TestInit_Service(t *testing.T) {
	t.Parallel()
	net, command := newCable(t), managed(t)
	with := func(h *host, line string) string {
		out, err := command(h, line).Output()
		if err != nil {
			t.Fatalf("%s# %s: %v", h.name, line, err)
		}
		return string(out)
	}
	create := func(h *host, flags string) string { return with(h, "fanoutctl init --site "+h.name+" "+flags) }
	hq := net.host("hq-a")
	// A service that can't be prepared leaves a machine on which the command can run again.
	hq.run(`sh -c "mkdir -p /run/systemd/system; touch /etc/systemd"`)
	if out, err := hq.command(t.Context(), "fanoutctl init --site hq-a").CombinedOutput(); err == nil || !strings.Contains(string(out), "run the command again") {
		t.Errorf("without an account database: %v\n%s", err, out)
	}
	hq.run("rm /etc/systemd")
	out := create(hq, "--data-dir /var/data")
	if !strings.Contains(out, "Its agent runs: the service fanoutd is active.") {
		t.Errorf("init printed:\n%s", out)
	}
	if got := hq.run("cat /etc/systemd/system/fanoutd.service"); got != string(deploy.Unit) {
		t.Errorf("the unit is\n%s", got)
	}
	if got := hq.run("cat /etc/systemd/system/fanoutd.service.d/data-dir.conf"); got != "[Service]\nReadWritePaths=\"/var/data\"\n" {
		t.Errorf("for the data directory: %q", got)
	}
	if got := hq.run("cat /etc/systemd/system/fanout-backup.timer"); got != string(deploy.BackupTimer) {
		t.Errorf("the timer is\n%s", got)
	}
	const installs = "cat fanoutd\ndaemon-reload\n" +
		"cat fanout-backup.service\ncat fanout-backup.timer\nenable --now fanout-backup.timer\n"
	if got, want := hq.run("cat /root/calls"), installs+"enable fanoutd\nstart --no-block fanoutd\nis-active fanoutd\n"; got != want {
		t.Errorf("systemctl was called with\n%s", got)
	}
	line := strings.TrimSpace(hq.run("fanoutctl token create --group hq/gd --site gd-a"))
	if out := with(net.host("gd-a"), line+" --service --data-dir /var/data"); !strings.Contains(out, "Its agent starts as the service fanoutd") {
		t.Errorf("join printed:\n%s", out)
	}
	eventually(t, "both sites are synced", func() error { return checkContains(hq.run("fanoutctl tree"), "2 sites: 2 synced") })
	member := net.host("hq-d")
	with(member, strings.TrimSpace(hq.run("fanoutctl token create --group hq --site hq-d"))+" --service --data-dir /var/data")
	if got := member.run("cat /root/calls"); !strings.Contains(got, installs) {
		t.Errorf("at a new member of headquarters, systemctl was called with\n%s", got)
	}

	later := net.host("hq-b") // a package has installed another unit there
	later.run(`sh -c "mkdir -p /etc/systemd/system; echo packaged >/etc/systemd/system/fanoutd.service"`)
	if out := create(later, "--no-start"); !strings.Contains(out, "\n  systemctl enable --now fanoutd\n") || later.run("cat /root/calls") != installs {
		t.Errorf("with --no-start:\n%s", out)
	}
	if got := later.run("cat /etc/systemd/system/fanoutd.service"); got != "packaged\n" {
		t.Errorf("the unit of the package is now\n%s", got)
	}
	never := net.host("hq-c")
	if out := create(never, "--no-service"); !strings.Contains(out, "\n  fanoutd --config /etc/fanout/fanoutd.yaml\n") || never.run("ls /root") != "" {
		t.Errorf("with --no-service:\n%s", out)
	}
}

// TestInit_ServiceSees: the service gets what it can't read where the user has it, and a failure of its start is shown.
func TestInit_ServiceSees(t *testing.T) {
	t.Parallel()
	net, command := newCable(t), managed(t)
	h := net.host("hq-a")
	h.run(`sh -c "echo secret >/root/pw; echo auto-restart >/root/state; echo 'Error: reading x: denied' >/root/log"`)
	out, err := command(h, "fanoutctl init --site hq-a --data-dir /home/fanout --registry http://127.0.0.1:9 --registry-type oci --registry-username u --registry-password-file pw").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "its agent does not answer: reading x: denied") ||
		!strings.Contains(string(out), "can't read /root/pw where it is, so it uses the copy /etc/fanout/registry-password") {
		t.Errorf("%v\n%s", err, out)
	}
	if got := h.run("stat -c %U:%a /etc/fanout/registry-password"); got != "fanout:600\n" {
		t.Errorf("the password belongs to %s", got)
	}
	if got := h.run("grep passwordFile /etc/fanout/fanoutd.yaml"); got != "  passwordFile: /etc/fanout/registry-password\n" {
		t.Errorf("the configuration has %s", got)
	}
	if got := h.run("cat /etc/systemd/system/fanoutd.service.d/data-dir.conf"); got != "[Service]\nReadWritePaths=\"/home/fanout\"\nProtectHome=read-only\n" {
		t.Errorf("for the data directory: %q", got)
	}
}

// TestInit_RefusedUnit: if systemd can't load the unit, as on CentOS 7, the command says so, and can run again.
func TestInit_RefusedUnit(t *testing.T) {
	t.Parallel()
	h, command := newCable(t).host("hq-a"), managed(t)
	h.appendFile("root/state", "LoadState=error\n")
	out, err := command(h, "fanoutctl init --site hq-a").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "needs systemd 239") {
		t.Errorf("%v\n%s", err, out)
	}
	h.run("fanoutctl init --site hq-a --no-service")
}

// TestPackages_Scripts: an upgrade restarts the agent only if it runs, and a package that comes back starts it.
func TestPackages_Scripts(t *testing.T) {
	t.Parallel()
	net, command := newCable(t), managed(t)
	h := net.host("hq-a")
	for _, tt := range []struct{ script, enabled, want string }{
		{"preremove.sh upgrade 2", "", ""},
		{"preremove.sh 1", "", ""},
		{"preremove.sh remove", "", "stop fanoutd.service\n"},
		{"preremove.sh 0", "", "stop fanoutd.service\n"},
		{"postinstall.sh configure", "", "daemon-reload\n--quiet is-enabled fanoutd.service\ntry-restart fanoutd.service\n"},
		{"postinstall.sh configure", "x", "daemon-reload\n--quiet is-enabled fanoutd.service\nrestart fanoutd.service\n"},
		{"postinstall.sh 1", "x", "daemon-reload\n--quiet is-enabled fanoutd.service\nrestart fanoutd.service\n"},
		{"postinstall.sh 2", "x", "daemon-reload\ntry-restart fanoutd.service\n"},
	} {
		h.run(`sh -c "rm -f /root/*; test -z '` + tt.enabled + `' || touch /root/enabled"`)
		name, args, _ := strings.Cut(tt.script, " ")
		script, err := os.ReadFile(filepath.Join("..", "deploy", "packages", name))
		if err != nil {
			t.Fatal(err)
		}
		sh := command(h, "sh -s "+args) // the host does not see a clone below /root or /var
		sh.Stdin = bytes.NewReader(script)
		if out, err := sh.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", tt.script, err, out)
		}
		if got := h.run(`sh -c "touch /root/calls; cat /root/calls"`); got != tt.want {
			t.Errorf("%s called systemctl with\n%s\nwant\n%s", tt.script, got, tt.want)
		}
	}
}

// TestPackages_ScriptWithoutSystemd: the package can't restart the agent, so it asks for that once the site is set up.
func TestPackages_ScriptWithoutSystemd(t *testing.T) {
	t.Parallel()
	h := newCable(t).host("hq-a")
	script, err := os.ReadFile(filepath.Join("..", "deploy", "packages", "postinstall.sh"))
	if err != nil {
		t.Fatal(err)
	}
	h.appendFile("root/postinstall.sh", string(script))
	const install, request = "sh postinstall.sh configure 2>&1", "restart it to use the new version"

	if out := h.run(install); strings.Contains(out, request) {
		t.Errorf("the first install asks for a restart:\n%s", out)
	}
	h.run("fanoutctl init --site hq-a --no-service")
	if out := h.run(install); !strings.Contains(out, request) {
		t.Errorf("an upgrade asks for no restart:\n%s", out)
	}
}
