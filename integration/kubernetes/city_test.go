//go:build linux

package kubernetes

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/fanout-io/fanout/internal/testing/kube"
)

// city is a cluster below a headquarters that runs on a machine.
type city struct {
	*cluster
	hq, sz *registry
	app    v1.Image // team/app:1
}

// TestCity follows docs/install/kubernetes.md, and then takes the city through its later years.
func TestCity(t *testing.T) {
	c := &city{cluster: startCluster(t)}
	for _, step := range []struct {
		name string
		run  func()
	}{
		{"start headquarters", c.startHeadquarters},
		{"install the city", c.install},
		{"run pods", c.runPods},
		{"cut the link", c.cutLink},
		{"promote", c.promote},
		{"upgrade", c.upgrade},
		{"renew the certificate", c.renew},
		{"revoke the site, and let it return", c.revoke},
		{"grow to three pods", c.grow},
		{"empty a pod", c.emptyPod},
		{"stop an update that breaks a member", c.breakUpdate},
		{"lose two pods", c.loseMajority},
		{"create the group again", c.createAgain},
		{"require a login", c.requireLogin},
	} {
		t.Log(step.name)
		step.run()
	}
}

func (c *city) atHeadquarters(script string) string {
	c.t.Helper()
	return c.Headquarters.Must(script)
}

// publish pushes an image, and waits until all sites have it.
func (c *city) publish(ref string, image v1.Image, flags string) {
	c.t.Helper()
	c.must(c.hq.push(ref, image))
	c.atHeadquarters("fanoutctl publish " + ref + " --wait --timeout 3m " + flags)
}

// setUpNode runs the script with which the node pulls from a site.
func (c *city) setUpNode(site string) {
	c.t.Helper()
	c.Node.Must(c.atHeadquarters("fanoutctl mirror " + site + " --runtime containerd --name docker.io=hub --script"))
}

// giveToken runs the line that "token create" prints.
func (c *city) giveToken(flags string) (notes string) {
	c.t.Helper()
	return c.Node.Must(c.atHeadquarters("fanoutctl token create --helm --group hq/shenzhen " + flags))
}

func (c *city) awaitSynced(sites int) {
	c.t.Helper()
	c.await(c.Headquarters, "all sites are synced", fmt.Sprintf("fanoutctl tree | tee /dev/stderr | grep '%d sites: %[1]d synced'", sites))
}

// awaitHealthy waits until neither the check of the node nor doctor has anything to say.
func (c *city) awaitHealthy() {
	c.t.Helper()
	for _, check := range []string{"fanoutctl node check", "kubectl -n fanout exec sz-0 -- fanoutctl doctor"} {
		c.await(c.Node, check+" finds nothing", check+` >~/found || { cat ~/found; false; }; ! grep -w warn ~/found`)
	}
}

func (c *city) startHeadquarters() {
	c.AddName("hq.example.com", kube.HeadquartersIP)
	c.AddName("sz.example.com", kube.NodeIP)
	// Certificates that last for minutes let the test see renewals.
	c.atHeadquarters(`echo 'authority: {lifetime: 4m}' >~/settings.yaml
		echo 'rollouts: {checks: ["` + canaryURL + `"]}' >>~/settings.yaml
		fanoutctl init --site hq-a --host hq.example.com --registry-host hq.example.com --user root \
			--dir ~/etc --data-dir ~/data --settings ~/settings.yaml`)
	c.Headquarters.Serve("fanoutd", "fanoutd", "--config", c.Headquarters.Dir+"/etc/fanoutd.yaml")
	c.await(c.Headquarters, "headquarters is ready", "fanoutd --config ~/etc/fanoutd.yaml --ready")

	c.hq = c.registry(c.Headquarters, "hq.example.com:5000", "~/etc/ca.crt")
	c.hq.login = &authn.Basic{Username: "root", Password: strings.TrimSpace(c.atHeadquarters("cat ~/etc/users/root/password"))}
	c.sz = &registry{c: c.cluster, from: c.Node, host: "sz.example.com:30500", roots: c.hq.roots, login: authn.Anonymous}
	c.publish("infra/fanout:1", c.image, "")
}

func (c *city) install() {
	c.setUpNode("hq-a")
	notes := c.giveToken("--site sz-0 --registry-host sz.example.com --image hq.example.com:5000/infra/fanout:1")
	if !strings.Contains(notes, "Nodes pull from sz.example.com:30500.") {
		c.t.Errorf("the notes don't name the registry:\n%s", notes)
	}
	c.awaitPods("sz")
	c.awaitSynced(2)
	c.setUpNode("sz-0")

	c.awaitHealthy()
	if err := c.sz.push("team/intruder:1", c.Pause); err == nil {
		c.t.Error("anybody can push to the city")
	}
}

func (c *city) runPods() {
	c.app = c.variant(c.Pause)
	c.publish("team/app:1", c.app, "")
	c.runPod("app", "hq.example.com:5000/team/app:1", c.app)

	redis := c.variant(c.Pause)
	c.publish("hub/library/redis:7", redis, "")
	c.runPod("redis", "redis:7", redis)
}

// cutLink also restarts the agent, which then can ask nobody.
func (c *city) cutLink() {
	image := c.variant(c.Pause)
	c.publish("team/app:2", image, "")
	c.Cut()
	c.Node.Must("kubectl -n fanout delete pod sz-0")
	c.awaitPods("sz")
	c.runPod("offline", "hq.example.com:5000/team/app:2", image)
	c.Restore()
	c.awaitSynced(2)
}

func (c *city) promote() {
	c.Headquarters.WriteFile(c.Headquarters.Dir+"/release.yaml", `
apiVersion: fanout/v1
kind: Policy
metadata: {name: releases}
spec: {repositories: [prod/**], delivery: staged}
---
apiVersion: fanout/v1
kind: Plan
metadata: {name: everywhere}
spec: {waves: [{name: all, groups: ["**"]}]}
`)
	c.atHeadquarters("fanoutctl apply -f ~/release.yaml")
	image := c.variant(c.Pause)
	c.publish("prod/web:2.0", image, "--staged")

	// Headquarters has the tag, so this also shows that the node does not ask there.
	c.Node.Must("kubectl run early --image hq.example.com:5000/prod/web:2.0")
	c.Await("the node is told to wait", "kubectl get events --field-selector involvedObject.name=early | grep 'waiting for'")
	c.Node.Must("kubectl delete pod early")
	digest, err := image.Digest()
	c.must(err)
	if c.sz.has("prod/web@"+digest.String(), image) == nil {
		c.t.Error("a staged image can be pulled by its digest")
	}

	c.atHeadquarters("fanoutctl promote prod/web:2.0 --as live --plan everywhere --yes --wait --timeout 3m")
	c.runPod("live", "hq.example.com:5000/prod/web:live", image)
}

// upgrade gives the only pod an image that the node can get only from that pod.
func (c *city) upgrade() {
	const upgrade = "helm upgrade sz deploy/helm/fanout -n fanout --reuse-values --set image=hq.example.com:5000/infra/fanout:2 "
	uid := "kubectl -n fanout get pod sz-0 -o 'jsonpath={.metadata.uid}'"
	before := c.Node.Must(uid)
	if _, err := c.Node.Shell(nil, upgrade+"--timeout 15s"); err == nil || c.Node.Must(uid) != before {
		c.t.Fatalf("an upgrade to an image that the city lacks has stopped the pod, or has succeeded: %v", err)
	}

	c.publish("infra/fanout:2", c.variant(c.image), "")
	c.Cut()
	c.Node.Must(upgrade + "--set config.labels.tier=city --wait")
	c.awaitPods("sz")
	c.Restore()
	c.Node.Must("kubectl -n fanout get pod sz-0 -o 'jsonpath={.spec.containers[0].image}' | grep fanout:2")
	c.await(c.Headquarters, "the new values apply", "fanoutctl describe hq/shenzhen | grep 'tier.*city'")
}

func (c *city) renew() {
	expires := `fanoutctl describe site/sz-0 -o json | grep -m 1 certificateExpires`
	before := c.await(c.Headquarters, "the site reports its certificate", expires)
	c.await(c.Headquarters, "the certificate is renewed", expires+" | grep -vF '"+strings.TrimSpace(before)+"'")
	c.runPod("renewed", "hq.example.com:5000/team/app:1", c.app)
}

func (c *city) revoke() {
	c.atHeadquarters("fanoutctl ca revoke site sz-0")
	c.await(c.Headquarters, "the site is cut off", "fanoutctl tree | grep 'sz-0.*unreachable'")
	c.giveToken("--site sz-0")
	c.Node.Must("kubectl -n fanout delete pod sz-0")
	c.awaitPods("sz")
	c.awaitSynced(2)
}

func (c *city) grow() {
	c.giveToken("--site sz-1")
	c.giveToken("--site sz-2")
	c.awaitPods("sz")
	c.awaitSynced(4)
	c.awaitServing("sz-0", "sz-1", "sz-2")
	c.Await("all pods vote", `test "$(kubectl -n fanout exec sz-0 -- fanoutctl member list -o json | grep -c '"voter": true')" = 3`)
	c.awaitHealthy()
}

func (c *city) awaitServing(want ...string) {
	c.t.Helper()
	kube.Eventually(c.t, fmt.Sprint("nodes reach exactly ", want), func() error {
		if got := slices.Sorted(slices.Values(c.servingPods("sz"))); !slices.Equal(got, want) {
			return fmt.Errorf("they reach %v", got)
		}
		return nil
	})
}

// emptyPod deletes a volume. The token that the release still has must not work again.
func (c *city) emptyPod() {
	c.Node.Must("kubectl -n fanout delete pvc/data-sz-0 pod/sz-0")
	c.Await("the pod asks for a new token", "kubectl -n fanout logs sz-0 | grep 'token create --helm --group hq/shenzhen --site sz-0'")
	c.awaitServing("sz-1", "sz-2")

	c.giveToken("--site sz-0")
	c.awaitServing("sz-0", "sz-1", "sz-2")
	c.awaitSynced(4)
}

// breakUpdate starts an update whose first pod can't rejoin its group. Kubernetes must leave the others alone.
func (c *city) breakUpdate() {
	const uids = "kubectl -n fanout get pod sz-0 sz-1 -o 'jsonpath={.items[*].metadata.uid}'"
	before := c.Node.Must(uids)
	c.Node.Must("helm upgrade sz deploy/helm/fanout -n fanout --reuse-values --set config.raft.listen=127.0.0.1:7401")
	c.awaitServing("sz-0", "sz-1")
	if _, err := c.Node.Shell(nil, "kubectl -n fanout rollout status --timeout 50s statefulset/sz"); err == nil {
		c.t.Fatal("the update has ended")
	}
	if c.Node.Must(uids) != before {
		c.t.Fatal("the update has restarted a second pod")
	}
	image := c.variant(c.Pause)
	c.must(c.hq.push("team/app:3", image))
	kube.Eventually(c.t, "the other two still get images", func() error { return c.sz.has("team/app:3", image) })

	c.Node.Must("helm rollback sz -n fanout")
	c.awaitPods("sz")
	c.awaitSynced(4)
}

// loseMajority lets only one pod come back, as after a power cut.
func (c *city) loseMajority() {
	c.Node.Must("kubectl -n fanout scale --replicas 0 statefulset/sz")
	c.Await("the pods are gone", "kubectl -n fanout wait --for=delete pod -l app.kubernetes.io/name=fanout")
	c.Node.Must("kubectl -n fanout scale --replicas 1 statefulset/sz")
	c.awaitServing("sz-0")
	c.runPod("alone", "hq.example.com:5000/team/app:1", c.app)
}

// createAgain deletes the volume of a lost pod, and keeps those of the others, whose raft logs are of the old group.
func (c *city) createAgain() {
	c.Node.Must("helm uninstall sz -n fanout --wait; kubectl -n fanout delete pvc data-sz-2")
	c.await(c.Headquarters, "headquarters forgets the group", "fanoutctl group forget hq/shenzhen --yes")
	c.giveToken("--site sz-0 --registry-host sz.example.com --image hq.example.com:5000/infra/fanout:2")
	c.awaitPods("sz")
	c.awaitSynced(2)
	c.Node.Must("kubectl -n fanout logs sz-0 | grep 'keeps its images'")
	c.grow()
	c.publish("team/app:4", c.variant(c.Pause), "")
}

// requireLogin closes all projects. The node then lacks the pause image, like a new one, and its pod has no secret.
func (c *city) requireLogin() {
	image := c.variant(c.Pause)
	c.publish("k8s/pause:1", c.Pause, "")
	c.publish("hub/library/redis:8", image, "")
	secret := c.atHeadquarters("fanoutctl pull-account create nodes --repository 'k8s/**' --repository 'hub/**' --group 'hq/**'")
	c.atHeadquarters(`echo '{apiVersion: fanout/v1, kind: Group, metadata: {name: logins},
		spec: {groups: [hq/shenzhen], pull: {private: login}}}' | fanoutctl apply -f -`)
	const mirror = "fanoutctl mirror sz-0 --runtime containerd --name docker.io=hub --name kube.test=k8s --script"
	c.await(c.Headquarters, "mirror warns", mirror+" 2>&1 | grep 'requires a login for hub, k8s'")
	c.Node.Must(c.atHeadquarters(mirror))
	c.await(c.Node, "the node can't get the pause image", "! fanoutctl node check -o json >~/found && grep pause-image ~/found")

	c.Node.Must("echo " + strings.TrimSpace(secret) + " >/etc/fanout-node/pull-secret")
	c.Node.Must(c.atHeadquarters(mirror + " --pull-account nodes"))
	c.Node.Must("ctr -n k8s.io images rm --sync kube.test/pause:1")
	c.runPod("private", "redis:8", image)
	c.Node.Must("ctr -n k8s.io images ls -q | grep kube.test/pause:1")
	c.Node.Must("fanoutctl node check")
}
