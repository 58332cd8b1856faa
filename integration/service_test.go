package integration

import (
	"testing"
)

// TestPackages_CheckBeforeRestart_Long: an upgrade restarts the agent only with a configuration that the service accepts.
func TestPackages_CheckBeforeRestart_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	h := newCable(t).packagedHost("hq-a")
	h.run("fanoutctl init --site hq-a")
	upgrade := func(wantRestart bool, words ...string) {
		t.Helper()
		const invocation = "systemctl show --property=InvocationID fanoutd"
		before := h.run(invocation)
		out := h.run("dpkg --install fanout.deb 2>&1")
		t.Log(out)
		if restarted := h.run(invocation) != before; restarted != wantRestart {
			t.Errorf("restarted: %v, want %v", restarted, wantRestart)
		}
		if err := checkContains(out, words...); err != nil {
			t.Error(err)
		}
		h.waitOutput("fanoutctl tree", "1 synced")
	}

	h.appendFile("etc/fanout/fanoutd.yaml", "misspelled: true\n")
	upgrade(false, "misspelled", "was not restarted", "systemctl restart fanoutd")

	// Only the service has this variable, and only root can read the key.
	h.run("sed -i /misspelled/d /etc/fanout/fanoutd.yaml")
	h.appendFile("etc/fanout/fanoutd.yaml", "labels: {tier: '${TIER}'}\n")
	h.appendFile("etc/default/fanoutd", "TIER=top\n")
	h.appendFile("etc/systemd/system/fanoutd.service.d/env.conf", "[Service]\nEnvironmentFile=/etc/default/fanoutd\n")
	h.run("chown root: /etc/fanout/tls.key")
	upgrade(true, "fanoutd.yaml: ok")
}

// TestServiceUnits_Long checks that a reload needs no program kill, and that a failed backup is tried again.
func TestServiceUnits_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	h := newCable(t).packagedHost("hq-a")
	h.run("rm -f /bin/kill /usr/bin/kill")
	h.run("fanoutctl init --site hq-a")
	h.run("systemctl reload fanoutd")

	const retries = "systemctl list-timers --all fanout-backup-retry.timer"
	h.run("sed -i 's/--on-active=1h/--on-active=1s --timer-property=AccuracySec=1ms/' /usr/lib/systemd/system/fanout-backup.service")
	h.run("systemctl daemon-reload")
	h.run("systemctl stop fanoutd")
	h.requireFails("systemctl start fanout-backup", "failed")
	h.waitOutput("journalctl --unit fanout-backup", `(?s)(Failed to start.*){3}`)
	h.run("systemctl start fanoutd")
	h.waitOutput("ls /var/lib/fanout-backup", `headquarters-\d.tar\n`)
	h.waitOutput(retries, `(?m)^0 timers`)
}
