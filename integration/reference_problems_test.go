package integration

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

// TestReferenceProblems_Long: the tree that the manual builds has no problem, and then one for each machine that is off.
func TestReferenceProblems_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	r := newReferenceTree(t)
	r.finishManual()
	sites := slices.Sorted(maps.Keys(r.machines))
	for _, site := range sites {
		r.machines[site].waitProblems()
		r.machines[site].waitNoWarnings()
	}
	for _, site := range sites {
		t.Logf("powering off %s", site)
		r.machines[site].powerOff()
		r.carol.waitProblems(site)
		r.machines[site].powerOn()
		r.carol.waitProblems()
	}
}

// finishManual follows "Keep the backups and the root key elsewhere" of docs/start/production.md.
func (r *referenceTree) finishManual() {
	first := r.machines["hq-a"]
	r.carol.appendFile("root/root.key", first.run("cat /etc/fanout/trust/root.key"))
	first.run("rm /etc/fanout/trust/root.key")
	for site, m := range r.machines {
		if strings.HasPrefix(site, "hq-") {
			m.run("fanoutctl backup /root/headquarters.tar")
		}
	}
}
