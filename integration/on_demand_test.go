package integration

import (
	"errors"
	"fmt"
	"io"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/crane"
	"github.com/google/go-containerregistry/pkg/name"
	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// onDemandSettings lets provinces and cities keep one image of each repository, and fetch the others on demand.
const onDemandSettings = `
apiVersion: fanout/v1
kind: Group
metadata: {name: small}
spec: {groups: ['hq/*/**'], subscribe: {keep: 1}, onDemand: true}
---
apiVersion: fanout/v1
kind: Policy
metadata: {name: releases}
spec: {repositories: ['prod/**'], delivery: staged}
`

// TestOnDemand_OnHosts_Long pulls images that neither the city nor its province keeps, with containerd and other clients.
func TestOnDemand_OnHosts_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	const small, large = 2 * mib, 32 * mib
	tree := newDemandTree(t)

	// The images are old before the sites join, so none of them is in a spool.
	tree.publish("app/web:1", withLayers(t, namedImage(t, "1"), layer(t, small), layer(t, small)))
	index := tree.publish("app/web:2", twoPlatformIndex(t, small))
	tree.publish("app/web:3", withLayers(t, namedImage(t, "3"), layer(t, large)))
	tree.publish("app/web:4", namedImage(t, "4"))
	staged := tree.publish("prod/web:1", namedImage(t, "staged"))
	tree.joinSites()
	tree.hq.run("fanoutctl publish --wait app/web:4")
	tree.hq.run("fanoutctl publish --wait --staged prod/web:1")

	// On slow links, the clients meet while the layers arrive.
	for _, sender := range tree.senders() {
		sender.run("tc qdisc add dev eth0 root tbf rate 8mbit burst 128k latency 1s")
	}
	tree.requireOneTransfer("app/web:1", 2*small)
	tree.requireOneTransfer("app/web@"+index, small) // the other platform does not travel
	tree.requireRefused("prod/web:1", "not promoted yet")
	tree.requireRefused("prod/web@"+staged, "not promoted yet")
	tree.requireResumes("app/web:3", large)
}

// demandTree has headquarters beside a Harbor, a province and a city, with onDemandSettings.
type demandTree struct {
	t            *testing.T
	net          *cable
	hq, province *host
	city         *city
	client       []crane.Option // connects from the node to the city's registry
}

// newDemandTree installs headquarters as the manual says.
func newDemandTree(t *testing.T) *demandTree {
	t.Helper()
	net := newCable(t)
	for _, program := range []string{"containerd", "tc"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("this test needs containerd and tc: %v", err)
		}
	}
	hq := net.host("hq-a")
	hq.appendFile("etc/hosts", "10.99.0.1 hq.example.com\n")
	harbor := hq.serveHarbor()
	for _, project := range []string{"app", "prod"} {
		harbor.SetProject(project, harbortest.Project{Metadata: map[string]string{"public": "true"}})
	}
	hq.appendFile("root/admin-password", harbortest.AdministratorPassword)
	hq.run("fanoutctl init --site hq-a --registry https://" + hqRegistry + " --registry-ca-file " + harborCA)
	hq.run("fanoutctl harbor setup --write --password-file admin-password --url https://" + hqRegistry + " --ca-file " + harborCA)
	hq.runInBackground("fanoutd --config /etc/fanout/fanoutd.yaml")
	hq.waitOutput("fanoutctl tree", `hq-a .*synced`)
	hq.appendFile("root/settings.yaml", onDemandSettings)
	hq.run("fanoutctl apply -f settings.yaml")
	return &demandTree{t: t, net: net, hq: hq}
}

// joinSites adds the province, the city and its node. The node can't resolve headquarters' name, so it has only the city.
func (tree *demandTree) joinSites() {
	tree.t.Helper()
	hq := tree.hq
	join := func(group, name string) *host {
		site := tree.net.host(name + "-a")
		site.startAgent(hq.run(fmt.Sprintf("fanoutctl token create --group %s --site %s-a --registry-host %[2]s.example.com", group, name)))
		hq.waitOutput("fanoutctl tree", name+`-a .*synced`)
		return site
	}
	tree.province = join("hq/guangdong", "gd")
	c := &city{group: "hq/guangdong/shenzhen", registry: "sz.example.com:5000"}
	c.site = join(c.group, "sz")

	c.node = tree.net.host("node")
	c.node.appendFile("etc/hosts", "10.99.0.3 sz.example.com\n")
	c.node.appendFile("etc/containerd/config.toml", containerdConfig)
	c.node.appendFile("root/mirror.sh", hq.run("fanoutctl mirror sz-a --script --runtime containerd"))
	c.node.run("sh mirror.sh")
	c.node.runInBackground("containerd")
	eventually(tree.t, "containerd serves the CRI", func() error { return c.callCRI("ImageFsInfo") })

	tree.city = c
	tree.client = append(c.node.clientOf(c.site, "/etc/fanout/ca.crt", pullLogin{}),
		crane.WithPlatform(&ggcr.Platform{OS: "linux", Architecture: runtime.GOARCH}))
}

// publish pushes an image or an index to Harbor, publishes it, and returns its digest.
func (tree *demandTree) publish(ref string, content remote.Taggable) string {
	t, hq := tree.t, tree.hq
	t.Helper()
	tag, err := name.NewTag(hqRegistry + "/" + ref)
	if err != nil {
		t.Fatal(err)
	}
	admin := hq.clientOf(hq, harborCA, pullLogin{harbortest.Administrator, harbortest.AdministratorPassword})
	if err := remote.Push(tag, content, crane.GetOptions(admin...).Remote...); err != nil {
		t.Fatal(err)
	}
	hq.run("fanoutctl publish " + ref)
	manifest, err := content.RawManifest()
	if err != nil {
		t.Fatal(err)
	}
	return digestOf(manifest)
}

// requireOneTransfer checks that containerd and twenty other clients pull an image at once, and share its transfer.
func (tree *demandTree) requireOneTransfer(ref string, size int64) {
	tree.t.Helper()
	requireSent := tree.meterLinks()
	byContainerd := tree.startPull(ref)
	byOthers := pullTogether(20, tree.city.registry+"/"+ref, tree.client...)
	if err := errors.Join(<-byContainerd, byOthers); err != nil {
		tree.t.Fatalf("pulling %s: %v", ref, err)
	}
	requireSent(ref, size, size+size/4) // with packet headers and acknowledgements
}

// requireRefused checks that containerd can't pull an image, and reports the city's reason.
func (tree *demandTree) requireRefused(ref, reason string) {
	tree.t.Helper()
	err := <-tree.startPull(ref)
	if err == nil || !strings.Contains(err.Error(), reason) {
		tree.t.Errorf("pulling %s: got %v, want an error with %q", ref, err, reason)
	}
}

// requireResumes kills the city's agent after a quarter of an image, and cuts its link after another quarter.
func (tree *demandTree) requireResumes(ref string, size int64) {
	t, site := tree.t, tree.city.site
	t.Helper()
	requireSent := tree.meterLinks()
	quarter := size / 4

	tree.interruptPull(ref, quarter, "sh -c 'kill -KILL $(cat agent.pid)'")
	site.waitOutput("sh -c 'test -e /proc/$(cat agent.pid) || echo gone'", "gone")
	site.startAgent("fanoutd --config /etc/fanout/fanoutd.yaml")
	tree.waitLink("after-crash")

	const sitesAbove = "sh -ec 'for i in 1 2; do ip route %s unreachable 10.99.0.$i; done'"
	tree.interruptPull(ref, quarter, fmt.Sprintf(sitesAbove, "add"))
	site.run(fmt.Sprintf(sitesAbove, "del"))
	for _, sender := range tree.senders() {
		sender.run("tc qdisc del dev eth0 root")
	}
	tree.waitLink("after-outage")

	if err := <-tree.startPull(ref); err != nil {
		t.Fatalf("the last attempt to pull %s: %v", ref, err)
	}
	requireSent(ref, size, size+quarter) // an attempt that started from the beginning would exceed this
}

// interruptPull lets containerd pull until the province has sent some bytes. Then it runs a line at the city's site, and
// waits for the pull to fail.
func (tree *demandTree) interruptPull(ref string, after int64, fault string) {
	t := tree.t
	t.Helper()
	before := bytesSentBy(tree.province)
	result := tree.startPull(ref)
	eventually(t, "a part of "+ref+" reaches the city", func() error {
		if len(result) > 0 {
			t.Fatalf("the pull has ended before the fault: %v", <-result)
		}
		if sent := bytesSentBy(tree.province) - before; sent < after {
			return fmt.Errorf("the province has sent %d bytes", sent)
		}
		return nil
	})
	tree.city.site.run(fault)
	began := time.Now()
	err := <-result
	if err == nil {
		t.Fatalf("the pull has succeeded in spite of %s", fault)
	}
	t.Logf("after %s, containerd reports: %v", time.Since(began).Round(time.Second), err)
}

// waitLink waits until a new image reaches the city. Unlike a site's last report, that can't be out of date.
func (tree *demandTree) waitLink(tag string) {
	tree.t.Helper()
	ref := "app/probe:" + tag
	tree.publish(ref, namedImage(tree.t, ref))
	eventually(tree.t, "the city serves "+ref, func() error { return pullLayers(tree.city.registry+"/"+ref, tree.client...) })
}

// startPull lets containerd pull an image of headquarters in the background.
func (tree *demandTree) startPull(ref string) <-chan error {
	result := make(chan error, 1)
	go func() { result <- tree.city.pullAsKubelet(hqRegistry+"/"+ref, pullLogin{}) }()
	return result
}

// senders returns the hosts at the upper ends of the two links.
func (tree *demandTree) senders() []*host { return []*host{tree.hq, tree.province} }

// meterLinks returns a function that checks the bytes that each link has carried since this call.
func (tree *demandTree) meterLinks() (requireSent func(what string, low, high int64)) {
	before := map[*host]int64{}
	for _, sender := range tree.senders() {
		before[sender] = bytesSentBy(sender)
	}
	return func(what string, low, high int64) {
		tree.t.Helper()
		for _, sender := range tree.senders() {
			requireBytesBetween(tree.t, what+" from "+sender.name, bytesSentBy(sender)-before[sender], low, high)
		}
	}
}

// bytesSentBy returns the kernel's count of the bytes that a host has sent to all others.
func bytesSentBy(h *host) (sent int64) {
	h.t.Helper()
	const sentColumn = 8
	_, counters, _ := strings.Cut(h.run("cat /proc/net/dev"), "eth0:")
	if _, err := fmt.Sscan(strings.Fields(counters)[sentColumn], &sent); err != nil {
		h.t.Fatal(err)
	}
	return sent
}

// twoPlatformIndex returns an index for Windows and Linux. Each of its images has its own layer of a size.
func twoPlatformIndex(t *testing.T, size int64) ggcr.ImageIndex {
	var index ggcr.ImageIndex = empty.Index
	for _, system := range []string{"windows", "linux"} {
		index = mutate.AppendManifests(index, mutate.IndexAddendum{
			Add:        withLayers(t, namedImage(t, system), layer(t, size)),
			Descriptor: ggcr.Descriptor{Platform: &ggcr.Platform{OS: system, Architecture: runtime.GOARCH}},
		})
	}
	return index
}

// pullTogether lets several clients pull an image at the same time.
func pullTogether(clients int, image string, options ...crane.Option) error {
	errs := make([]error, clients)
	var pulls sync.WaitGroup
	for i := range clients {
		pulls.Go(func() { errs[i] = pullLayers(image, options...) })
	}
	pulls.Wait()
	return errors.Join(errs...)
}

// pullLayers reads an image's manifest, its config, and then all its layers at once. The library verifies the digests.
func pullLayers(image string, options ...crane.Option) error {
	img, err := crane.Pull(image, options...)
	if err != nil {
		return err
	}
	if _, err := img.RawConfigFile(); err != nil {
		return err
	}
	layers, err := img.Layers()
	if err != nil {
		return err
	}
	errs := make([]error, len(layers))
	var reads sync.WaitGroup
	for i, l := range layers {
		reads.Go(func() { errs[i] = discardLayer(l) })
	}
	reads.Wait()
	return errors.Join(errs...)
}

func discardLayer(l ggcr.Layer) error {
	content, err := l.Compressed()
	if err != nil {
		return err
	}
	defer content.Close()
	_, err = io.Copy(io.Discard, content)
	return err
}
