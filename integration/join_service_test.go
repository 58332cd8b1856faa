package integration

import (
	"strings"
	"testing"
)

// TestJoin_ServiceLater_Long: a join without --service says how to get a service, and that advice works.
func TestJoin_ServiceLater_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	net := newCable(t)
	hq := net.packagedHost("hq-a")
	hq.run("fanoutctl init --site hq-a")
	for _, tt := range []struct{ site, flags, alsoRun string }{
		{site: "gd"},
		{site: "hn", flags: " --data-dir /srv/fanout", alsoRun: "chown -R fanout: /srv/fanout"},
	} {
		const ready = "fanoutd --config /etc/fanout/fanoutd.yaml --ready"
		h := net.packagedHost(tt.site)
		line := strings.TrimSpace(hq.run("fanoutctl token create --group hq/"+tt.site+" --site "+tt.site)) + tt.flags
		h.appendFile("root/join.sh", "echo $$ >pid; exec "+line+" 2>log")
		h.runInBackground("sh join.sh")
		h.waitOutput(ready, "ready")
		if err := checkContains(h.run("cat log"), "after a reboot", "the same command with --service", tt.alsoRun); err != nil {
			t.Error(err)
		}
		h.run(`sh -c "kill $(cat pid); tail --pid $(cat pid) -f /dev/null"`)

		h.run(line + " --service")
		if tt.alsoRun != "" {
			h.run(tt.alsoRun)
		}
		h.waitOutput("systemctl is-active fanoutd", "^active")
		h.waitOutput(ready, "ready")
	}
}
