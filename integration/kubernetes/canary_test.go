//go:build linux

package kubernetes

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/internal/testing/kube"
)

const canaryPlan = `
apiVersion: fanout/v1
kind: Policy
metadata: {name: releases}
spec: {repositories: [prod/**], delivery: staged}
---
apiVersion: fanout/v1
kind: Plan
metadata: {name: canary}
spec:
  defaults: {onFailure: rollback}
  waves:
  - {name: canary, groups: [hq/sz], await: healthy, soak: 45s}
  - {name: rest, groups: [hq/gz], await: healthy}
`

// shop is the namespace that plays the cluster of one city.
type shop struct {
	namespace string
	site      *registry
	deployed  v1.Hash
}

// twoCities share one node, but each pulls from its own site.
type twoCities struct {
	*city
	canary, second *shop
}

func startTwoCities(t *testing.T) *twoCities {
	c := &twoCities{city: &city{cluster: startCluster(t)}}
	c.startHeadquarters()
	c.Node.Must("iptables -w -t raw -A PREROUTING -i uplink -p tcp --syn -j DROP")
	c.installCities()
	return c
}

// TestCanary: a good release reaches both cities, and bad ones stop at the first. Headquarters can't connect to either.
func TestCanary(t *testing.T) {
	c := startTwoCities(t)
	if r := c.release("good", c.variant(c.Pause)); r.err != nil {
		t.Fatal(r.err, r.output)
	}
	c.Node.Must("kubectl -n shop-gz wait --timeout 0 --for condition=Available deployment/web")
	good := c.second.deployed

	otherPlatform := mutate.AppendManifests(empty.Index, mutate.IndexAddendum{
		Add: c.variant(c.Pause), Descriptor: v1.Descriptor{Platform: &v1.Platform{OS: "plan9", Architecture: "386"}},
	})
	for _, bad := range []struct {
		tag, reason string
		image       remote.Taggable
		soaks       bool
	}{
		{"crashes-at-once", "has crashed", c.crashingAfter("0s"), false},
		{"crashes-later", "has crashed", c.crashingAfter("28s"), true},
		{"cannot-be-pulled", "ImagePull", otherPlatform, false},
	} {
		r := c.release(bad.tag, bad.image)
		if r.err == nil || r.failedAt.IsZero() || strings.Contains(r.output, "soaking") != bad.soaks {
			t.Fatalf("%s: a pod failed at %v, and promote returned %v:\n%s", bad.tag, r.failedAt, r.err, r.output)
		}
		if shown := c.atHeadquarters("fanoutctl rollout show prod/web:live -o json"); !strings.Contains(shown, bad.reason) {
			t.Errorf("%s: the rollout does not say why:\n%s", bad.tag, shown)
		}
		if c.canary.deployed != good {
			t.Fatalf("%s was not rolled back:\n%s", bad.tag, r.output)
		}
		if sets := c.Node.Must("kubectl -n shop-gz get replicasets -o name"); len(strings.Fields(sets)) != 1 {
			t.Fatalf("the second city has run %s:\n%s", bad.tag, sets)
		}
		t.Logf("%s: %v from the first failing pod to the rollback", bad.tag, r.movedAt.Sub(r.failedAt).Round(time.Second))
		c.Await("only the good pod is left", `kubectl -n shop-sz rollout status --timeout 10s deployment/web
			test "$(kubectl -n shop-sz get pods -o name | wc -l)" = 1`)
	}
}

// installCities gives the canary the reporter of its own release. The second city gets one as if its site were elsewhere.
func (c *twoCities) installCities() {
	const image = "kube.test/fanout:1"
	c.Import(image, c.image)
	c.AddName("gz.example.com", kube.NodeIP)
	install := func(name string, port int, flags string) *shop {
		host := fmt.Sprintf("%s.example.com:%d", name, port)
		c.Node.WriteFile("/etc/containerd/certs.d/"+host+"/ca.crt", c.atHeadquarters("cat ~/etc/ca.crt"))
		c.Node.Must("kubectl create namespace shop-" + name)
		line := c.atHeadquarters(fmt.Sprintf(
			"fanoutctl token create --helm --group hq/%s --site %[1]s-0 --registry-host %[1]s.example.com --image %s", name, image))
		c.Node.Must(fmt.Sprintf("%s --set expose.port=%d %s", strings.TrimSpace(line), port, flags))
		site := &registry{c: c.cluster, from: c.Node, host: host, roots: c.hq.roots, login: authn.Anonymous}
		return &shop{namespace: "shop-" + name, site: site}
	}
	c.canary = install("sz", 30500, "--set 'reporter.namespaces={shop-sz}'")
	c.second = install("gz", 30501, "")
	c.awaitSynced(3)

	token := c.await(c.Headquarters, "the city makes a token", "fanoutctl token create --reporter east --group hq/gz")
	c.Node.WriteFile(c.Node.Dir+"/reporter.token", token)
	c.Node.Must(`kubectl -n fanout create secret generic reporter-token --from-file token=$HOME/reporter.token
		helm install east deploy/helm/fanout -n fanout --set image=` + image + ` --set 'reporter.namespaces={shop-gz}' \
			--set 'reporter.servers={gz-0.gz-members:7400},reporter.cluster=east,reporter.secret=reporter-token'`)
	for _, name := range []string{"sz-reporter", "east-fanout-reporter"} {
		c.Await(name+" reports", "kubectl -n fanout logs deployment/"+name+" | grep 'takes the reports'")
	}
	c.awaitPods("sz")
	c.awaitPods("gz")
	c.Headquarters.WriteFile(c.Headquarters.Dir+"/plan.yaml", canaryPlan)
	c.atHeadquarters("fanoutctl apply -f ~/plan.yaml")
}

func (c *cluster) crashingAfter(life string) v1.Image { return c.pauseWith(life) }

// pauseWith returns an image that runs the pause program with arguments.
func (c *cluster) pauseWith(args ...string) v1.Image {
	file, err := c.Pause.ConfigFile()
	c.must(err)
	config := file.Config
	config.Cmd = args
	image, err := mutate.Config(c.Pause, config)
	c.must(err)
	return image
}

// outcome is what the test has seen of a rollout.
type outcome struct {
	err    error
	output string
	// failedAt is when a pod of the canary first failed, and movedAt is when the canary's tag last moved.
	failedAt, movedAt time.Time
}

// release promotes an image, and deploys what the cities have until the rollout has ended.
func (c *twoCities) release(tag string, image remote.Taggable) (r outcome) {
	ref := "prod/web:" + tag
	c.must(remote.Push(c.hq.reference(ref), image, c.hq.options()...))
	c.atHeadquarters("fanoutctl publish " + ref + " --staged --wait --timeout 3m")
	promote := "fanoutctl promote " + ref + " --as live --plan canary "
	c.await(c.Headquarters, "headquarters knows the reporters", promote+"--dry-run")
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		r.output, r.err = c.Headquarters.Shell(nil, promote+"--yes --wait --timeout 4m 2>&1")
	}()

	for hasEnded := false; !hasEnded; {
		select {
		case <-ended:
			hasEnded = true
		case <-time.After(time.Second):
		}
		if r.failedAt.IsZero() {
			r.failedAt = c.firstFailure()
		}
		if c.deploy(c.canary) {
			r.movedAt = time.Now()
		}
		c.deploy(c.second)
	}
	return r
}

// firstFailure returns when a pod of the canary has crashed, or has begun a pull that failed. It is zero if none has.
func (c *twoCities) firstFailure() time.Time {
	type state struct {
		Waiting    struct{ Reason string }
		Terminated struct {
			ExitCode   int
			FinishedAt time.Time
		}
	}
	var pods struct {
		Items []struct {
			Status struct {
				StartTime         time.Time
				ContainerStatuses []struct{ LastState, State state }
			}
		}
	}
	c.must(json.Unmarshal([]byte(c.Node.Must("kubectl -n shop-sz get pods -o json")), &pods))
	for _, pod := range pods.Items {
		for _, s := range pod.Status.ContainerStatuses {
			switch {
			case s.LastState.Terminated.ExitCode == 1:
				return s.LastState.Terminated.FinishedAt
			case s.State.Terminated.ExitCode == 1:
				return s.State.Terminated.FinishedAt
			case strings.Contains(s.State.Waiting.Reason, "ImagePull"):
				return pod.Status.StartTime
			}
		}
	}
	return time.Time{}
}

// deploy plays the deployment tool of a city. It reports whether the tag has moved.
func (c *twoCities) deploy(s *shop) bool {
	live, err := remote.Head(s.site.reference("prod/web:live"), s.site.options()...)
	if err != nil || live.Digest == s.deployed {
		return false
	}
	s.deployed = live.Digest
	c.Node.Must(fmt.Sprintf("kubectl create deployment web --image %s/prod/web@%s --dry-run=client -o yaml | kubectl -n %s apply -f -",
		s.site.host, live.Digest, s.namespace))
	return true
}
