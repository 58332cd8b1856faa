package integration

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"
)

// pushAll makes every client push a new tag and its moving tag at the same time, and tells the masters' test
// what to expect.
func pushAll(m *masters, clients []*lbClient, what string) {
	m.t.Helper()
	var wg sync.WaitGroup
	var mu sync.Mutex
	for i, c := range clients {
		wg.Go(func() {
			for _, tag := range []string{what, "latest"} {
				ref := fmt.Sprintf("app/client-%d:%s", i, tag)
				digest, err := c.push(ref)
				if err != nil {
					m.t.Errorf("%s pushes %s: %v", c.addr, ref, err)
				}
				mu.Lock()
				m.expected[ref] = digest
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	if m.t.Failed() {
		m.t.FailNow()
	}
}

// TestTwoMastersBehindALoadBalancer_Long: with deploy/haproxy/haproxy.cfg, each client reaches one master, and all
// registries become equal. While one agent is down, its clients push to the other master.
func TestTwoMastersBehindALoadBalancer_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	if _, err := exec.LookPath("haproxy"); err != nil {
		t.Skip("no haproxy in PATH: apt-get install haproxy")
	}
	m, _ := startMasters(t, true)
	lb := startBalancer(t, m)
	testUploadThroughBalancer(t, m, lb)
	var clients []*lbClient
	for i := range 6 {
		clients = append(clients, lb.client(i+1))
	}
	pushAll(m, clients, "first")
	pushAll(m, clients, "second")
	m.waitServeAll(m.a, m.b, m.gd)
	home := map[*lbClient]string{}
	var ofA, ofB *lbClient
	for i, c := range clients {
		met := c.met(0)
		if len(met) != 1 {
			t.Fatalf("%s met %v", c.addr, met)
		}
		switch home[c] = met[0]; met[0] {
		case "masters/a":
			ofA = c
			m.waitPublishedBy(m.a, fmt.Sprintf("app/client-%d:first", i))
		case "masters/b":
			ofB = c
			m.waitPublishedBy(m.b, fmt.Sprintf("app/client-%d:first", i))
		}
	}
	if ofA == nil || ofB == nil {
		t.Fatalf("all clients meet one master: %v", home)
	}

	// The agent of A is killed. Until the balancer notices that, A's registry still accepts pushes. Then new
	// pushes go to B.
	from := len(lb.lines(0))
	begin := time.Now()
	m.a.kill()
	early, err := ofA.push("app/early:1")
	if err != nil {
		t.Fatal(err)
	}
	lb.waitLogged(from, "Server masters/a is DOWN")
	t.Logf("noticed %s after the agent's end", time.Since(begin).Round(time.Millisecond))
	m.b.waitReady()
	from = len(lb.lines(0))
	pushAll(m, clients, "down")
	m.waitServeAll(m.b, m.gd)
	for _, c := range clients {
		if met := c.met(from); !slices.Equal(met, []string{"masters/b"}) {
			t.Errorf("%s met %v while the agent of A was down", c.addr, met)
		}
	}

	m.a.start()
	lb.waitLogged(from, "Server masters/a is UP")
	from = len(lb.lines(0))
	m.expected["app/early:1"] = early
	pushAll(m, clients, "back")
	m.waitServeAll(m.a, m.b, m.gd)
	for _, c := range clients {
		if met := c.met(from); !slices.Equal(met, []string{"masters/b"}) {
			t.Errorf("%s met %v after A had returned, which would break an upload", c.addr, met)
		}
	}
	m.requireNoConflicts()
	testNoAgentReady(m, lb, ofA)
}

// testUploadThroughBalancer: the location of an upload leads back to the balancer, whatever headers the
// client sends, and the registry gets the bytes while the request is still running.
func testUploadThroughBalancer(t *testing.T, m *masters, lb *balancer) {
	t.Helper()
	c := lb.client(99)
	do := func(method, address string, body io.Reader) *http.Response {
		t.Helper()
		req, err := http.NewRequest(method, address, body)
		if err != nil {
			t.Fatal(err)
		}
		req.Host = "registry.example.com"
		req.Header.Set("X-Forwarded-Host", "elsewhere.example.com")
		req.Header.Set("X-Forwarded-Proto", "gopher")
		req.Header.Set("Forwarded", "host=elsewhere.example.com;proto=gopher")
		resp, err := c.http.RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		_ = resp.Body.Close()
		return resp
	}
	resp := do(http.MethodPost, "http://"+lb.addr+"/v2/app/upload/blobs/uploads/", nil)
	location, err := resp.Location()
	if err != nil || resp.StatusCode != http.StatusAccepted || location.Scheme != "http" || location.Host != lb.addr {
		t.Fatalf("an upload was answered %d, location %v, %v", resp.StatusCode, location, err)
	}

	const size = 4 * mib
	r, w := io.Pipe()
	answered := make(chan *http.Response, 1)
	go func() { answered <- do(http.MethodPatch, location.String(), r) }()
	if _, err := w.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	eventually(t, "what was sent is in a registry before the request ends", func() error {
		var held int64
		for _, s := range []*site{m.a, m.b} {
			files, err := filepath.Glob(filepath.Join(s.own.Dir, "data/docker/registry/v2/repositories/app/upload/_uploads/*/data"))
			if err != nil {
				return err
			}
			for _, f := range files {
				if fi, err := os.Stat(f); err == nil {
					held += fi.Size()
				}
			}
		}
		if held < size/2 { // buffers hold far less
			return fmt.Errorf("%d bytes are", held)
		}
		return nil
	})
	select {
	case resp := <-answered:
		t.Fatalf("the request has ended with %d", resp.StatusCode)
	default:
	}
	_ = w.Close()
	if resp := <-answered; resp.StatusCode != http.StatusAccepted {
		t.Errorf("the upload's part was answered %d", resp.StatusCode)
	}
}

// testNoAgentReady: while no agent is ready, nothing can be published, but the registries still work, and
// a client that has moved to B stays there.
func testNoAgentReady(m *masters, lb *balancer, ofA *lbClient) {
	m.t.Helper()
	from := len(lb.lines(0))
	m.a.kill()
	m.b.kill()
	lb.waitLogged(from, "Server masters/a is DOWN")
	lb.waitLogged(from, "Server masters/b is DOWN")
	from = len(lb.lines(0))
	digest, err := ofA.push("app/late:1")
	if err != nil {
		m.t.Fatal(err)
	}
	if met := ofA.met(from); !slices.Equal(met, []string{"serving/b"}) {
		m.t.Errorf("%s met %v while no agent was ready", ofA.addr, met)
	}
	m.expected["app/late:1"] = digest
	m.a.start()
	m.b.start()
	m.waitServeAll(m.a, m.b, m.gd)
	m.requireNoConflicts()
}
