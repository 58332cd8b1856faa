package integration

import (
	"encoding/pem"
	"errors"
	"fmt"
	"io"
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

// TestProduction_Long types the commands of docs/production.md on hosts with the package and systemd, and
// compares their output with the page. It then follows docs/emergencies.md on the same tree.
func TestProduction_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	for _, program := range []string{"containerd", "podman", "htpasswd", "openssl"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("this test needs %s", program)
		}
	}
	t.Parallel()
	c := newCompany(t)
	c.follow("production.md")
	for _, site := range companySites {
		journal := c.hosts[site].run("journalctl --unit fanoutd --output cat")
		if starts := strings.Count(journal, "\nStarted "); starts != 1 {
			t.Errorf("the agent of %s has started %d times, want once:\n%s", site, starts, journal)
		}
	}

	// The backup is restored last, when dr is headquarters. So the new machine takes that name.
	c.hosts["new"] = c.hosts["dr"]
	c.follow("emergencies.md")
	c.hosts["new"].waitOutput("fanoutctl where shop/web:live", "3 of 3 sites delivered")
	c.hosts["node"].run(ctrPull + "hq-a.example.com:5000/shop/web:live")
}

var companySites = []string{"hq-a", "hq-b", "hq-c", "dr", "gd-a", "sz-a"}

// company has the machines that the prompts of the two pages name.
type company struct {
	t        *testing.T
	hosts    map[string]*host
	joinLine string // the last one that "token create" has printed
}

func newCompany(t *testing.T) *company {
	functions, err := os.ReadFile("testdata/walk.sh")
	if err != nil {
		t.Fatal(err)
	}
	c := &company{t: t, hosts: map[string]*host{}}
	network := newCable(t)
	var names strings.Builder
	for _, name := range slices.Concat(companySites, []string{"alice", "bob", "ci", "node"}) {
		c.hosts[name] = network.packagedHost(name)
		fmt.Fprintf(&names, "10.99.0.%d %s.example.com\n", network.hosts, name)
	}
	chatCA := serveChatAt(network.host("chat"))
	fmt.Fprintf(&names, "10.99.0.%d chat.example.com\n", network.hosts)
	for _, h := range c.hosts {
		h.appendFile("etc/hosts", names.String())
		h.appendFile("etc/ssl/certs/chat.pem", chatCA)
		h.appendFile("root/profile.sh", string(functions))
	}

	c.hosts["sz-a"].run("mkdir -p /var/lib/fanoutd")
	c.hosts["sz-a"].run("mount -t tmpfs -o size=8g tmpfs /var/lib/fanoutd") // a disk that the test can resize
	c.hosts["ci"].run("rm -rf /etc/containers")
	c.hosts["ci"].withPodman()
	node := c.hosts["node"]
	node.run("rm -rf /etc/containerd")
	node.appendFile("etc/containerd/config.toml", containerdConfig)
	node.run("systemd-run containerd")
	return c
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
	// those that change something, only a city's token waits, because its province must have connected.
	awaitedCommand = regexp.MustCompile(
		`^fanoutctl (status|tree|doctor|describe|where|verify|publish|node check|\w+ list|token create .*/shenzhen)\b`)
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

// follow runs the commands of a page, and saves its files on hq-a.
func (c *company) follow(name string) {
	page, err := os.ReadFile(filepath.Join("..", "docs", name))
	if err != nil {
		c.t.Fatal(err)
	}
	for _, part := range manual.Parts(string(page)) {
		if part.File() != "" {
			c.hosts["hq-a"].appendFile("root/"+part.File(), part.Text)
		}
		for _, x := range promptedSteps(part) {
			what := fmt.Sprintf("docs/%s:%d: %s", name, part.Line, x.command)
			switch {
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
	}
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
	script := ". ./profile.sh\n" + shortJoin.ReplaceAllLiteralString(x.command, c.joinLine)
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
