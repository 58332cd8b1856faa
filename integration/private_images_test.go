package integration

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/crane"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// The images of a closedTree. The projects payroll and legal are private in headquarters' Harbor.
const (
	publicImage  = "library/base:1"
	privateImage = "payroll/app:1"
	legalImage   = "legal/app:1"
)

// What both containerd and Podman print when a registry refuses them.
const (
	unauthorized = `401 Unauthorized|no basic auth credentials|unauthorized: |invalid username/password`
	forbidden    = `403 Forbidden|denied`
)

// TestPrivateImages_OnHosts_Long pulls with containerd and Podman in two cities that require a login for private projects.
func TestPrivateImages_OnHosts_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	tree := newClosedTree(t)
	hq, shenzhen, haikou := tree.hq, tree.shenzhen, tree.haikou

	robot, wrong := pullLogin{"robot$clusters", "Robot-secret-1"}, pullLogin{"robot$clusters", "Wrong-secret-1"}
	hainan, former := pullLogin{"hainan", "Hainan-secret-1"}, pullLogin{"former", "Former-secret-1"}
	tree.setSecret("create --repository 'payroll/**' --group 'hq/*/**'", robot)
	tree.setSecret("create --repository '**' --group 'hq/hainan/**'", hainan)
	tree.setSecret("create --repository '**' --group 'hq/**'", former)
	tree.confirms()
	shenzhen.pulls(privateImage, former)
	hq.run("fanoutctl pull-account revoke former")
	tree.confirms()

	onlyTheRobotPulls := func(c *city) {
		t.Helper()
		c.pulls(privateImage, robot)
		c.isRefused(legalImage, robot, forbidden)
		for _, login := range []pullLogin{{}, wrong, former} {
			c.isRefused(privateImage, login, unauthorized)
			c.pulls(publicImage, login)
		}
		for _, login := range []pullLogin{{}, former} {
			c.keepLogin(login)
			c.node.requireNodeCheck(c.group, hqRegistry)
		}
	}
	onlyTheRobotPulls(haikou)
	haikou.pulls(privateImage, hainan)
	haikou.onlyReads(robot)
	haikou.node.requireFails(haikou.podmanLogin(wrong), unauthorized)

	// Shenzhen loses all other sites, and then its agent restarts.
	const otherSites = "sh -ec 'for i in 1 2 3 4; do ip route %s unreachable 10.99.0.$i; done'"
	shenzhen.site.run(fmt.Sprintf(otherSites, "add"))
	shenzhen.pulls(privateImage, robot)
	shenzhen.restart()
	onlyTheRobotPulls(shenzhen)
	shenzhen.isRefused(privateImage, hainan, unauthorized)

	// Both secrets work during a rotation. Shenzhen keeps the old one until its link is back.
	rotated := pullLogin{robot.name, "Robot-secret-2"}
	tree.setSecret("rotate", rotated)
	hq.waitOutput("fanoutctl pull-account list -o json", `"behind": \[\s*"sz-a"\s*\]`)
	haikou.pulls(privateImage, robot)
	haikou.pulls(privateImage, rotated)
	hq.run("fanoutctl pull-account rotate 'robot$clusters' --finish")
	hq.waitOutput("fanoutctl pull-account list -o json", `"behind": \[\s*"sz-a"\s*\]`)
	shenzhen.pulls(privateImage, robot)
	shenzhen.site.run(fmt.Sprintf(otherSites, "del"))
	tree.confirms()
	for _, c := range []*city{shenzhen, haikou} {
		c.isRefused(privateImage, robot, unauthorized)
		c.pulls(privateImage, rotated)
	}
	tree.givesNodeALogin(haikou, rotated)
}

// givesNodeALogin lets a private project stand for a foreign registry. pod is the pull secret for another project.
func (tree *closedTree) givesNodeALogin(c *city, pod pullLogin) {
	const foreignImage = "foreign.example.com/app:1"
	setUp := func(name, flags string) {
		for _, program := range []string{"containerd", "podman"} {
			script := program + "-" + name + ".sh"
			tree.hq.run("fanoutctl mirror " + c.site.name + " --script --name foreign.example.com=legal --runtime " + program + flags + " > " + script)
			c.node.appendFile("root/"+script, tree.hq.run("cat "+script))
			c.node.run("sh " + script)
		}
	}
	c.keepLogin(pullLogin{}) // as after a reboot
	setUp("anonymous", "")
	c.node.requireFails("fanoutctl node check -o json", `(?s)"node-login".*"node-login"`)

	nodes := pullLogin{"nodes", "Nodes-secret-1"}
	tree.setSecret("create --repository 'legal/**' --group 'hq/*/**'", nodes)
	tree.confirms()
	c.node.appendFile("etc/fanout-node/pull-secret", nodes.secret+"\n")
	setUp("login", " --pull-account nodes")
	c.node.requireNodeCheck(c.group, hqRegistry, "foreign.example.com")
	c.node.run(podmanPull + foreignImage)
	if err := errors.Join(c.pullAsKubelet(foreignImage, pullLogin{}), c.callCRI("RemoveImage", criImage(foreignImage))); err != nil {
		c.node.t.Errorf("containerd does not use the node's login: %v", err)
	}
	c.isRefused(privateImage, pullLogin{}, unauthorized+"|"+forbidden)
	c.pulls(privateImage, pod)

	tree.hq.run("fanoutctl pull-account revoke nodes")
	tree.confirms()
	c.node.requireFails("fanoutctl node check -o json", `"cause": "password"`)
	c.pulls(privateImage, pod)
}

// closedTree has headquarters beside a Harbor, and two provinces with one city each. All of them require a login for
// private projects.
type closedTree struct {
	hq               *host
	shenzhen, haikou *city
}

// newClosedTree installs the sites as the manual says, and waits until they have the images.
func newClosedTree(t *testing.T) *closedTree {
	t.Helper()
	net := newCable(t)
	for _, program := range []string{"containerd", "ctr", "podman"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("this test needs containerd and Podman: %v", err)
		}
	}
	hq := net.host("hq-a")
	hq.appendFile("etc/hosts", "10.99.0.1 hq.example.com\n")
	harbor := hq.serveHarbor()
	harbor.SetProject("library", harbortest.Project{Metadata: map[string]string{"public": "true"}})
	harbor.SetProject("payroll", harbortest.Project{})
	harbor.SetProject("legal", harbortest.Project{})
	hq.appendFile("root/admin-password", harbortest.AdministratorPassword)
	hq.run("fanoutctl init --site hq-a --registry https://" + hqRegistry + " --registry-ca-file " + harborCA)
	hq.run("fanoutctl harbor setup --write --password-file admin-password --url https://" + hqRegistry + " --ca-file " + harborCA)
	hq.runInBackground("fanoutd --config /etc/fanout/fanoutd.yaml")

	join := func(group, name string) *host {
		site := net.host(name + "-a")
		site.startAgent(hq.run(fmt.Sprintf("fanoutctl token create --group %s --site %s-a --registry-host %[2]s.example.com", group, name)))
		hq.waitOutput("fanoutctl tree", name+`-a .*synced`)
		return site
	}
	join("hq/guangdong", "gd")
	join("hq/hainan", "hn")
	tree := &closedTree{
		hq:       hq,
		haikou:   &city{group: "hq/hainan/haikou", registry: "hk.example.com:5000"},
		shenzhen: &city{group: "hq/guangdong/shenzhen", registry: "sz.example.com:5000"},
	}
	tree.haikou.site = join(tree.haikou.group, "hk")
	tree.shenzhen.site = join(tree.shenzhen.group, "sz")

	hq.appendFile("root/closed.yaml", "{apiVersion: fanout/v1, kind: Group, metadata: {name: closed}, spec: {groups: ['hq/**'], pull: {private: login}}}")
	hq.run("fanoutctl apply -f closed.yaml")
	admin := hq.clientOf(hq, harborCA, pullLogin{harbortest.Administrator, harbortest.AdministratorPassword})
	for _, image := range []string{publicImage, privateImage, legalImage} {
		name := hqRegistry + "/" + image
		if err := crane.Push(namedImage(t, name), name, admin...); err != nil {
			t.Fatal(err)
		}
		hq.run("fanoutctl publish --wait " + image)
	}

	for _, c := range []*city{tree.shenzhen, tree.haikou} {
		c.node = net.host("node-" + c.site.name).withPodman()
		c.node.appendFile("etc/hosts", "10.99.0.4 hk.example.com\n")
		c.node.appendFile("etc/containerd/config.toml", containerdConfig)
		for _, program := range []string{"containerd", "podman"} {
			c.node.appendFile("root/"+program+".sh", hq.run("fanoutctl mirror "+c.site.name+" --script --runtime "+program))
			c.node.run("sh " + program + ".sh")
		}
		c.node.runInBackground("containerd")
		eventually(t, "containerd serves the CRI", func() error { return c.callCRI("ImageFsInfo") })
	}
	return tree
}

// setSecret runs a command of pull-account that takes a secret.
func (tree *closedTree) setSecret(command string, login pullLogin) {
	tree.hq.t.Helper()
	tree.hq.appendFile("root/"+login.secret, login.secret+"\n")
	tree.hq.run(fmt.Sprintf("fanoutctl pull-account %s '%s' --secret-file %s", command, login.name, login.secret))
}

// confirms waits until all sites have the current accounts.
func (tree *closedTree) confirms() {
	tree.hq.t.Helper()
	tree.hq.waitOutput("fanoutctl pull-account list -o json", `"behind": \[\]`)
}

// city is a site with an embedded registry, and a node that pulls from it.
type city struct {
	group, registry string
	site, node      *host
}

// restart kills the agent, starts it again, and waits until its registry answers.
func (c *city) restart() {
	c.site.t.Helper()
	c.site.run("sh -c 'kill -KILL $(cat agent.pid)'")
	c.site.waitOutput("sh -c 'test -e /proc/$(cat agent.pid) || echo gone'", "gone")
	c.site.startAgent("fanoutd --config /etc/fanout/fanoutd.yaml")
	c.node.waitOutput("fanoutctl node check", "answers")
}

// pulls checks that containerd and Podman pull an image. It leaves them without content, so that the next pull must get
// everything from the site again.
func (c *city) pulls(ref string, login pullLogin) {
	t, image := c.node.t, hqRegistry+"/"+ref
	t.Helper()
	if err := c.pullAsKubelet(image, login); err != nil {
		t.Fatalf("containerd in %s does not pull %s with %v: %v", c.group, ref, login, err)
	}
	if err := c.callCRI("RemoveImage", criImage(image)); err != nil {
		t.Fatal(err)
	}
	c.node.waitOutput("ctr -n k8s.io content ls -q", "^$")

	c.keepLogin(login)
	c.node.run(podmanPull + image)
	c.node.run("podman rmi --all")
}

// isRefused checks that containerd and Podman fail to pull an image, with an error that matches a pattern.
func (c *city) isRefused(ref string, login pullLogin, pattern string) {
	t, image := c.node.t, hqRegistry+"/"+ref
	t.Helper()
	if err := c.pullAsKubelet(image, login); err == nil || !regexp.MustCompile(pattern).MatchString(err.Error()) {
		t.Errorf("containerd in %s pulls %s with %v: got %v, want an error with %s", c.group, ref, login, err, pattern)
	}
	c.keepLogin(login)
	c.node.requireFails(podmanPull+image, pattern)
}

// onlyReads checks that Podman logs in with an account and pulls, and that the account can neither push nor delete.
func (c *city) onlyReads(login pullLogin) {
	t := c.node.t
	t.Helper()
	c.keepLogin(pullLogin{})
	c.node.run(c.podmanLogin(login))
	c.node.run(podmanPull + hqRegistry + "/" + privateImage)
	digest := strings.TrimSpace(c.node.run("podman images --format '{{.Digest}}'"))
	for _, ref := range []string{privateImage, publicImage} {
		c.node.requireFails("podman push "+c.node.build(ref)+" "+c.registry+"/"+ref+"-mine", forbidden)
	}
	c.node.run("podman rmi --all")

	// Neither runtime can delete in a registry.
	client := c.node.clientOf(c.site, "/etc/fanout/ca.crt", login)
	for _, ref := range []string{privateImage, "payroll/app@" + digest} {
		err := crane.Delete(c.registry+"/"+ref, client...)
		if refusal := new(transport.Error); !errors.As(err, &refusal) || refusal.StatusCode != http.StatusForbidden {
			t.Errorf("deleting %s: got %v, want the status 403", ref, err)
		}
	}
	c.pulls(privateImage, login)
}

// podmanLogin returns the line with which Podman logs in to the site.
func (c *city) podmanLogin(login pullLogin) string {
	return fmt.Sprintf("podman login -u '%s' -p %s %s", login.name, login.secret, c.registry)
}

// keepLogin writes the file of "podman login". The command itself can't store a login that has become invalid.
func (c *city) keepLogin(login pullLogin) {
	c.node.t.Helper()
	const file = "/run/containers/0/auth.json"
	c.node.run("rm -f " + file)
	if login != (pullLogin{}) {
		auth := base64.StdEncoding.EncodeToString([]byte(login.name + ":" + login.secret))
		c.node.appendFile(file, fmt.Sprintf(`{"auths": {%q: {"auth": %q}}}`, c.registry, auth))
	}
}

// pullAsKubelet asks containerd for an image, with the pull secret that a pod has for the image's registry.
func (c *city) pullAsKubelet(image string, login pullLogin) error {
	if login == (pullLogin{}) {
		return c.callCRI("PullImage", criImage(image))
	}
	const requestAuth, authUsername, authPassword = 2, 1, 2
	auth := slices.Concat(criField(authUsername, []byte(login.name)), criField(authPassword, []byte(login.secret)))
	return c.callCRI("PullImage", criImage(image), criField(requestAuth, auth))
}

// criImage encodes the field that names the image of a request.
func criImage(image string) []byte {
	const requestImage, specImage = 1, 1
	return criField(requestImage, criField(specImage, []byte(image)))
}

// criField encodes a field of a message in runtime.v1. That saves a dependency on Kubernetes.
func criField(number protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), value)
}

// callCRI calls a method of the image service of the node's containerd.
func (c *city) callCRI(method string, fields ...[]byte) error {
	socket := fmt.Sprintf("unix:///proc/%d/root/run/containerd/containerd.sock", c.node.pid)
	conn, err := grpc.NewClient(socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(c.node.t.Context(), waitLimit)
	defer cancel()
	request := &emptypb.Empty{}
	request.ProtoReflect().SetUnknown(slices.Concat(fields...))
	return conn.Invoke(ctx, "/runtime.v1.ImageService/"+method, request, &emptypb.Empty{})
}
