// This file has the machines of a company, and follows pages of the manual on them.

package integration

import (
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/manual"
)

// company has the machines that the prompts of the pages name.
type company struct {
	t         *testing.T
	hosts     map[string]*host
	addresses map[string]string // the IP address of each DNS name
	joinLine  string            // the last one that "token create" has printed

	// actions are the steps that no machine of the company can take. A page names them with the prompt "harbors#".
	actions map[string]func()
	// pasted has the text that a person pastes if a flag names the file "-", by the end of the flag's name.
	pasted map[string]string
}

// skipWithoutPrograms skips a test if a program is missing.
func skipWithoutPrograms(t *testing.T, programs ...string) {
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("this test needs %s", program)
		}
	}
}

// newCompany boots some machines, and those that every walk needs: Alice's, the pipeline's, a node and the chat.
func newCompany(t *testing.T, network *cable, machines []string) *company {
	functions, err := os.ReadFile("testdata/walk.sh")
	if err != nil {
		t.Fatal(err)
	}

	c := &company{t: t, hosts: map[string]*host{}, addresses: map[string]string{}}
	for _, name := range slices.Concat(machines, []string{"alice", "ci", "node"}) {
		c.hosts[name] = network.packagedHost(name)
		c.addresses[name+".example.com"] = fmt.Sprint("10.99.0.", network.hosts)
	}
	chatCA := serveChatAt(network.host("chat"))
	c.addresses["chat.example.com"] = fmt.Sprint("10.99.0.", network.hosts)
	for _, h := range c.hosts {
		h.appendFile("etc/ssl/certs/chat.pem", chatCA)
		h.appendFile("root/profile.sh", string(functions))
	}

	c.hosts["ci"].run("rm -rf /etc/containers")
	c.hosts["ci"].withPodman()
	node := c.hosts["node"]
	node.run("rm -rf /etc/containerd")
	node.appendFile("etc/containerd/config.toml", containerdConfig)
	node.run("systemd-run containerd")

	c.publishNames()
	return c
}

// hostsFile returns the DNS names in the format of /etc/hosts.
func (c *company) hostsFile() string {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(c.addresses)) {
		fmt.Fprintln(&text, c.addresses[name], name)
	}
	return text.String()
}

// publishNames lets each machine resolve the current DNS names.
func (c *company) publishNames() {
	for _, h := range c.hosts {
		file := filepath.Join(h.dir, "etc", "hosts")
		text := "127.0.0.1 localhost " + h.name + "\n" + c.hostsFile()

		// Running agents must never read half of the file.
		if err := os.WriteFile(file+".new", []byte(text), 0o644); err != nil {
			c.t.Fatal(err)
		}
		if err := os.Rename(file+".new", file); err != nil {
			c.t.Fatal(err)
		}
	}
}

// requireStartedOnce checks that no agent has needed a restart.
func (c *company) requireStartedOnce(sites []string) {
	for _, site := range sites {
		journal := c.hosts[site].run("journalctl --unit fanoutd --output cat")
		if starts := strings.Count(journal, "\nStarted "); starts != 1 {
			c.t.Errorf("the agent of %s has started %d times, want once:\n%s", site, starts, journal)
		}
	}
}

// serveChatAt serves a chat that accepts messages as Slack does, and returns its certificate.
func serveChatAt(h *host) string {
	accept := func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "ok") }
	server := &httptest.Server{Config: &http.Server{Handler: http.HandlerFunc(accept)}}
	err := callIn(h.pid, func() (err error) {
		server.Listener, err = net.Listen("tcp", ":443")
		return err
	})
	if err != nil {
		h.t.Fatal(err)
	}
	server.StartTLS() // its certificate is for *.example.com
	h.t.Cleanup(server.Close)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
}

var (
	promptedLine = regexp.MustCompile(`^([a-z-]+)[#$] (.*)`)
	printedJoin  = regexp.MustCompile(`(?m)^fanout(d|ctl) join .*`)
	shortJoin    = regexp.MustCompile(`^fanout(d|ctl) join …`)
	scpCommand   = regexp.MustCompile(`^scp (?:-r )?(\S+) (\S+)$`)
	remoteFile   = regexp.MustCompile(`^root@([a-z-]+)\.example\.com:(.*)`)

	// awaitedCommand matches the commands that are repeated until their output is that of the page. Of
	// those that change something, only two wait: a city's token until its province has connected, and "group forget"
	// until the group is unreachable.
	awaitedCommand = regexp.MustCompile(
		`^(curl|fanoutctl (status|tree|doctor|describe|where|verify|publish [^-]\S+|publish --existing --dry-run|node check|` +
			`\w+ list|group forget|token create .*/shenzhen))\b`)
)

// promptedStep is a command of a page, with its machine and its output.
type promptedStep struct{ machine, command, output string }

// promptedSteps returns the commands of a block of the language console, or the one that a comment hides.
func promptedSteps(part manual.Part) (steps []promptedStep) {
	text := part.Text
	if hidden, found := strings.CutPrefix(text, "<!-- The test runs: "); found {
		text = strings.TrimSuffix(hidden, " -->\n") + "\n…\n"
	} else if part.Language != "console" {
		return nil
	}
	for line := range strings.Lines(text) {
		if match := promptedLine.FindStringSubmatch(line); match != nil {
			steps = append(steps, promptedStep{machine: match[1], command: match[2]})
		} else {
			steps[len(steps)-1].output += line
		}
	}
	return steps
}

// heading says where a part of a page is. The subsection is empty before the first one of a section.
type heading struct{ section, subsection string }

// follow runs the commands in some sections of a page, and saves their files.
func (c *company) follow(name string, wanted func(heading) bool) {
	page, err := os.ReadFile(filepath.Join("..", "docs", name))
	if err != nil {
		c.t.Fatal(err)
	}

	var at heading
	commands := 0
	for _, part := range manual.Parts(string(page)) {
		if title, found := strings.CutPrefix(part.Text, "## "); found {
			at = heading{section: strings.TrimSpace(title)}
		} else if title, found := strings.CutPrefix(part.Text, "### "); found {
			at.subsection = strings.TrimSpace(title)
		}
		if !wanted(at) {
			continue
		}

		c.save(part)
		for _, x := range promptedSteps(part) {
			c.take(fmt.Sprintf("docs/%s:%d: %s", name, part.Line, x.command), x)
			commands++
		}
	}
	if commands == 0 {
		c.t.Fatalf("docs/%s has no command in the sections that the test follows", name)
	}
}

// save writes the file that a part of a page shows to its machine, if it shows one.
func (c *company) save(part manual.Part) {
	if part.File() != "" {
		c.hosts["hq-a"].appendFile("root/"+part.File(), part.Text)
	}
	if part.Code && strings.HasPrefix(part.Text, "# /etc/default/haproxy\n") {
		c.hosts["lb"].appendFile("etc/default/haproxy", part.Text)
	}
}

// take takes one step of a page.
func (c *company) take(what string, x promptedStep) {
	switch {
	case x.machine == "harbors":
		c.actions[x.command]()
	case strings.HasPrefix(x.command, "export "):
		c.hosts[x.machine].appendFile("root/profile.sh", x.command+"\n")
	case scpCommand.MatchString(x.command):
		c.copyFiles(x)
	case awaitedCommand.MatchString(x.command):
		eventually(c.t, what, func() error { return c.try(x) })
	default:
		if err := c.try(x); err != nil {
			c.t.Errorf("%s: %v", what, err) // The next check ends the test if more than the text differs.
		}
	}
}

// script returns what a person types for a step.
func (c *company) script(x promptedStep) string {
	if x.command == "fanoutctl ui" {
		return "open_page"
	}
	for flag, text := range c.pasted {
		if strings.Contains(x.command, flag+" -") {
			return "echo " + text + " | " + x.command
		}
	}
	return shortJoin.ReplaceAllLiteralString(x.command, c.joinLine)
}

// copyFiles does what an scp command would do, since the hosts run no SSH server.
func (c *company) copyFiles(x promptedStep) {
	path := func(file string) string {
		machine := x.machine
		if match := remoteFile.FindStringSubmatch(file); match != nil {
			machine, file = match[1], match[2]
		}
		if filepath.IsAbs(file) {
			return filepath.Join(c.hosts[machine].dir, file)
		}
		return filepath.Join(c.hosts[machine].dir, "root", file)
	}
	match := scpCommand.FindStringSubmatch(x.command)
	line := "cp -r " + path(match[1]) + " " + path(match[2]) // the shell expands a pattern
	if out, err := exec.Command("sh", "-c", line).CombinedOutput(); err != nil {
		c.t.Fatalf("%s: %v: %s", x.command, err, out)
	}
}

// try runs the command of a step, and compares all that it prints with the page.
func (c *company) try(x promptedStep) error {
	h := c.hosts[x.machine]
	script := ". ./profile.sh\n" + c.script(x)
	if err := os.WriteFile(filepath.Join(h.dir, "root", "step.sh"), []byte(script), 0o600); err != nil {
		return err
	}
	out, err := h.try("env TZ=UTC bash -o pipefail step.sh 2>&1")
	if err != nil && !x.allows(err) {
		return err
	}
	if line := printedJoin.FindString(out); line != "" {
		c.joinLine = line
	}
	if !sameOutput(x.output, out) {
		return fmt.Errorf("\n--- the page has\n%s--- the command has printed\n%s", x.output, out)
	}
	c.t.Logf("%s# %s\n%s", x.machine, x.command, out) // with -v, to copy to a page
	return nil
}

// allows reports whether the page expects a failure: it shows an error, or status has found a problem.
func (x promptedStep) allows(err error) bool {
	exit, ok := errors.AsType[*exec.ExitError](err)
	if !ok {
		return false
	}
	if exit.ExitCode() == 3 {
		return x.command == "fanoutctl status"
	}
	return strings.Contains(x.output, "Error: ")
}
