package integration

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// readmeCommands returns the blocks of commands with which README.md installs fanout, without comments.
func readmeCommands(t *testing.T) (blocks [][]string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "\n## Install\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, block := range regexp.MustCompile("(?s)```\n(.*?)\n```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, strings.Split(regexp.MustCompile(` *#.*`).ReplaceAllString(block[1], ""), "\n"))
	}
	if len(blocks) != 2 {
		t.Fatalf("README.md has %d blocks of commands under Install", len(blocks))
	}
	return blocks
}

// installSites types commands one after another, without a pause, on hosts that have nothing.
func installSites(t *testing.T, net *cable, lines []string) (sites []*host) {
	printed := "" // by the command before
	add := func(line string) *host {
		h := net.host(regexp.MustCompile(`--site (\S+)`).FindStringSubmatch(line)[1]).withNames()
		sites = append(sites, h)
		return h
	}
	for _, line := range lines {
		switch {
		case strings.HasPrefix(line, "fanoutctl init "):
			t.Log(add(line).run(line))
		case line == "fanoutd join …":
			add(printed).runInBackground(strings.TrimSpace(printed))
		case strings.HasPrefix(line, "fanoutd "):
			sites[0].runInBackground(line)
		default:
			printed = sites[0].run(line)
		}
	}
	sites[0].waitOutput("fanoutctl tree", "3 sites: 3 synced")
	return sites
}

// TestInstall_ReadmeOnHosts_Long follows README.md on separate hosts, with Podman in place of Docker. Its commands make three
// sites with certificates, roles and signed records. A node then pulls headquarters' names from its own site.
func TestInstall_ReadmeOnHosts_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	net, readme := newCable(t), readmeCommands(t)
	sites := installSites(t, net, readme[0])
	hq, gd := sites[0].withPodman(), sites[1]
	for _, h := range sites {
		h.waitOutput("cat /etc/fanout/fanoutd.yaml", `(?s)cert: .*records: signed`)
	}
	hq.waitOutput("fanoutctl access list", "admin  root")
	hq.waitOutput("fanoutctl status", "(?s)backup-missing.*root-key-online")
	hq.run("fanoutctl backup /root/headquarters.tar")
	hq.run("mv /etc/fanout/trust/root.key /root")
	for _, h := range sites {
		h.waitProblems()
		h.waitNoWarnings()
	}
	for _, program := range []string{"containerd", "ctr", "podman"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("the pushes and pulls need containerd and Podman: %v", err)
		}
	}
	hq.build("team/app:1")
	for _, line := range readme[1] {
		if rest, found := strings.CutPrefix(line, "docker "); found {
			line = "podman " + rest
		}
		hq.run(line)
	}
	node := net.host("node").withPodman()
	node.appendFile("etc/containerd/config.toml", containerdConfig)
	node.runInBackground("containerd")
	node.waitOutput("ctr version", "Server")
	node.requireFails("fanoutctl node check", "not set up as a node")
	setUp := func() { // as ssh does
		t.Helper()
		node.appendFile("root/nodes.sh", hq.run("cat nodes.sh"))
		node.run("sh nodes.sh")
		node.run("rm nodes.sh")
	}
	setUp()
	hq.run("fanoutctl mirror gd-a --runtime podman --name docker.io=hub --script > nodes.sh")
	setUp()

	whileCut := func() {
		t.Helper()
		hq.run("ip link set eth0 down")
		node.requirePulls("team/app:1")
		node.requireNodeCheck("hq/guangdong", hqRegistry)
		hq.run("ip link set eth0 up")
		hq.waitOutput("fanoutctl tree", "3 sites: 3 synced")
	}
	whileCut()

	// The nodes have no internet, and get the images of docker.io from a project of headquarters.
	hq.run("podman push " + hq.build("hub/library/cache:7"))
	hq.run("fanoutctl publish hub/library/cache:7 --wait")
	hq.run("fanoutctl mirror gd-a --runtime containerd --name docker.io=hub --script > nodes.sh")
	setUp()
	node.run(ctrPull + "docker.io/library/cache:7")
	node.run(podmanPull + "docker.io/library/cache:7")
	node.requireFails(ctrPull+"docker.io/library/other:1", "gd-a|not found")
	node.requireNodeCheck("hq/guangdong", hqRegistry, "docker.io")

	hq.run("fanoutctl ca rotate --dir /etc/fanout/ca") // all sites renew their certificates
	for _, h := range sites {
		h.waitOutput("grep -c BEGIN /etc/fanout/ca.crt", "2")
	}
	whileCut()
	gd.requireFails("fanoutctl mirror gd-a --runtime podman", "--name")
	node.requireFails("podman push "+node.build("team/own:1")+" gd.example.com:5000/team/own:1", "denied|403")

	// The node trusts headquarters and reaches it, so only its files keep it from pulling the release there.
	hq.run("cp -r /etc/docker " + node.dir + "/etc")
	hq.appendFile("root/policy.yaml", "{apiVersion: fanout/v1, kind: Policy, metadata: {name: prod}, spec: {repositories: [prod/**], delivery: staged}}")
	hq.run("fanoutctl policy apply -f policy.yaml")
	release := hq.build("prod/web:2")
	hq.run("podman push " + release)
	hq.waitOutput("sh -c 'fanoutctl where prod/web:2; true'", `gd-a .* held`)
	node.requireFails(ctrPull+release, "wave")
	node.requireFails(podmanPull+release, "wave")
	hq.run("fanoutctl promote prod/web:2 --yes --wait")
	node.requirePulls("prod/web:2")

	// With the usual mirror setting, the node would have got the release early. The check finds that.
	const hostsFile = "/etc/containerd/certs.d/" + hqRegistry + "/hosts.toml"
	node.run("sed -i '/^server/s/gd.example/hq.example/' " + hostsFile)
	node.requireFails("fanoutctl node check -o json", `"cause": "fallback"`)
	node.run("rm " + hostsFile) // the script leaves an edited file alone
	setUp()

	// A city stores images under other names, and gets only some. A person sets up the node for it, on the node itself.
	sz := net.host("sz-a").withNames()
	sz.appendFile("root/sz.yaml", `{subscribe: {repositories: ["team/**"]}, registry: {names: [{match: "**", as: "mirror/**"}]}}`)
	const city = "fanoutctl token create --group hq/guangdong/sz --site sz-a --registry-host "
	hq.requireFails(city+"hq.example.com", "host of site hq-a")
	sz.runInBackground(strings.TrimSpace(hq.run(city+"sz.example.com")) + " --settings sz.yaml")
	hq.waitOutput("fanoutctl where team/app:1", `sz-a .* delivered`)
	hq.appendFile("etc/fanout/access.yaml", "  - {role: operator, users: [carol]}\n")
	hq.run("fanoutctl access apply -f /etc/fanout/access.yaml")
	node.run(hq.run("fanoutctl token create --user carol"))
	node.requireFails("fanoutctl token create --user root", "admin")
	mirror := func(flags string) {
		node.run("fanoutctl mirror sz-a --dir / --runtime containerd" + flags)
		node.run("fanoutctl mirror sz-a --dir / --runtime podman" + flags)
	}
	mirror("")
	node.requirePulls("team/app:1")
	node.requireNodeCheck("hq/guangdong/sz", hqRegistry)
	node.requireFails(ctrPull+release, "subscribe")
	node.requireFails(podmanPull+release, "subscribe")
	mirror(" --parent")
	hq.run("ip link set eth0 down")
	node.requirePulls("prod/web:2")
}
