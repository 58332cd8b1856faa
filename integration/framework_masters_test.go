// This file has headquarters with two registries, and its load balancer.

package integration

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// masters is a headquarters of two registries, each with an agent, with or without a witness, and a province
// below.
type masters struct {
	t        *testing.T
	a, b, w  *site // w is nil if there is no witness
	gd       *site
	expected map[string]string // what all registries should show: ref → digest
}

const witnessRegistry = "registry: {type: none}\n"

func startMasters(t *testing.T, witness bool, more ...spec) (*masters, map[string]*site) {
	t.Helper()
	specs := []spec{{name: "hq-a", group: "hq", registry: true}, {name: "hq-b", group: "hq", registry: true}, {name: "gd-a", group: "hq/gd"}}
	if witness {
		specs = append(specs, spec{name: "hq-w", group: "hq", extra: witnessRegistry})
	}
	sites := start(t, append(specs, more...)...)
	return mastersOf(t, sites), sites
}

// mastersOf returns the masters of a running fabric.
func mastersOf(t *testing.T, sites map[string]*site) *masters {
	return &masters{t: t, a: sites["hq-a"], b: sites["hq-b"], w: sites["hq-w"], gd: sites["gd-a"], expected: map[string]string{}}
}

// other is the other master.
func (m *masters) other(s *site) *site {
	if s == m.a {
		return m.b
	}
	return m.a
}

// push pushes a new image at a master and expects it everywhere from then on.
func (m *masters) push(at *site, ref string) {
	m.t.Helper()
	m.expected[ref] = push(m.t, at, ref, image(m.t, 32<<10, 1))
}

// makeRoot makes a master root of headquarters.
func (m *masters) makeRoot(s *site) {
	m.t.Helper()
	eventually(m.t, s.name+" leads", func() error {
		if now := s.rootName(); now == s.name {
			return nil
		}
		out, _ := s.ctl("member", "lead", s.name)
		return fmt.Errorf("%s", out)
	})
}

// waitServeAll waits until these sites show everything that was pushed, and checks that all content is there.
func (m *masters) waitServeAll(sites ...*site) {
	m.t.Helper()
	for _, s := range sites {
		for ref, digest := range m.expected {
			eventually(m.t, s.name+" shows "+ref, func() error { return checkServes(m.t, s, ref, digest) })
		}
	}
}

// requireNoConflicts checks that no conflict is listed after all agents have checked what was pushed.
func (m *masters) requireNoConflicts() {
	m.t.Helper()
	for ref, digest := range m.expected {
		m.a.waitDeliveredEverywhere(ref, digest)
	}
	var doc conflictDoc
	m.b.ctlJSON(&doc, "conflicts")
	if len(doc.Conflicts) != 0 {
		m.t.Errorf("conflicts are listed: %+v", doc)
	}
}

// waitPublishedBy waits until a master's agent reports that it published a ref, which shows that its registry got
// the push.
func (m *masters) waitPublishedBy(at *site, ref string) {
	m.t.Helper()
	eventually(m.t, at.name+" published "+ref, func() error {
		for line := range strings.Lines(at.mustCtl("events")) {
			if checkContains(line, " Published ", at.name, ref) == nil {
				return nil
			}
		}
		return errors.New("not yet")
	})
}

// waitPublished waits until a master's catalog has what was pushed.
func (m *masters) waitPublished(at *site, ref string) {
	m.t.Helper()
	eventually(m.t, ref+" is published", func() error {
		out, _ := at.getDocument(nil, "images", "repository", "app/web")
		return checkContains(string(out), m.expected[ref])
	})
}

// balancer is HAProxy in front of two masters, with the unchanged file of deploy/haproxy.
type balancer struct {
	t    testing.TB
	addr string
	pid  int

	mu  sync.Mutex
	log bytes.Buffer
}

// startBalancer skips the test if HAProxy is not installed.
func startBalancer(t testing.TB, m *masters) *balancer {
	t.Helper()
	for _, s := range []*site{m.a, m.b} {
		eventually(t, s.name+" is ready for the load balancer", func() error {
			return answersOK(http.DefaultClient, "http://"+s.http+"/readyz?for=balancer")
		})
	}
	return runBalancer(t, slices.Concat(masterVariables("A", m.a.reg, m.a.http), masterVariables("B", m.b.reg, m.b.http))...)
}

// masterVariables returns the variables of haproxy.cfg for the addresses of master A or B.
func masterVariables(letter, registry, agent string) []string {
	host, port, _ := net.SplitHostPort(agent)
	prefix := "FANOUT_" + letter
	return []string{prefix + "_REGISTRY=" + registry, prefix + "_AGENT_HOST=" + host, prefix + "_AGENT_PORT=" + port}
}

// runBalancer starts HAProxy on a free address, with more variables. It keeps the test's user: only root can change
// that, and the change would cancel the signal that ends HAProxy with the test.
func runBalancer(t testing.TB, variables ...string) *balancer {
	t.Helper()
	return runHAProxy(t, append([]string{"FANOUT_LB_USER="}, variables...))
}

// runHAProxy starts HAProxy on a free address, and adds no other variable.
func runHAProxy(t testing.TB, variables []string) *balancer {
	t.Helper()
	path, err := exec.LookPath("haproxy")
	if err != nil {
		t.Skip("no haproxy in PATH: apt-get install haproxy")
	}
	free := &addresses{t: t}
	b := &balancer{t: t, addr: free.next()}
	free.release()
	cmd := exec.Command(path, "-db", "-f", filepath.Join("..", "deploy", "haproxy", "haproxy.cfg"))
	cmd.Env = append(os.Environ(), "FANOUT_LB_BIND="+b.addr)
	cmd.Env = append(cmd.Env, variables...)
	out := &lockedWriter{mu: &b.mu, w: &b.log}
	cmd.Stdout, cmd.Stderr = out, out
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	b.pid = cmd.Process.Pid
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("log of haproxy:\n%s", b.lines(0))
		}
	})
	eventually(t, "the load balancer answers", func() error {
		conn, err := net.Dial("tcp", b.addr)
		if err != nil {
			return err
		}
		return conn.Close()
	})
	return b
}

// lines returns what was logged from an offset on.
func (b *balancer) lines(from int) string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return string(b.log.Bytes()[from:])
}

// waitLogged waits until a text is logged after an offset.
func (b *balancer) waitLogged(from int, words string) {
	b.t.Helper()
	eventually(b.t, "haproxy says "+words, func() error {
		if !strings.Contains(b.lines(from), words) {
			return errors.New("not yet")
		}
		return nil
	})
}

// lbClient is a client with its own source address.
type lbClient struct {
	b    *balancer
	addr string
	http http.RoundTripper
}

func (b *balancer) client(i int) *lbClient {
	addr := fmt.Sprintf("127.0.%d.%d", 9+i/256, i%256)
	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(addr)}}
	tr := &http.Transport{DialContext: dialer.DialContext}
	b.t.Cleanup(tr.CloseIdleConnections)
	return &lbClient{b, addr, tr}
}

// met returns the master, as backend/server, that handled the client's requests in the log from an offset on.
// Requests are logged when they have ended. The client's first attempt, with TLS, reaches no master.
func (c *lbClient) met(from int) []string {
	servers := map[string]bool{}
	for line := range strings.Lines(c.b.lines(from)) {
		if words := strings.Fields(line); len(words) > 2 && strings.HasPrefix(words[0], c.addr+":") && !strings.HasSuffix(words[1], "<NOSRV>") {
			servers[words[1]] = true
		}
	}
	return slices.Sorted(maps.Keys(servers))
}

// push pushes a new image through the balancer.
func (c *lbClient) push(ref string) (digest string, err error) {
	r, err := name.ParseReference(c.b.addr+"/"+ref, name.Insecure)
	if err != nil {
		return "", err
	}
	img := image(c.b.t, 64<<10, 2)
	d, err := img.Digest()
	if err != nil {
		return "", err
	}
	return d.String(), remote.Write(r, img, remote.WithTransport(c.http))
}
