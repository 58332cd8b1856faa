package integration

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-containerregistry/pkg/crane"
	"github.com/google/go-containerregistry/pkg/v1/random"
)

// pushEnv makes this test binary push an image to the registry at its value instead of running tests, to be run within
// the network of a host.
const pushEnv = "FANOUT_TEST_PUSH"

// pushRandom is the main function of a process that pushes.
func pushRandom(ref string) error {
	img, err := random.Image(1<<12, 2)
	if err != nil {
		return err
	}
	return crane.Push(img, ref)
}

// cable is a network of its own. Hosts are connected to it and to nothing else.
type cable struct {
	t     *testing.T
	pid   int
	hosts int
}

// host is like a machine: it has its own network, processes, name, /etc, /var, /run and home directory.
type host struct {
	t    *testing.T
	name string
	pid  int
}

// namespace starts a process that keeps new namespaces until the test ends. The script runs in them.
func namespace(t testing.TB, flags uintptr, script string) (pid int, err error) {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script+"\necho ready; exec cat")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | flags, Unshareflags: syscall.CLONE_NEWNS}
	var errs bytes.Buffer
	cmd.Stderr = &errs
	end, err := cmd.StdinPipe()
	if err != nil {
		return 0, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return 0, err
	}
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	t.Cleanup(func() {
		_ = end.Close() // also when this process is killed
		_ = cmd.Wait()  // process 1 of a namespace takes all others there with it
	})
	if n, err := out.Read(make([]byte, 16)); n == 0 {
		_ = cmd.Wait()
		return 0, fmt.Errorf("%w: %s", err, errs.String())
	}
	return cmd.Process.Pid, nil
}

// newCable skips the test where namespaces can't be made.
func newCable(t *testing.T) *cable {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("this test makes network namespaces, which needs root")
	}
	pid, err := namespace(t, 0, "ip link add cable type bridge; ip link set cable up")
	if err != nil {
		t.Skipf("this test makes network namespaces, which is not possible here: %v", err)
	}
	return &cable{t: t, pid: pid}
}

// host adds a host without DNS. As on many machines, its name leads to a loopback address, and Docker has an address.
func (c *cable) host(name string) *host {
	c.t.Helper()
	c.hosts++
	dir := c.t.TempDir()
	for _, d := range []string{"etc", "var/lib", "run", "root"} {
		if err := os.MkdirAll(filepath.Join(dir, d), 0o755); err != nil {
			c.t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, "etc", "hosts"), []byte("127.0.0.1 localhost\n127.0.1.1 "+name+"\n"), 0o644); err != nil {
		c.t.Fatal(err)
	}
	pid, err := namespace(c.t, syscall.CLONE_NEWPID|syscall.CLONE_NEWUTS, fmt.Sprintf(`
		hostname %s
		mount --bind %s /usr/local/bin
		for d in etc var run root; do mount --bind %s/$d /$d; done
		mount -t proc proc /proc
		ip link set lo up
		ip link add docker0 type bridge; ip addr add 172.17.0.1/16 dev docker0; ip link set docker0 up`, name, binaries, dir))
	if err != nil {
		c.t.Skipf("this test makes hosts of namespaces, which is not possible here: %v", err)
	}
	h := &host{t: c.t, name: name, pid: pid}
	for _, x := range []struct {
		pid    int
		script string
	}{
		{c.pid, fmt.Sprintf("ip link add port%d type veth peer name eth%[1]d; ip link set port%[1]d master cable up; ip link set eth%[1]d netns %d", c.hosts, pid)},
		{pid, fmt.Sprintf("ip link set eth%d name eth0; ip addr add 10.99.0.%[1]d/24 dev eth0; ip link set eth0 up; ip route add default via 10.99.0.254", c.hosts)},
	} {
		if out, err := exec.Command("nsenter", "-t", fmt.Sprint(x.pid), "-n", "sh", "-ec", x.script).CombinedOutput(); err != nil {
			c.t.Fatalf("connecting %s: %v: %s", name, err, out)
		}
	}
	return h
}

// command is a line that somebody types at the host as root.
func (h *host) command(ctx context.Context, line string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "nsenter", "-t", fmt.Sprint(h.pid), "-m", "-u", "-n", "-p", "sh", "-c", "cd; exec "+line)
	cmd.Env = []string{"HOME=/root", "USER=root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
	return cmd
}

// run runs a line to its end, and returns what it prints.
func (h *host) run(line string) string {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.t.Context(), waitLimit)
	defer cancel()
	cmd := h.command(ctx, line)
	var errs bytes.Buffer
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		h.t.Fatalf("%s# %s: %v\n%s%s", h.name, line, err, out, errs.String())
	}
	return string(out)
}

// leave starts a line that goes on until the host is removed.
func (h *host) leave(line string) {
	h.t.Helper()
	cmd := h.command(context.Background(), line)
	log, err := os.Create(filepath.Join(h.t.TempDir(), "log"))
	if err != nil {
		h.t.Fatal(err)
	}
	cmd.Stdout, cmd.Stderr = log, log
	if err := cmd.Start(); err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		_ = log.Close()
		if text, err := os.ReadFile(log.Name()); err == nil && h.t.Failed() {
			h.t.Logf("%s# %s\n%s", h.name, line, text)
		}
	})
}

// push pushes a new image from the host to a registry there.
func (h *host) push(ref string) {
	h.t.Helper()
	self, err := os.Executable()
	if err != nil {
		h.t.Fatal(err)
	}
	cmd := exec.Command("nsenter", "-t", fmt.Sprint(h.pid), "-n", self)
	cmd.Env = append(os.Environ(), pushEnv+"="+ref)
	if out, err := cmd.CombinedOutput(); err != nil {
		h.t.Fatalf("pushing %s at %s: %v: %s", ref, h.name, err, out)
	}
}

// readmeCommands returns the commands with which README.md installs fanout, without comments.
func readmeCommands(t *testing.T) (lines []string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "README.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "\n## Install\n")
	_, block, _ := strings.Cut(section, "\n```\n")
	block, _, found := strings.Cut(block, "\n```\n")
	if !found {
		t.Fatal("README.md has no commands under Install")
	}
	for line := range strings.Lines(block) {
		line, _, _ = strings.Cut(line, "#")
		lines = append(lines, strings.TrimSpace(line))
	}
	return lines
}

// TestInstall_ReadmeOnHosts types the commands of README.md, one after another without a pause, on hosts that have
// nothing. They make three sites with certificates, roles and signed records. An image then reaches all of them.
func TestInstall_ReadmeOnHosts(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	net := newCable(t)
	lines := readmeCommands(t)
	var hq *host
	var sites []*host
	printed := "" // by the command before
	site := regexp.MustCompile(`--site (\S+)`)
	for _, line := range lines {
		t.Logf("%s", line)
		switch {
		case strings.HasPrefix(line, "fanoutctl init "):
			hq = net.host(site.FindStringSubmatch(line)[1])
			hq.run(line)
			sites = append(sites, hq)
		case line == "fanoutd join …":
			h := net.host(site.FindStringSubmatch(printed)[1])
			h.leave(strings.TrimSpace(printed))
			sites = append(sites, h)
		case strings.HasPrefix(line, "fanoutd "):
			hq.leave(line)
		default:
			printed = hq.run(line)
		}
	}
	if len(sites) != 3 {
		t.Fatalf("README.md makes %d sites", len(sites))
	}
	eventually(t, "all sites are synced", func() error {
		if out := hq.run("fanoutctl tree"); !strings.Contains(out, "3 sites: 3 synced") {
			return fmt.Errorf("%s", out)
		}
		return nil
	})
	hq.push("localhost:5000/team/app:1")
	hq.run("fanoutctl publish team/app:1 --wait")
	where := hq.run("fanoutctl where team/app:1")
	for _, h := range sites {
		if !regexp.MustCompile(`(?m)^` + h.name + ` .* delivered `).MatchString(where) {
			t.Errorf("%s does not have the image:\n%s", h.name, where)
		}
		if text := h.run("cat /etc/fanout/fanoutd.yaml"); !strings.Contains(text, "records: signed") || !strings.Contains(text, "cert: ") {
			t.Errorf("%s has no certificate, or no signed records:\n%s", h.name, text)
		}
	}
	if out := hq.run("fanoutctl access list"); !strings.Contains(out, "admin  root") {
		t.Errorf("no roles apply:\n%s", out)
	}
}
