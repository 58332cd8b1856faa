package integration

import (
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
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

// finishManual follows "Keep the backups and the root key elsewhere" of docs/production.md.
func (r *referenceTree) finishManual() {
	first := r.machines["hq-a"]
	r.carol.appendFile("root/root.key", first.run("cat /etc/fanout/trust/root.key"))
	first.run("rm /etc/fanout/trust/root.key")
	for site, m := range r.machines {
		if strings.HasPrefix(site, "hq-") {
			m.run("fanoutctl backup /root/headquarters.tar")
		}
	}
	first.listMembers()
	r.machines["gd-a"].listMembers()
}

// listMembers sets raft.members to the value that doctor prints, and restarts the agent.
func (m *siteHost) listMembers() {
	out, err := m.try("fanoutctl doctor --here -o json")
	fix := regexp.MustCompile(`set raft.members to (.*), and restart`).FindStringSubmatch(strings.ReplaceAll(out, `\"`, `"`))
	if fix == nil {
		m.t.Fatalf("doctor at %s does not ask for raft.members: %v\n%s", m.name, err, out)
	}
	var config, members map[string]any
	file := m.run("cat /etc/fanout/fanoutd.yaml")
	if err := errors.Join(yaml.Unmarshal([]byte(file), &config), yaml.Unmarshal([]byte(fix[1]), &members)); err != nil {
		m.t.Fatal(err)
	}
	raft := map[string]any{}
	if old, ok := config["raft"].(map[string]any); ok {
		raft = old
	}
	raft["members"], config["raft"] = members, raft
	edited, err := yaml.Marshal(config)
	if err != nil {
		m.t.Fatal(err)
	}
	m.appendFile("root/edited.yaml", string(edited))
	m.run("cp edited.yaml /etc/fanout/fanoutd.yaml")
	m.end("TERM")
	m.start(startAgent)
	m.waitOutput(startAgent+" --ready", "")
}
