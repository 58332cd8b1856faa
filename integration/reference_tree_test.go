package integration

import (
	"context"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// This file builds the reference tree beside Harbor, with "harbor setup" as docs/install/harbor.md shows it.
// It writes no configuration.
// The hosts have no systemd, so agents are started and restarted as the manual says for that case.

const (
	referenceHarbor = "https://harbor.example.com"
	harborSetup     = "env FANOUT_HARBOR_PASSWORD=" + harbortest.AdministratorPassword + " fanoutctl harbor setup --url " + referenceHarbor
	startAgent      = "fanoutd --config /etc/fanout/fanoutd.yaml"
)

// referenceTree has three members beside one Harbor, a province of three, two cities, a person and a pipeline.
type referenceTree struct {
	t        *testing.T
	net      *cable
	harbor   *harbortest.Harbor
	server   *httptest.Server // of harbor
	machines map[string]*siteHost
	carol    *host  // an admin, on her own machine
	ci       *host  // runs the pipeline
	ciEnv    string // the variables of its jobs
}

// siteHost is a host with an agent.
type siteHost struct {
	*host
	ip string
	// cycles counts how often it was powered off or on. It is odd until the agent is ready again.
	cycles atomic.Int32
}

func newReferenceTree(t *testing.T) *referenceTree {
	r := &referenceTree{t: t, net: newCable(t), machines: map[string]*siteHost{}}
	r.startHarbor()

	first := r.machine("hq-a")
	first.run("fanoutctl init --site hq-a --registry " + referenceHarbor)
	first.start(startAgent)
	first.setUpHarbor()
	r.joinBelow(first.host, "hq/guangdong", "gd-a")
	r.joinBelow(first.host, "hq/guangdong/shenzhen", "sz-a")
	r.joinBelow(first.host, "hq/guangdong/zhuhai", "zh-a")

	if err := os.CopyFS(filepath.Join(first.dir, "root", "fabric"), os.DirFS("../deploy/fabric")); err != nil {
		t.Fatal(err)
	}
	first.run(`sed -i 's/users: \[admin\]/users: [root, carol]/' fabric/access.yaml`) // as its first line asks
	first.run("fanoutctl apply -f fabric --prune-all --yes")
	r.carol = r.net.host("carol")
	r.carol.run(first.run("fanoutctl token create --user carol"))

	r.joinHeadquarters(first.host, "hq-b")
	r.joinHeadquarters(first.host, "hq-c")
	r.joinBelow(first.host, "hq/guangdong", "gd-b")
	r.joinBelow(first.host, "hq/guangdong", "gd-c")
	r.isSynced()

	r.ci = r.net.host("ci")
	line := strings.TrimSpace(first.run("fanoutctl token create --user ci --cert-ttl 90d"))
	servers := regexp.MustCompile(`[0-9.]+:7400(,[0-9.]+:7400)*`).FindString(r.ci.run(line + " --out ci 2>&1"))
	r.ciEnv = "env FANOUT_TLS_CERT=ci/tls.crt FANOUT_TLS_KEY=ci/tls.key FANOUT_TLS_CA=ci/ca.crt FANOUT_SERVER=" + servers
	return r
}

// startHarbor starts the double of Harbor on the first host of the network. It has no account for fanout yet.
func (r *referenceTree) startHarbor() {
	h := r.net.host("harbor")
	r.harbor = harbortest.New(harbortest.Config{
		NoAccount: true, HookTransport: transportIn(h.pid),
		Knobs: harbortest.Knobs{ArtifactRight: true, DeleteRight: true, WebhookRight: true},
	})
	r.harbor.SetProject("shop", harbortest.Project{})
	r.harbor.SetProject("team", harbortest.Project{})
	r.server = httptest.NewUnstartedServer(r.harbor)
	_ = r.server.Listener.Close()
	if err := callIn(h.pid, func() (err error) {
		r.server.Listener, err = net.Listen("tcp", "10.99.0.1:443")
		return err
	}); err != nil {
		r.t.Fatal(err)
	}
	r.server.Config.ErrorLog = log.New(io.Discard, "", 0) // clients drop the connections that they do not need
	r.server.StartTLS()
	r.t.Cleanup(func() {
		r.harbor.Close()
		r.server.CloseClientConnections()
		r.server.Close()
	})
}

// toHarbor returns the transport with which a host reaches Harbor by its name.
func (r *referenceTree) toHarbor(from *host) *http.Transport {
	transport := transportIn(from.pid)
	dial := transport.DialContext
	transport.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return dial(ctx, network, r.server.Listener.Addr().String())
	}
	transport.TLSClientConfig = r.server.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
	return transport
}

// machine adds an empty machine that knows Harbor's name and trusts its certificate.
func (r *referenceTree) machine(site string) *siteHost {
	m := &siteHost{host: r.net.host(site)}
	m.ip = fmt.Sprint("10.99.0.", r.net.hosts)
	m.appendFile("etc/hosts", "10.99.0.1 harbor.example.com\n")
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: r.server.Certificate().Raw})
	m.appendFile("etc/ssl/certs/ca-certificates.crt", string(certificate))
	r.machines[site] = m
	return m
}

// joinHeadquarters adds a member beside Harbor, with a token that is created at an admin's host.
func (r *referenceTree) joinHeadquarters(admin *host, site string) {
	m := r.machine(site)
	line := admin.run("fanoutctl token create --group hq --site " + site)
	m.start(strings.TrimSpace(line) + " --registry " + referenceHarbor)
	admin.waitOutput("fanoutctl tree", site+` .* requires an account`)
	m.setUpHarbor()
}

// joinBelow adds a site with the embedded registry.
func (r *referenceTree) joinBelow(admin *host, group, site string) {
	m := r.machine(site)
	m.start(admin.run(fmt.Sprintf("fanoutctl token create --group %s --site %s --registry-host %s", group, site, m.ip)))
	admin.waitOutput("fanoutctl tree", site+` .* synced`)
}

// removeLost follows "A member of headquarters is lost" of docs/fix/emergencies.md at another member.
func (r *referenceTree) removeLost(site string, at *siteHost) {
	at.run("fanoutctl ca revoke site " + site)
	at.run("fanoutctl member remove " + site)
	at.run(harborSetup + " --remove --site " + site)
	delete(r.machines, site)
}

// isSynced waits until Carol sees that all sites are synced.
func (r *referenceTree) isSynced() {
	r.t.Helper()
	r.carol.waitOutput("fanoutctl tree", fmt.Sprintf("%d sites: %[1]d synced", len(r.machines)))
}

// start leaves a line running that starts the agent.
func (m *siteHost) start(line string) {
	m.run("rm -f /run/agent.pid")
	m.runInBackground(`sh -c 'echo $$ > /run/agent.pid; exec "$@"' - ` + line)
	m.waitOutput("cat /run/agent.pid", `\d`)
}

// end sends a signal to the agent, and waits until it has ended.
func (m *siteHost) end(signal string) {
	m.run(`sh -c 'kill -` + signal + ` $(cat /run/agent.pid)'`)
	m.waitOutput("test ! -e /proc/$(cat /run/agent.pid)", "")
}

func (m *siteHost) setUpHarbor() {
	m.run(harborSetup + " --write")
	m.end("TERM")
	m.start(startAgent)
	m.waitOutput(startAgent+" --ready", "")
}

// powerOff ends the machine so that no other one gets a reset.
func (m *siteHost) powerOff() {
	m.cycles.Add(1)
	m.run("ip link set eth0 down")
	m.end("KILL")
}

func (m *siteHost) powerOn() {
	m.run("ip link set eth0 up")
	m.start(startAgent)
	m.waitOutput(startAgent+" --ready", "")
	m.cycles.Add(1)
}

func (m *siteHost) isOff() bool { return m.cycles.Load()%2 == 1 }
