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
