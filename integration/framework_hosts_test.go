// This file has hosts in namespaces, on which tests type the commands of the manual.

package integration

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/crane"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/view"
)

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
	dir  string // has its etc, var, run and root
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
	dir := c.t.TempDir()
	for _, d := range []string{"etc", "var/lib", "var/tmp", "run", "root"} {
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
	h := &host{t: c.t, name: name, pid: pid, dir: dir}
	c.connect(h)
	return h
}

// connect gives a host the next address.
func (c *cable) connect(h *host) {
	c.t.Helper()
	c.hosts++
	for _, x := range []struct {
		pid    int
		script string
	}{
		{c.pid, fmt.Sprintf("ip link add port%d type veth peer name eth%[1]d; ip link set port%[1]d master cable up; ip link set eth%[1]d netns %d", c.hosts, h.pid)},
		{h.pid, fmt.Sprintf("ip link set eth%d name eth0; ip addr add 10.99.0.%[1]d/24 dev eth0; ip link set eth0 up; ip route add default via 10.99.0.254", c.hosts)},
	} {
		if out, err := exec.Command("nsenter", "-t", fmt.Sprint(x.pid), "-n", "sh", "-ec", x.script).CombinedOutput(); err != nil {
			c.t.Fatalf("connecting %s: %v: %s", h.name, err, out)
		}
	}
}

// systemdHost adds a host that has booted the real systemd, and has no fanout.
func (c *cable) systemdHost(name string) *host {
	c.t.Helper()
	h := bootSystemd(c.t, name)
	c.connect(h)
	return h
}

// bootSystemd returns a host that has booted the real systemd, and has no network yet.
func bootSystemd(t *testing.T, name string) *host {
	t.Helper()
	var errs bytes.Buffer
	cmd := exec.Command("bash", "testdata/systemd-host.sh")
	cmd.Env, cmd.Stderr = append(os.Environ(), "NAME="+name, "DIR="+t.TempDir()), &errs
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // It must survive Ctrl-C, to remove the host.
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	remove := func() error {
		_ = stdin.Close()
		return cmd.Wait()
	}
	h := &host{t: t, name: name}
	if _, err := fmt.Fscan(stdout, &h.pid); err != nil {
		_ = remove()
		t.Skipf("this test boots systemd in namespaces, which is not possible here: %s", &errs)
	}
	h.dir = fmt.Sprintf("/proc/%d/root", h.pid)
	t.Cleanup(func() {
		if err := remove(); err != nil {
			t.Errorf("removing %s: %v: %s", name, err, &errs)
		}
	})
	h.waitOutput("systemctl is-active systemd-journald", "^active")
	return h
}

// packagedHost adds a host with the real systemd, which has installed /root/fanout.deb.
func (c *cable) packagedHost(name string) *host {
	c.t.Helper()
	for _, program := range []string{"dpkg-deb", "/lib/systemd/systemd"} {
		if _, err := exec.LookPath(program); err != nil {
			c.t.Skipf("this test needs %s", program)
		}
	}
	h := c.systemdHost(name)
	deb, err := os.ReadFile(oneFile(c.t, filepath.Join(quickPackage(c.t, "1"), "*.deb")))
	if err != nil {
		c.t.Fatal(err)
	}
	h.appendFile("root/fanout.deb", string(deb))
	h.run("dpkg --install fanout.deb")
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
	out, err := h.try(line)
	if err != nil {
		h.t.Fatal(err)
	}
	return out
}

// try is run for a line that may fail.
func (h *host) try(line string) (string, error) {
	ctx, cancel := context.WithTimeout(h.t.Context(), waitLimit)
	defer cancel()
	cmd := h.command(ctx, line)
	var errs bytes.Buffer
	cmd.Stderr, cmd.WaitDelay = &errs, waitLimit
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s# %s: %w\n%s%s", h.name, line, err, out, errs.String())
	}
	return string(out), err
}

// appendFile appends to a file of the host.
func (h *host) appendFile(file, text string) {
	h.t.Helper()
	file = filepath.Join(h.dir, file)
	old, _ := os.ReadFile(file)
	if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, append(old, text...), 0o644)); err != nil {
		h.t.Fatal(err)
	}
}

// runInBackground starts a line that goes on until the host is removed.
func (h *host) runInBackground(line string) {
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

// serveEmptyHarbor starts a Harbor without a robot account at a loopback address of the host, and returns its URL.
func (h *host) serveEmptyHarbor() string {
	h.t.Helper()
	harbor := harbortest.New(harbortest.Config{NoAccount: true})
	server := httptest.NewUnstartedServer(harbor)
	_ = server.Listener.Close()
	if err := callIn(h.pid, func() (err error) {
		server.Listener, err = net.Listen("tcp", "127.0.0.1:0")
		return err
	}); err != nil {
		h.t.Fatal(err)
	}
	server.Start()
	h.t.Cleanup(func() { harbor.Close(); server.Close() })
	return server.URL
}

// packageVersion returns the version of the host's package.
func (h *host) packageVersion() string { return strings.Fields(h.run("dpkg-query --show fanout"))[1] }

// waitOutput waits until a line succeeds, and its output matches a pattern.
func (h *host) waitOutput(line, pattern string) {
	h.t.Helper()
	eventually(h.t, line+" prints "+pattern, func() error {
		out, err := h.try(line)
		if err == nil && !regexp.MustCompile(pattern).MatchString(out) {
			err = fmt.Errorf("%s", out)
		}
		return err
	})
}

// requireFails checks that a line fails with an error that matches a pattern.
func (h *host) requireFails(line, pattern string) {
	h.t.Helper()
	if _, err := h.try(line); err == nil || !regexp.MustCompile(pattern).MatchString(err.Error()) {
		h.t.Errorf("%s# %s: got %v, want an error with %s", h.name, line, err, pattern)
	}
}

// withNames lets the host resolve the names of the sites.
func (h *host) withNames() *host {
	h.appendFile("etc/hosts", "10.99.0.1 hq.example.com\n10.99.0.2 gd.example.com\n10.99.0.5 sz.example.com\n")
	return h
}

// withPodman lets the host run Podman, and resolve the names of the sites.
func (h *host) withPodman() *host {
	h.withNames()
	h.appendFile("etc/passwd", "root:x:0:0::/root:/bin/sh\n")
	h.appendFile("etc/containers/policy.json", `{"default": [{"type": "insecureAcceptAnything"}]}`)
	h.appendFile("etc/containers/storage.conf", "[storage]\ndriver = 'vfs'\nrunroot = '/run/storage'\ngraphroot = '/var/lib/storage'\n")
	h.appendFile("etc/containers/containers.conf", "[engine]\nlock_type = 'file'\nevents_logger = 'none'\ncgroup_manager = 'cgroupfs'\n")
	return h
}

// build gives the host's Podman a new image with headquarters' name, and returns that name.
func (h *host) build(ref string) string {
	h.t.Helper()
	name := hqRegistry + "/" + ref
	if err := crane.Save(namedImage(h.t, name), name, filepath.Join(h.dir, "root", "image.tar")); err != nil {
		h.t.Fatal(err)
	}
	h.run("podman load -i image.tar")
	return name
}

// requirePulls checks that containerd and Podman pull an image of headquarters, and removes it again.
func (h *host) requirePulls(ref string) {
	h.t.Helper()
	for _, command := range []string{ctrPull, "ctr images rm --sync ", podmanPull, "podman rmi "} {
		h.run(command + hqRegistry + "/" + ref)
	}
}

// requireNodeCheck checks that "node check" sees containerd and Podman pull some names from a group, and leaves
// no image.
func (h *host) requireNodeCheck(group string, names ...string) {
	h.t.Helper()
	out := h.run("fanoutctl node check")
	for _, program := range []string{"containerd", "podman"} {
		for _, name := range names {
			if !regexp.MustCompile(program + " +pull " + name + " +ok +comes from " + group + "\n").MatchString(out) {
				h.t.Errorf("%s does not pull %s from %s:\n%s", program, name, group, out)
			}
		}
	}
	if left := h.run("ctr -n k8s.io images ls -q"); left != "" || strings.Contains(h.run("podman images"), "probe") {
		h.t.Errorf("the check has left an image: %s", left)
	}
}

// serveHarbor serves a Harbor at hqRegistry in the host's network. It has no robot account yet.
func (h *host) serveHarbor() *harbortest.Harbor {
	h.t.Helper()
	harbor := harbortest.New(harbortest.Config{NoAccount: true, HookTransport: transportIn(h.pid)})
	server := &httptest.Server{Config: &http.Server{Handler: harbor}}
	err := callIn(h.pid, func() (err error) {
		server.Listener, err = net.Listen("tcp", "10.99.0.1:5000")
		return err
	})
	if err != nil {
		h.t.Fatal(err)
	}
	server.StartTLS() // its certificate is for *.example.com
	h.t.Cleanup(func() {
		harbor.Close()
		server.Close()
	})
	h.appendFile(harborCA, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
	return harbor
}

// clientOf returns the options with which crane connects from the host to the registry of another one. ca is a file there.
func (h *host) clientOf(server *host, ca string, login pullLogin) []crane.Option {
	h.t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(server.run("cat " + ca)))
	address := regexp.MustCompile(`10\.99\.0\.\d+`).FindString(server.run("ip -4 address show eth0")) + ":5000"
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return transportIn(h.pid).DialContext(ctx, network, address)
	}
	return []crane.Option{
		crane.WithAuth(&authn.Basic{Username: login.name, Password: login.secret}),
		crane.WithTransport(&http.Transport{DialContext: dial, TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}),
	}
}

// startAgent leaves a line running, and writes the ID of its process to the file agent.pid.
func (h *host) startAgent(line string) {
	h.t.Helper()
	h.run("rm -f agent.sh")
	h.appendFile("root/agent.sh", "echo $$ > agent.pid\nexec "+strings.TrimSpace(line)+"\n")
	h.runInBackground("sh agent.sh")
}

// waitNoWarnings waits until no check of doctor warns or fails.
func (h *host) waitNoWarnings() {
	h.t.Helper()
	eventually(h.t, "doctor at "+h.name+" has no warnings", func() error {
		out, err := h.try("fanoutctl doctor")
		if warnings := regexp.MustCompile(`.*  warn  .*`).FindAllString(out, -1); warnings != nil {
			return fmt.Errorf("it has %q", warnings)
		}
		return err
	})
}

// waitProblems waits until status lists one problem for each of the sorted sites, and no other.
func (h *host) waitProblems(sites ...string) {
	h.t.Helper()
	within(h.t, 2*waitLimit, fmt.Sprint("status at ", h.name, " has problems of ", sites), func() error {
		out, exit := h.try("fanoutctl status -o json") // it exits with 3 if there are problems
		var status view.Status
		if err := json.Unmarshal([]byte(out), &status); err != nil {
			return fmt.Errorf("%w: %w", err, exit)
		}
		var got []string
		for _, p := range status.Problems {
			got = append(got, p.Subject.Site)
		}
		slices.Sort(got)
		if !slices.Equal(got, sites) {
			return fmt.Errorf("the problems are %+v", status.Problems)
		}
		return nil
	})
}

// debScript packs the programs in $1 with the real units and scripts, as version $2, into the directory $3.
// "make package" would compile them again for minutes.
const debScript = `
root=$3/root
install -D -t $root/usr/bin $1/fanoutd $1/fanoutctl
install -D -m 644 -t $root/usr/lib/systemd/system ../deploy/*.service ../deploy/*.timer
install -d -m 700 $root/etc/fanout
for script in preinstall:preinst postinstall:postinst preremove:prerm postremove:postrm; do
	install -D ../deploy/packages/${script%:*}.sh $root/DEBIAN/${script#*:}
done
printf 'Package: fanout\nVersion: %s\nArchitecture: %s\nMaintainer: test\nDescription: test\n' \
	$2 $(dpkg --print-architecture) >$root/DEBIAN/control
dpkg-deb -Znone --build $root $3
rm -r $root
`

// quickPackage returns a directory with a package for Debian.
func quickPackage(t *testing.T, version string) string {
	t.Helper()
	dir := t.TempDir()
	if out, err := exec.Command("sh", "-ec", debScript, "sh", binaries, version, dir).CombinedOutput(); err != nil {
		t.Fatalf("making a package: %v\n%s", err, out)
	}
	return dir
}

// hqRegistry is headquarters' registry in README.md.
const hqRegistry = "hq.example.com:5000"

// namedImage returns a small image that a runtime can unpack. Its only file has the name.
func namedImage(t *testing.T, name string) ggcr.Image {
	t.Helper()
	layer, err := crane.Layer(map[string][]byte{"name": []byte(name)})
	if err != nil {
		t.Fatal(err)
	}
	img, err := mutate.ConfigFile(empty.Image, &ggcr.ConfigFile{OS: "linux", Architecture: runtime.GOARCH, RootFS: ggcr.RootFS{Type: "layers"}})
	if err == nil {
		img, err = mutate.AppendLayers(img, layer)
	}
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// The commands with which a node pulls. containerd sends a pull secret that only headquarters knows.
const (
	ctrPull    = "ctr images pull --snapshotter native --hosts-dir /etc/containerd/certs.d --user robot:secret "
	podmanPull = "podman pull "
)

// containerdConfig lets containerd pull for Kubernetes, on any file system.
const containerdConfig = `version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "native"
[plugins."io.containerd.grpc.v1.cri".registry]
config_path = "/etc/containerd/certs.d"
`

// oneFile returns the one file that matches a pattern.
func oneFile(t *testing.T, pattern string) string {
	t.Helper()
	found, err := filepath.Glob(pattern)
	if err != nil || len(found) != 1 {
		t.Fatalf("%s: %q, %v; want one file", pattern, found, err)
	}
	return found[0]
}

// pullLogin is a pull secret. The zero value is none.
type pullLogin struct{ name, secret string }

// harborCA is the file at headquarters with the CA of its Harbor.
const harborCA = "/etc/harbor/ca.crt"
