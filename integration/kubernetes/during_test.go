//go:build linux

package kubernetes

import (
	"strings"
	"testing"
)

const (
	// canaryPort is the node port of the canary's shop, and canaryURL is where headquarters checks it.
	canaryPort = "30600"
	canaryURL  = "http://sz.example.com:" + canaryPort
)

const watchedPlan = `
apiVersion: fanout/v1
kind: Plan
metadata: {name: canary}
spec:
  defaults: {onFailure: rollback}
  waves:
  - name: canary
    groups: [hq/sz]
    await: healthy
    soak: 30s
    gates:
      during:
      - check: {url: "` + canaryURL + `/orders", interval: 2s}
  - {name: rest, groups: [hq/gz], await: healthy}
`

// TestCheckDuringWave: a release whose pods are ready, but answer with errors, stops at the canary.
func TestCheckDuringWave(t *testing.T) {
	c := startTwoCities(t)
	c.Node.Must("kubectl -n shop-sz create service nodeport web --tcp 8080 --node-port " + canaryPort)
	// The check is the only connection that headquarters may open to the node.
	c.Node.Must("iptables -w -t raw -I PREROUTING -i uplink -p tcp --dport " + canaryPort + " -j ACCEPT")
	c.Headquarters.WriteFile(c.Headquarters.Dir+"/watched.yaml", watchedPlan)
	c.atHeadquarters("fanoutctl apply -f ~/watched.yaml")

	if r := c.release("good", c.pauseWith("answer", ":8080", "200")); r.err != nil {
		t.Fatal(r.err, r.output)
	}
	c.Node.Must("kubectl -n shop-gz wait --timeout 0 --for condition=Available deployment/web")
	good := c.second.deployed

	r := c.release("answers-with-errors", c.pauseWith("answer", ":8080", "500"))
	if r.err == nil {
		t.Fatalf("the release has passed:\n%s", r.output)
	}
	wasHealthy := r.failedAt.IsZero() && strings.Contains(r.output, "soaking")
	if !wasHealthy {
		t.Fatalf("the canary has not soaked, or a pod failed at %v:\n%s", r.failedAt, r.output)
	}

	shown := c.atHeadquarters("fanoutctl rollout show prod/web:live")
	t.Log(shown)
	if !strings.Contains(shown, "status 500") {
		t.Error("the rollout does not name the answer")
	}
	if c.canary.deployed != good {
		t.Fatalf("the release was not rolled back:\n%s", r.output)
	}
	if sets := c.Node.Must("kubectl -n shop-gz get replicasets -o name"); len(strings.Fields(sets)) != 1 {
		t.Fatalf("the second city has run the release:\n%s", sets)
	}
}
