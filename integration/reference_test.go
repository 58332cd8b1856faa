package integration

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/crane"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/validate"

	pauses "github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

const (
	// promotedRef is staged by deploy/fabric, and reaches the cities by a promotion.
	promotedRef = "shop/web:stable"
	// movingRef is pushed several times in each job, and reaches the province at once.
	movingRef = "team/app:latest"
)

// TestReferenceTree_Long powers off each machine of the tree that the manual builds, the first one for good. Meanwhile a
// pipeline pushes and promotes, and nodes pull. No push is lost, no tag goes back, and each command works. At last, a
// release waits for a canary that is off.
func TestReferenceTree_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	r := newReferenceTree(t)
	r.carol.waitOutput("fanoutctl describe hq", `Shared registry: +hq-a, hq-b, hq-c`)
	w := r.startWork()
	w.awaitRelease()

	survives := func(site string) {
		began := time.Now()
		r.machines[site].powerOff()
		w.awaitRelease()
		r.carol.run("fanoutctl member list")
		r.carol.run("fanoutctl rollout list")
		t.Logf("%s after the loss of %s, the nodes have a release that was built since", time.Since(began).Round(time.Second), site)
	}
	survives("hq-a")
	r.removeLost("hq-a", r.machines["hq-b"])
	r.joinHeadquarters(r.carol, "hq-d")
	for _, site := range []string{"hq-b", "hq-c", "gd-a", "gd-b", "gd-c", "sz-a", "zh-a"} {
		w.mayMissGroups.Store(!strings.HasPrefix(site, "hq-"))
		survives(site)
		r.machines[site].powerOn()
	}

	w.stopJobs()
	w.awaitPulls()
	r.isSynced()
	w.releaseWhileCanaryIsOff()
	r.isSynced()
	r.carol.waitOutput("fanoutctl conflicts -o json", `"conflicts": ?\[\]`)
	first := r.harbor.TagWrites(movingRef)[0] // by the pipeline
	for _, write := range r.harbor.TagWrites(movingRef) {
		if write.By != first.By {
			t.Errorf("an agent has written %s over a push to %s", write.Digest, movingRef)
		}
	}
}

// referenceWork is what the users of the reference tree do.
type referenceWork struct {
	*referenceTree
	stopJobs func()
	jobs     atomic.Int32 // how many have succeeded
	// mayMissGroups is set once registries are powered off. A promotion then exits with 3.
	mayMissGroups atomic.Bool
	nodes         []*pullingNode

	mu      sync.Mutex
	numbers map[string]int // of the pushes by digest, from 1
	newest  map[string]int // by ref, the last push of the last job that has succeeded
}

// pullingNode pulls one tag from one site again and again.
type pullingNode struct {
	from *siteHost
	ref  string
	has  atomic.Int32 // the number of the push that it pulled last
}

func (r *referenceTree) startWork() *referenceWork {
	w := &referenceWork{referenceTree: r, numbers: map[string]int{}, newest: map[string]int{}}
	network, roots := transportIn(r.net.host("nodes").pid), x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(r.machines["sz-a"].run("cat /etc/fanout/ca.crt")))
	network.TLSClientConfig = &tls.Config{RootCAs: roots}
	for site, ref := range map[string]string{
		"sz-a": promotedRef, "zh-a": promotedRef, "gd-a": movingRef, "gd-b": movingRef, "gd-c": movingRef,
	} {
		n := &pullingNode{from: r.machines[site], ref: ref}
		w.nodes = append(w.nodes, n)
		w.repeat(func() error { return w.pull(n, crane.WithTransport(network)) })
	}
	w.stopJobs = w.repeat(w.job)
	return w
}

// repeat calls a function with short pauses, until it fails or stop is called.
func (w *referenceWork) repeat(do func() error) (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		for pauses.Sleep(ctx, 500*time.Millisecond) {
			if err := do(); err != nil && w.t.Context().Err() == nil {
				w.t.Error(err)
				return
			}
		}
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	w.t.Cleanup(stop)
	return stop
}

// job is one run of the pipeline, with the commands of docs/release/pipelines.md. None of them is tried twice.
func (w *referenceWork) job() (err error) {
	build, numbers := fmt.Sprint("shop/web:", w.jobs.Load()+1), map[string]int{}
	for _, ref := range []string{movingRef, movingRef, movingRef, build} {
		if numbers[ref], err = w.push(ref); err != nil {
			return err
		}
	}
	if _, err := w.ci.try(w.ciEnv + " fanoutctl publish " + build + " --wait --staged --skip-offline --timeout 30m"); err != nil {
		return err
	}
	_, err = w.ci.try(w.ciEnv + " fanoutctl promote " + build + " --as stable --yes --wait --timeout 2h")
	exit, _ := errors.AsType[*exec.ExitError](err)
	missedGroups := exit != nil && exit.ExitCode() == 3
	if err != nil && !(missedGroups && w.mayMissGroups.Load()) {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.newest[movingRef], w.newest[promotedRef] = numbers[movingRef], numbers[build]
	w.jobs.Add(1)
	return nil
}

// releaseWhileCanaryIsOff promotes with the first plan of docs/release/rollouts.md. The other city gets nothing until the canary
// is back, and then the rollout continues by itself.
func (w *referenceWork) releaseWhileCanaryIsOff() {
	const build, canary = "shop/web:canary", "hq/guangdong/shenzhen"
	w.carol.appendFile("root/canary.yaml", "{apiVersion: fanout/v1, kind: Plan, metadata: {name: canary}, spec: {waves: ["+
		"{name: canary, groups: ["+canary+"], soak: 1s}, {name: all, groups: ['**']}]}}\n")
	w.carol.run("fanoutctl apply -f canary.yaml --yes")
	number, err := w.push(build)
	if err != nil {
		w.t.Fatal(err)
	}
	w.ci.run(w.ciEnv + " fanoutctl publish " + build + " --wait --staged")

	w.machines["sz-a"].powerOff()
	w.ci.run(w.ciEnv + " fanoutctl promote " + build + " --as stable --plan canary --yes")
	w.carol.waitOutput("fanoutctl rollout show "+promotedRef, `fanoutctl rollout skip \w+ `+canary)
	w.carol.requireFails("fanoutctl rollout watch "+promotedRef+" --timeout 10s", "exit status 5")
	for _, n := range w.nodes {
		if int(n.has.Load()) == number {
			w.t.Errorf("%s serves a release that the canary never had", n.from.name)
		}
	}

	w.machines["sz-a"].powerOn()
	w.carol.run("fanoutctl rollout watch " + promotedRef)
	w.mu.Lock()
	w.newest[promotedRef] = number
	w.mu.Unlock()
	w.awaitPulls()
}

// push pushes a new image to Harbor, and returns its number.
func (w *referenceWork) push(ref string) (int, error) {
	img, err := random.Image(4<<10, 2)
	if err != nil {
		return 0, err
	}
	digest, err := img.Digest()
	if err != nil {
		return 0, err
	}
	w.mu.Lock()
	number := len(w.numbers) + 1
	w.numbers[digest.String()] = number
	w.mu.Unlock()
	return number, crane.Push(img, "harbor.example.com/"+ref, crane.WithTransport(w.toHarbor(w.ci)),
		crane.WithAuth(&authn.Basic{Username: "admin", Password: harbortest.AdministratorPassword}))
}

// pull pulls a whole image. That may fail only before the first release, and while the node's own site is off.
func (w *referenceWork) pull(n *pullingNode, network crane.Option) error {
	cycles := n.from.cycles.Load()
	if n.from.isOff() {
		return nil
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), waitLimit/2)
	defer cancel()
	img, err := crane.Pull(n.from.ip+":5000/"+n.ref, network, crane.WithContext(ctx), crane.WithAuth(authn.Anonymous))
	if err == nil {
		err = validate.Image(img)
	}
	switch {
	case err != nil && (n.has.Load() == 0 || n.from.cycles.Load() != cycles):
		return nil
	case err != nil:
		return fmt.Errorf("a node can't pull %s from %s: %w", n.ref, n.from.name, err)
	}
	digest, err := img.Digest()
	w.mu.Lock()
	defer w.mu.Unlock()
	number := int32(w.numbers[digest.String()])
	if had := n.has.Swap(number); number < had {
		return fmt.Errorf("%s at %s went back from push %d to push %d", n.ref, n.from.name, had, number)
	}
	return err
}

// awaitRelease waits until the nodes have the images of a job that has not begun yet.
func (w *referenceWork) awaitRelease() {
	w.t.Helper()
	want := w.jobs.Load() + 2
	within(w.t, 2*waitLimit, "the pipeline runs a whole job", func() error {
		if w.t.Failed() {
			w.t.FailNow()
		}
		if done := w.jobs.Load(); done < want {
			return fmt.Errorf("job %d has not ended", done+1)
		}
		return nil
	})
	w.awaitPulls()
}

// awaitPulls waits until the nodes of all running sites have the images of the last job.
func (w *referenceWork) awaitPulls() {
	w.t.Helper()
	w.mu.Lock()
	want := maps.Clone(w.newest)
	w.mu.Unlock()
	for _, n := range w.nodes {
		eventually(w.t, "a node pulls "+n.ref+" from "+n.from.name, func() error {
			if has := int(n.has.Load()); has < want[n.ref] && !n.from.isOff() {
				return fmt.Errorf("it has push %d, want %d", has, want[n.ref])
			}
			return nil
		})
	}
}
