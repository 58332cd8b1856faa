//go:build linux

// Package kubernetes tests the Helm chart in a real cluster. "make test-cluster" runs it.
//
// The names of its tests don't end in _Long, because the tests that "make test-long" runs at the same time would starve
// the cluster.
package kubernetes

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/internal/testing/kube"
)

var dist = flag.String("dist", "", `directory of "make package" (default: the tests build one)`)

func TestMain(m *testing.M) {
	if err := os.Chdir("../.."); err != nil { // the printed commands name the chart from there
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	code := m.Run()
	os.RemoveAll(built)
	os.Exit(code)
}

// built is the directory that pack has made.
var built string

// pack returns the directory with what users install.
var pack = sync.OnceValues(func() (_ string, err error) {
	if *dist != "" {
		return *dist, nil
	}
	if built, err = os.MkdirTemp("", "fanout-dist-"); err != nil {
		return "", err
	}
	if out, err := exec.Command("go", "run", "./internal/tools/pack", "dev", built, runtime.GOARCH).CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	return built, nil
})

// cluster is a Kubernetes cluster whose hosts have fanout's programs.
type cluster struct {
	*kube.Cluster
	t     *testing.T
	image v1.Image // of fanout
}

func startCluster(t *testing.T) *cluster {
	if testing.Short() {
		t.Skip("it starts a Kubernetes cluster; make test-cluster runs it")
	}
	c := &cluster{Cluster: kube.Start(t), t: t}
	dir, err := pack()
	c.must(err)
	programs, err := filepath.Abs(filepath.Join(dir, "linux-"+runtime.GOARCH))
	c.must(err)
	for _, h := range []*kube.Host{c.Node, c.Headquarters} {
		h.Must("mkdir -p /run/bin; ln -s '" + programs + "'/* /run/bin")
	}
	c.image = firstImage(t, filepath.Join(dir, "image"))
	return c
}

func firstImage(t *testing.T, dir string) v1.Image {
	t.Helper()
	index, err := layout.ImageIndexFromPath(dir)
	for err == nil {
		var list *v1.IndexManifest
		if list, err = index.IndexManifest(); err != nil {
			break
		}
		first := list.Manifests[0]
		if image, err := index.Image(first.Digest); err == nil {
			return image
		}
		index, err = index.ImageIndex(first.Digest)
	}
	t.Fatal(err)
	return nil
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// await repeats a script until it succeeds.
func (c *cluster) await(h *kube.Host, what, script string) (out string) {
	c.t.Helper()
	kube.Eventually(c.t, what, func() (err error) {
		if out, err = h.Shell(nil, script); err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return nil
	})
	return out
}

// awaitPods waits until all pods of a release are up to date and ready.
func (c *cluster) awaitPods(release string) {
	c.t.Helper()
	c.Await("the pods of "+release+" are ready", "kubectl -n fanout rollout status --timeout 10s statefulset/"+release)
}

// variant returns another image that runs the same program.
func (c *cluster) variant(image v1.Image) v1.Image {
	c.t.Helper()
	layers, err := image.Layers()
	c.must(err)
	mediaType, err := layers[0].MediaType()
	c.must(err)
	layer, err := random.Layer(64<<10, mediaType)
	c.must(err)
	image, err = mutate.AppendLayers(image, layer)
	c.must(err)
	return image
}

// registry is an embedded registry, as a client on a host sees it.
type registry struct {
	c     *cluster
	from  *kube.Host
	host  string
	roots *x509.CertPool
	login authn.Authenticator
}

func (c *cluster) registry(from *kube.Host, host, caFile string) *registry {
	r := &registry{c: c, from: from, host: host, roots: x509.NewCertPool(), login: authn.Anonymous}
	r.roots.AppendCertsFromPEM([]byte(from.Must("cat " + caFile)))
	return r
}

func (r *registry) options() []remote.Option {
	transport := r.from.Transport()
	transport.TLSClientConfig = &tls.Config{RootCAs: r.roots}
	return []remote.Option{remote.WithTransport(transport), remote.WithAuth(r.login)}
}

func (r *registry) reference(ref string) name.Reference {
	parsed, err := name.ParseReference(r.host + "/" + ref)
	r.c.must(err)
	return parsed
}

func (r *registry) push(ref string, image v1.Image) error {
	return remote.Write(r.reference(ref), image, r.options()...)
}

// has returns an error unless a tag has an image.
func (r *registry) has(ref string, image v1.Image) error {
	got, err := remote.Head(r.reference(ref), r.options()...)
	if err != nil {
		return err
	}
	if want, err := image.Digest(); err != nil || got.Digest != want {
		return fmt.Errorf("%s is %s, want %s", ref, got.Digest, want)
	}
	return nil
}

// runPod runs a pod, and checks that the node has pulled the right image for it.
func (c *cluster) runPod(pod, ref string, image v1.Image) {
	c.t.Helper()
	c.Node.Must("kubectl run " + pod + " --image-pull-policy Always --image " + ref)
	c.Await("the pod "+pod+" runs", "kubectl wait --for=condition=Ready pod/"+pod)
	got := c.Node.Must("kubectl get pod/" + pod + " -o 'jsonpath={.status.containerStatuses[0].imageID}'")
	if want, err := image.Digest(); err != nil || !strings.HasSuffix(got, want.String()) {
		c.t.Fatalf("the pod %s runs %s, want %s", pod, got, want)
	}
	c.Node.Must("kubectl delete --wait=false pod/" + pod)
}

// servingPods returns the pods to which the Service of a release sends the nodes.
func (c *cluster) servingPods(release string) (pods []string) {
	c.t.Helper()
	var slices struct {
		Items []struct {
			Endpoints []struct {
				Conditions struct{ Ready bool }
				TargetRef  struct{ Name string }
			}
		}
	}
	out := c.Node.Must("kubectl -n fanout get endpointslices -o json -l kubernetes.io/service-name=" + release + "-registry")
	c.must(json.Unmarshal([]byte(out), &slices))
	for _, slice := range slices.Items {
		for _, e := range slice.Endpoints {
			if e.Conditions.Ready {
				pods = append(pods, e.TargetRef.Name)
			}
		}
	}
	return pods
}
