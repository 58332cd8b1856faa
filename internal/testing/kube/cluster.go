//go:build linux

package kube

import (
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

var keep = flag.Duration("kube.keep", 0, "keep each cluster running for this long after its test; add -v -timeout 0")

// waitLimit bounds each wait. It is generous, because the machine may be busy.
const waitLimit = 3 * time.Minute

// Cluster is a running cluster. Its methods, and those of its hosts that return no error, end the test if they fail.
// So call them from the goroutine of the test that called Start.
type Cluster struct {
	// Node has kubectl and helm, which act as the cluster's administrator.
	Node *Host
	// Headquarters reaches NodeIP. The node and its pods reach headquarters, and they come from NodeIP.
	Headquarters *Host
	// Pause is an image whose program waits for SIGTERM.
	Pause v1.Image

	t testing.TB
}

// Start starts a cluster, and returns when it has run a pod. It skips the test without root, or if a program is missing.
func Start(t testing.TB) *Cluster {
	t.Helper()
	skipUnlessPossible(t)
	c := &Cluster{t: t, Pause: buildImage(t, "github.com/fanout-io/fanout/internal/testing/kube/pause")}
	c.Node = startHost(t, "node", NodeIP)
	c.Headquarters = startHost(t, "headquarters", HeadquartersIP)
	t.Cleanup(func() {
		if t.Failed() {
			c.report()
		}
		c.keepIfAsked()
	})
	c.connect()
	c.configureNode()

	c.startAPI()
	c.serve("containerd")
	c.Await("containerd answers", "ctr version")
	c.Import(pauseName, c.Pause)
	c.Await("the API server is ready", "kubectl get --raw /readyz")
	c.startAPIClients()
	c.addStorage()

	c.Await("the API server accepts a pod", "kubectl create --validate=false -f /etc/kubernetes/first-pod.yaml")
	c.Await("a pod runs", "kubectl -n kube-system wait --for=condition=Ready pod/first")
	c.Node.Must("kubectl -n kube-system delete --wait=false pod/first")
	c.Await("kube-proxy serves the first Service", "iptables -w -t nat -S KUBE-SERVICES | grep default/kubernetes")
	c.awaitName("kubernetes.default.svc.cluster.local")
	return c
}

func (c *Cluster) hosts() []*Host { return []*Host{c.Node, c.Headquarters} }

// Await repeats a script on the node until it succeeds, and returns its output.
func (c *Cluster) Await(what, script string) (out string) {
	c.t.Helper()
	Eventually(c.t, what, func() (err error) {
		out, err = c.Node.Shell(nil, script)
		return err
	})
	return out
}

// Eventually repeats try until it returns nil. It ends the test if that takes minutes.
func Eventually(t testing.TB, what string, try func() error) {
	t.Helper()
	deadline := time.Now().Add(waitLimit)
	for err := try(); err != nil; err = try() {
		if time.Now().After(deadline) {
			t.Fatalf("waited %v until %s: %v", waitLimit, what, err)
		}
		time.Sleep(300 * time.Millisecond)
	}
}

// report logs the state of the cluster, and the ends of the logs of all programs and containers.
func (c *Cluster) report() {
	show := func(h *Host, script string) {
		out, err := h.Shell(nil, script)
		c.t.Logf("%s$ %s\n%s", h.Name, script, out)
		if err != nil {
			c.t.Log(err)
		}
	}
	const get = "kubectl --request-timeout=10s get --all-namespaces "
	show(c.Node, get+"-o wide nodes,pods,services,endpointslices,persistentvolumeclaims")
	show(c.Node, get+"--sort-by=.lastTimestamp events | tail -n 60")
	for _, h := range c.hosts() {
		show(h, "find /var/log -maxdepth 1 -name '*.log' -exec tail -v -n 15 {} + | cut -c -400")
	}
	show(c.Node, "find /var/log -path '*/pods/*.log' -exec tail -v -n 40 {} +")
}

// keepIfAsked keeps the cluster running after the test, if -kube.keep asks for that.
func (c *Cluster) keepIfAsked() {
	if *keep == 0 {
		return
	}
	fmt.Printf("The cluster runs for %v more. To remove it earlier, press Ctrl-C or run: kill %d\n", *keep, os.Getpid())
	for _, h := range c.hosts() {
		fmt.Printf("  a shell on %s (%s): sh %s bash\n", h.Name, h.IP, h.enter())
	}
	time.Sleep(*keep)
}
