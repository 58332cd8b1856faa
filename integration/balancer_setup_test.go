// This file tests haproxy.cfg in the surroundings that an install may have. Small web servers stand for the masters.

package integration

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/user"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/net/dns/dnsmessage"
)

// stubMaster is a registry and an agent that answer with the master's letter.
type stubMaster struct {
	letter          string
	registry, agent *httptest.Server
	notReady        atomic.Bool
	checkedHost     atomic.Value // the Host of the last check of the registry
}

func startStubMasters(t *testing.T) (a, b *stubMaster) {
	t.Helper()
	a, b = &stubMaster{letter: "A"}, &stubMaster{letter: "B"}
	for _, m := range []*stubMaster{a, b} {
		m.registry = httptest.NewServer(http.HandlerFunc(m.serveRegistry))
		m.agent = httptest.NewServer(http.HandlerFunc(m.serveAgent))
		t.Cleanup(m.registry.Close)
		t.Cleanup(m.agent.Close)
	}
	return a, b
}

func (m *stubMaster) serveRegistry(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/v2/" {
		m.checkedHost.Store(r.Host)
	}
	_, _ = io.WriteString(w, "registry "+m.letter)
}

func (m *stubMaster) serveAgent(w http.ResponseWriter, r *http.Request) {
	if m.notReady.Load() || r.RequestURI != "/readyz?for=balancer" {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	_, _ = io.WriteString(w, "agent "+m.letter)
}

// at returns the variables with which HAProxy looks for the master at a host.
func (m *stubMaster) at(host string) []string {
	address := func(s *httptest.Server) string {
		_, port, _ := net.SplitHostPort(s.Listener.Addr().String())
		return net.JoinHostPort(host, port)
	}
	return masterVariables(m.letter, address(m.registry), address(m.agent))
}

// checkAnswer asks for a path, and looks for words in the status and the body.
func (b *balancer) checkAnswer(path string, words ...string) error {
	resp, err := http.Get("http://" + b.addr + path)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	return checkContains(resp.Status+" "+string(body), words...)
}

func (b *balancer) waitAnswer(path string, words ...string) {
	b.t.Helper()
	eventually(b.t, "haproxy answers "+path, func() error { return b.checkAnswer(path, words...) })
}

// startNameServer resolves the names that are keys of a map to 127.0.0.1. It returns its address.
func startNameServer(t *testing.T, names *sync.Map) string {
	t.Helper()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	go func() {
		query := make([]byte, 1500)
		for {
			n, from, err := conn.ReadFrom(query)
			if err != nil {
				return
			}
			if answer, err := answerNameQuery(query[:n], names); err == nil {
				_, _ = conn.WriteTo(answer, from)
			}
		}
	}()
	return conn.LocalAddr().String()
}

func answerNameQuery(query []byte, names *sync.Map) ([]byte, error) {
	var m dnsmessage.Message
	if err := m.Unpack(query); err != nil {
		return nil, err
	}
	m.Response = true
	for _, q := range m.Questions {
		if _, known := names.Load(q.Name.String()); !known {
			m.RCode = dnsmessage.RCodeNameError
		} else if q.Type == dnsmessage.TypeA {
			m.Answers = append(m.Answers, dnsmessage.Resource{
				Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class},
				Body:   &dnsmessage.AResource{A: [4]byte{127, 0, 0, 1}},
			})
		}
	}
	return m.Pack()
}

// TestBalancerStartsWithoutAMastersName_Long: clients reach the other master.
func TestBalancerStartsWithoutAMastersName_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	a, b := startStubMasters(t)
	gone := strings.Repeat("b", 64) + ".invalid" // too long for DNS, so no name server is asked
	lb := runBalancer(t, slices.Concat(a.at("127.0.0.1"), b.at(gone))...)
	lb.waitAnswer("/", "200", "registry A")
	lb.waitAnswer("/fanout/agent-b", "503")
}

// TestBalancerFollowsNames_Long: with FANOUT_LB_DNS, a master gets clients when its name returns.
func TestBalancerFollowsNames_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	a, b := startStubMasters(t)
	var names sync.Map
	names.Store("a.test.", true)
	lb := runBalancer(t, append(slices.Concat(a.at("a.test"), b.at("b.test")), "FANOUT_LB_DNS="+startNameServer(t, &names))...)
	lb.waitAnswer("/", "200", "registry A")
	lb.waitAnswer("/fanout/agent-b", "503")

	names.Store("b.test.", true)
	a.notReady.Store(true)
	lb.waitAnswer("/", "200", "registry B")
}

// TestBalancerChecksRegistriesUnderTheirNames_Long: an ingress would answer 404 to any other name.
func TestBalancerChecksRegistriesUnderTheirNames_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	a, b := startStubMasters(t)
	runBalancer(t, append(slices.Concat(a.at("127.0.0.1"), b.at("127.0.0.1")), "FANOUT_B_TLS_NAME=b.test")...)
	for m, want := range map[*stubMaster]string{a: a.registry.Listener.Addr().String(), b: "b.test"} {
		eventually(t, m.letter+" is checked as "+want, func() error {
			if got := m.checkedHost.Load(); got != want {
				return fmt.Errorf("the Host is %v", got)
			}
			return nil
		})
	}
}

// TestBalancerShowsAgentsThatItCannotReach_Long: the manual's check fails from the start, although clients are served.
func TestBalancerShowsAgentsThatItCannotReach_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	a, b := startStubMasters(t)
	b.agent.Close()
	lb := runBalancer(t, slices.Concat(a.at("127.0.0.1"), b.at("127.0.0.1"))...)
	if err := lb.checkAnswer("/fanout/agent-b", "503", "Agent B"); err != nil {
		t.Error(err)
	}
	lb.waitAnswer("/fanout/agent-a", "200", "agent A")

	a.agent.Close()
	lb.waitLogged(0, "Server masters/a is DOWN")
	lb.waitAnswer("/fanout/agent-a", "503", "Agent A")
	lb.waitAnswer("/", "200", "registry")
}

// TestBalancerDoesNotServeAsRoot_Long: that needs no variable.
func TestBalancerDoesNotServeAsRoot_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	a, b := startStubMasters(t)
	want, err := user.Lookup("haproxy")
	if err != nil || os.Geteuid() != 0 {
		t.Skip("needs root, and the user haproxy")
	}
	lb := runHAProxy(t, append(slices.Concat(a.at("127.0.0.1"), b.at("127.0.0.1")), "FANOUT_LB_CHROOT="+t.TempDir()))
	lb.waitAnswer("/", "200", "registry")
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", lb.pid))
	if err != nil {
		t.Fatal(err)
	}
	if err := checkContains(string(status), "Uid:"+strings.Repeat("\t"+want.Uid, 4), "Gid:"+strings.Repeat("\t"+want.Gid, 4)); err != nil {
		t.Error(err)
	}
}
