//go:build linux

package kubernetes

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"

	"github.com/fanout-io/fanout/internal/testing/kube"
)

// TestHeadquarters installs a headquarters as docs/install/kubernetes.md says, with a province in the same cluster. It then loses
// all of headquarters, and restores it as docs/operate/backup.md says.
func TestHeadquarters(t *testing.T) {
	c := startCluster(t)
	c.AddName("hq.example.com", kube.NodeIP)
	c.AddName("gd.example.com", kube.NodeIP)
	c.Import("kube.test/fanout:1", c.image)
	const (
		inPod   = "kubectl -n fanout exec -i hq-0 -- fanoutctl "
		install = `helm install hq deploy/helm/fanout -n fanout --set fullnameOverride=hq,replicas=1,join.enabled=true \
			--set image=kube.test/fanout:1,trust.secret=hq-trust,registry.type=embedded --set 'expose.hosts={hq.example.com}'`
	)
	awaitWaiting := func() { c.Await("the pod waits", "kubectl -n fanout logs hq-0 | grep 'fanoutctl init'") }

	t.Log("create the fabric")
	c.Node.Must(`fanoutctl trust init --dir ~/trust
		kubectl create namespace fanout
		kubectl -n fanout create secret generic hq-trust --from-file ~/trust/root.pub --from-file ~/trust/signing.key
		` + install)
	awaitWaiting()
	var created struct{ Password string }
	c.must(json.Unmarshal([]byte(c.Node.Must(inPod+"init --user alice -o json")), &created))
	asAlice := c.Node.Must(inPod + "token create --user alice")
	c.awaitPods("hq")
	if _, err := c.Node.Shell(nil, inPod+"init"); err == nil {
		t.Error("init works twice")
	}

	t.Log("let a person and a province join")
	address := c.Node.Must("kubectl -n fanout get pod hq-0 -o 'jsonpath={.status.podIP}'")
	c.AddName("hq-0.hq-members.fanout.svc", address) // as external.domain would
	c.Node.Must(asAlice)
	c.Node.Must("fanoutctl get access -o yaml | grep alice")
	line := c.Node.Must("fanoutctl token create --helm --group hq/gd --site gd-0 --registry-host gd.example.com --image kube.test/fanout:1")
	c.Node.Must(strings.TrimSpace(line) + " --set expose.type=HostPort,expose.port=443")
	c.awaitPods("gd")

	const caFile = "$(find ~/.config/fanout -name ca.crt)"
	hq, gd := c.registry(c.Node, "hq.example.com:30500", caFile), c.registry(c.Node, "gd.example.com", caFile)
	if hq.push("team/app:1", c.Pause) == nil {
		t.Error("anybody can push to headquarters")
	}
	hq.login = &authn.Basic{Username: "alice", Password: created.Password}
	deliver := func(ref string) {
		image := c.variant(c.Pause)
		kube.Eventually(t, "headquarters takes "+ref, func() error { return hq.push(ref, image) })
		kube.Eventually(t, "the province has "+ref, func() error { return gd.has(ref, image) })
	}
	deliver("team/app:1")
	if doctor := c.Node.Must("kubectl -n fanout exec gd-0 -- fanoutctl doctor"); !strings.Contains(doctor, "signed") {
		t.Errorf("the province does not check signatures:\n%s", doctor)
	}

	t.Log("add a member")
	c.Node.Must(c.Node.Must("fanoutctl token create --helm --group hq --site hq-1"))
	c.awaitPods("hq")
	c.Await("all sites are synced", inPod+"tree | grep '3 sites: 3 synced'")
	c.Await("both pods issue certificates", inPod+"doctor | grep 'issues certificates, and so does hq-1'")

	t.Log("lose headquarters, and restore it")
	c.Node.Must(inPod + "backup - >~/headquarters.tar")
	c.Node.Must("kubectl -n fanout exec hq-1 -- fanoutctl backup - >~/other.tar")
	c.Node.Must("helm uninstall hq -n fanout --wait; kubectl -n fanout delete pvc data-hq-0 data-hq-1")
	c.Node.Must(install)
	awaitWaiting()
	if _, err := c.Node.Shell(nil, inPod+"restore - <~/other.tar"); err == nil {
		t.Fatal("the pod has taken the backup of another one")
	}
	c.Node.Must(inPod + "restore - <~/headquarters.tar")
	c.Node.Must(inPod + "catalog restore - <~/headquarters.tar")
	c.Await("all sites are synced", inPod+"tree | grep '2 sites: 2 synced'")
	deliver("team/app:2")
}
