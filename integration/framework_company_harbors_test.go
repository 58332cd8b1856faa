// This file has the four Harbors of docs/start/production-harbor.md. They are doubles, unless a flag names a program that starts real ones.

package integration

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	regname "github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// walkHarbors names a program that runs in the Harbors' network namespace. Its argument is a directory with the file hosts,
// which has the names that Harbor must resolve. It starts four empty Harbors with HTTPS at 10.99.0.1 to 10.99.0.4, with the
// password of the doubles. The first two have the external URL https://harbor.example.com. It writes ca.crt to the directory,
// and tls.crt and tls.key for *.example.com, and prints a line. It then takes lines such as "stop 1" and "start 1", and answers
// each with a line. At the end of its input, it stops all Harbors.
var walkHarbors = flag.String("walk.harbors", "", "TestProductionHarbor: a program that starts four real Harbors")

// harborNames are in the order of their addresses.
var harborNames = []string{"harbor-a", "harbor-b", "harbor-gd", "harbor-sz"}

// robotSecret is the secret of the company's own robots.
const robotSecret = "Secret12345"

// companyHarbors are the Harbors of a company. The test uses them only through their API, so that real ones work, too.
type companyHarbors struct {
	t         *testing.T
	host      *host
	dir       string // has the certificates
	transport *http.Transport

	pusher           *remote.Pusher
	admin, anonymous *remote.Puller

	// stop and start take the name of a Harbor. Its data stays.
	stop, start func(name string)
}

// harborsHost adds the first host of a network, with one address for each Harbor.
func (c *cable) harborsHost() *host {
	h := c.host("harbors")
	for range harborNames[1:] {
		c.hosts++
		h.run(fmt.Sprintf("ip address add 10.99.0.%d/24 dev eth0", c.hosts))
	}
	return h
}

// startCompanyHarbors starts empty Harbors with a private CA, and gives them their DNS names.
func startCompanyHarbors(c *company, h *host) *companyHarbors {
	for i, name := range harborNames {
		c.addresses[name+".example.com"] = fmt.Sprint("10.99.0.", i+1)
	}
	c.addresses["harbor.example.com"] = c.addresses["harbor-a.example.com"]
	c.publishNames()

	x := &companyHarbors{t: c.t, host: h, dir: c.t.TempDir()}
	x.must(os.WriteFile(x.path("hosts"), []byte("127.0.0.1 localhost\n"+c.hostsFile()), 0o644))

	addresses := maps.Clone(c.addresses)
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		name, port, _ := net.SplitHostPort(address)
		if addresses[name] == "" {
			return nil, fmt.Errorf("the company has no machine %s", name)
		}
		return transportIn(h.pid).DialContext(ctx, network, net.JoinHostPort(addresses[name], port))
	}
	roots := x509.NewCertPool()
	x.transport = &http.Transport{DialContext: dial, TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}

	if *walkHarbors != "" {
		x.startReal()
	} else {
		x.startDoubles(addresses)
	}
	roots.AppendCertsFromPEM([]byte(x.file("ca.crt")))
	x.connect()
	return x
}

// certificatesScript creates a CA that no machine trusts, and a certificate of it.
const certificatesScript = `
new="openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365"
$new -subj /CN=company-ca -keyout ca.key -out ca.crt
$new -subj /CN=harbor -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key \
	-addext basicConstraints=CA:FALSE -addext 'subjectAltName=DNS:*.example.com'
`

func (x *companyHarbors) startDoubles(addresses map[string]string) {
	cmd := exec.Command("sh", "-ec", certificatesScript)
	cmd.Dir = x.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		x.t.Fatalf("making certificates: %v\n%s", err, out)
	}

	doubles := map[string]*harbortest.Harbor{}
	servers := map[string]*http.Server{}
	x.stop = func(name string) { x.must(servers[name].Close()) }
	x.start = func(name string) {
		var listener net.Listener
		x.must(callIn(x.host.pid, func() (err error) {
			listener, err = net.Listen("tcp", addresses[name+".example.com"]+":443")
			return err
		}))

		// The load balancer's checks end connections in ways that the server would log.
		server := &http.Server{Handler: acceptPodman(doubles[name]), ErrorLog: log.New(io.Discard, "", 0)}
		servers[name] = server
		go func() { _ = server.ServeTLS(listener, x.path("tls.crt"), x.path("tls.key")) }()
		x.t.Cleanup(func() { _ = server.Close() })
	}

	for i, name := range harborNames {
		// In a double, every robot that may push has the rights of the first one.
		knobs := harbortest.Knobs{
			AnonymousPulls: true,
			ArtifactRight:  true,
			DeleteRight:    true,
			MetadataRight:  true,
			WebhookRight:   true,
		}
		if isMaster := i < 2; isMaster {
			knobs.ExternalURL = "https://harbor.example.com"
		}
		doubles[name] = harbortest.New(harbortest.Config{Username: "robot$other", HookTransport: x.transport, Knobs: knobs})
		x.t.Cleanup(doubles[name].Close)
		x.start(name)
	}
}

// acceptPodman gives the uploads of Podman a length. A double refuses them otherwise, because an agent must always send one.
func acceptPodman(double http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength < 0 && strings.HasPrefix(r.UserAgent(), "containers/") {
			body, err := io.ReadAll(r.Body)
			if err != nil {
				http.Error(w, err.Error(), http.StatusBadRequest)
				return
			}
			r.Body = io.NopCloser(bytes.NewReader(body))
			r.ContentLength = int64(len(body))
			r.TransferEncoding = nil
		}
		double.ServeHTTP(w, r)
	})
}

func (x *companyHarbors) startReal() {
	cmd := exec.Command("nsenter", "-t", fmt.Sprint(x.host.pid), "-n", *walkHarbors, x.dir)
	cmd.Stderr = os.Stderr
	orders, err := cmd.StdinPipe()
	x.must(err)
	stdout, err := cmd.StdoutPipe()
	x.must(err)
	x.must(cmd.Start())
	x.t.Cleanup(func() {
		_ = orders.Close()
		_ = cmd.Wait()
	})

	answers := bufio.NewScanner(stdout)
	waitAnswer := func() {
		if !answers.Scan() {
			x.t.Fatalf("%s has ended", *walkHarbors)
		}
	}
	order := func(verb, name string) {
		for i, other := range harborNames {
			if other == name {
				fmt.Fprintln(orders, verb, i+1)
				waitAnswer()
			}
		}
	}
	x.stop = func(name string) { order("stop", name) }
	x.start = func(name string) { order("start", name) }
	waitAnswer()
}

func (x *companyHarbors) must(err error) {
	x.t.Helper()
	if err != nil {
		x.t.Fatal(err)
	}
}

func (x *companyHarbors) path(file string) string { return filepath.Join(x.dir, file) }

func (x *companyHarbors) file(name string) string {
	content, err := os.ReadFile(x.path(name))
	x.must(err)
	return string(content)
}

// call sends a request to the API of a Harbor as its administrator, and decodes the response into result unless that is nil.
func (x *companyHarbors) call(name, method, path string, body, result any) {
	x.t.Helper()
	content, err := json.Marshal(body)
	x.must(err)
	request, err := http.NewRequest(method, "https://"+name+".example.com/api/v2.0/"+path, bytes.NewReader(content))
	x.must(err)
	request.Header.Set("Content-Type", "application/json")
	request.SetBasicAuth(harbortest.Administrator, harbortest.AdministratorPassword)

	response, err := x.transport.RoundTrip(request)
	x.must(err)
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	x.must(err)

	// A real Harbor begins with the project library.
	projectExists := path == "projects" && response.StatusCode == http.StatusConflict
	if response.StatusCode >= 300 && !projectExists {
		x.t.Fatalf("%s %s at %s: %s: %s", method, path, name, response.Status, answer)
	}
	if result != nil {
		x.must(json.Unmarshal(answer, result))
	}
}

func (x *companyHarbors) createProject(name, project string, public bool) {
	metadata := map[string]string{"public": fmt.Sprint(public)}
	x.call(name, http.MethodPost, "projects", map[string]any{"project_name": project, "metadata": metadata}, nil)
}

// createRobot creates a robot with robotSecret, which may do some actions in the project shop.
func (x *companyHarbors) createRobot(name, robot string, actions ...string) {
	var access []map[string]string
	for _, action := range actions {
		access = append(access, map[string]string{"resource": "repository", "action": action})
	}
	account := map[string]any{
		"name":        robot,
		"level":       "system",
		"duration":    -1,
		"permissions": []map[string]any{{"kind": "project", "namespace": "shop", "access": access}},
	}

	var created struct{ ID int }
	x.call(name, http.MethodPost, "robots", account, &created)
	x.call(name, http.MethodPatch, fmt.Sprint("robots/", created.ID), map[string]string{"secret": robotSecret}, nil)
}

// names returns the names in a list of the API.
func (x *companyHarbors) names(name, path string) (names []string) {
	var items []struct{ Name string }
	x.call(name, http.MethodGet, path+"?page_size=100", nil, &items)
	for _, item := range items {
		names = append(names, item.Name)
	}
	return names
}

func (x *companyHarbors) robots(name string) []string { return x.names(name, "robots") }

// requireNoAgent checks that a Harbor has neither the robot nor a webhook of an agent.
func (x *companyHarbors) requireNoAgent(name string) {
	for _, robot := range x.robots(name) {
		if strings.HasPrefix(robot, "robot$fanout") {
			x.t.Errorf("%s still has %s", name, robot)
		}
	}
	for _, project := range x.names(name, "projects") {
		if webhooks := x.names(name, "projects/"+project+"/webhook/policies"); len(webhooks) > 0 {
			x.t.Errorf("the project %s of %s still has the webhooks %q", project, name, webhooks)
		}
	}
}

// connect creates the clients of the registries. They keep their tokens, because a real Harbor is slow to check a password.
func (x *companyHarbors) connect() {
	network := remote.WithTransport(x.transport)
	admin := remote.WithAuth(&authn.Basic{Username: harbortest.Administrator, Password: harbortest.AdministratorPassword})

	var err error
	x.pusher, err = remote.NewPusher(network, admin)
	x.must(err)
	x.admin, err = remote.NewPuller(network, admin)
	x.must(err)
	x.anonymous, err = remote.NewPuller(network)
	x.must(err)
}

func (x *companyHarbors) tag(harbor, ref string) regname.Tag {
	tag, err := regname.NewTag(harbor + ".example.com/" + ref)
	x.must(err)
	return tag
}

// push pushes a new image that a runtime can unpack.
func (x *companyHarbors) push(name, ref string) {
	x.must(x.pusher.Push(x.t.Context(), x.tag(name, ref), namedImage(x.t, ref)))
}

// digest reads the digest of a ref at a Harbor.
func (x *companyHarbors) digest(name, ref string, client *remote.Puller) (string, error) {
	manifest, err := client.Head(x.t.Context(), x.tag(name, ref))
	if err != nil {
		return "", err
	}
	return manifest.Digest.String(), nil
}

// hasStatus reports whether a registry has answered with a status.
func hasStatus(err error, status int) bool {
	answer, ok := errors.AsType[*transport.Error](err)
	return ok && answer.StatusCode == status
}
