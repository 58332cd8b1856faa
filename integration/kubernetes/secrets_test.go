//go:build linux

package kubernetes

import (
	"fmt"
	"testing"
)

// TestFromSecretsToTokens installs three pods with certificates from "ca issue", and then changes their release to tokens
// as docs/install/kubernetes.md says.
func TestFromSecretsToTokens(t *testing.T) {
	c := &city{cluster: startCluster(t)}
	c.startHeadquarters()
	c.setUpNode("hq-a")

	c.Node.Must("kubectl create namespace fanout")
	for i := range 3 {
		pod := fmt.Sprint("old-fanout-", i)
		c.atHeadquarters("fanoutctl ca issue --ca-dir ~/etc/ca --group hq/shenzhen --site " + pod + " --out ~/" + pod)
		c.Node.Must("kubectl -n fanout create secret generic " + pod + "-tls --from-file " + c.Headquarters.Dir + "/" + pod)
	}
	c.Node.Must(`helm install old deploy/helm/fanout -n fanout --set image=hq.example.com:5000/infra/fanout:1,group=hq/shenzhen \
		--set 'parents={hq.example.com:7400},registry.type=embedded,tls.trustDomain=fanout.internal'`)
	c.awaitPods("old-fanout")
	c.awaitSynced(4)

	for i := 2; i >= 0; i-- {
		pod := fmt.Sprint("old-fanout-", i)
		c.giveToken("--site " + pod + " --release old --registry-host sz.example.com")
		c.Await(pod+" has joined", "kubectl -n fanout logs "+pod+" | grep 'has joined'")
		c.Await(pod+" is ready", "kubectl -n fanout wait --for=condition=Ready pod/"+pod)
	}
	c.awaitSynced(4)
	c.setUpNode("old-fanout-0")
	c.runPods()
}
