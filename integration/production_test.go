package integration

import (
	"slices"
	"testing"
)

// TestProduction_Long types the commands of docs/start/production.md on hosts with the package and systemd, and
// compares their output with the page. It then follows docs/fix/emergencies.md on the same tree.
func TestProduction_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	skipWithoutPrograms(t, "containerd", "podman", "htpasswd", "openssl", "curl")
	t.Parallel()

	sites := []string{"hq-a", "hq-b", "hq-c", "dr", "gd-a", "sz-a"}
	c := newCompany(t, newCable(t), slices.Concat(sites, []string{"bob"}))
	c.hosts["sz-a"].run("mkdir -p /var/lib/fanoutd")
	c.hosts["sz-a"].run("mount -t tmpfs -o size=8g tmpfs /var/lib/fanoutd") // a disk that the test can resize

	c.follow("start/production.md", func(heading) bool { return true })
	c.requireStartedOnce(sites)

	// The backup is restored last, when dr is headquarters. So the new machine takes that name.
	c.hosts["new"] = c.hosts["dr"]
	c.follow("fix/emergencies.md", func(h heading) bool { return h.section != masterFails })
	c.hosts["new"].waitOutput("fanoutctl where shop/web:live", "3 of 3 sites delivered")
	c.hosts["node"].run(ctrPull + "hq-a.example.com:5000/shop/web:live")
}
