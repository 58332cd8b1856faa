//go:build linux

// Package kubernetes tests fanout in a real Kubernetes cluster. "make test-cluster" runs it.
package kubernetes

import (
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/testing/kube"
)

// The name does not end in _Long, because the tests that "make test-long" runs at the same time would starve the cluster.
func TestCity(t *testing.T) {
	if testing.Short() {
		t.Skip("it starts a Kubernetes cluster; make test-cluster runs it")
	}
	c := kube.Start(t)
	c.Import("kube.test/probe:1", kube.BuildImage(t, "./testdata/probe"))
	c.Node.Must("kubectl apply -f testdata/probe.yaml")

	checkVolume(t, c)
	checkServices(t, c)
	checkLink(t, c)
}

func checkVolume(t *testing.T, c *kube.Cluster) {
	write := func() (string, error) {
		c.Await("the pod is ready", "kubectl wait --for=condition=Ready pod/probe-0")
		return c.Node.Shell(strings.NewReader("hello"), "kubectl exec -i probe-0 -- /probe write /data/file")
	}
	const written = "user 1000 wrote 5 bytes"
	if out, err := write(); err != nil || out != written {
		t.Fatalf("writing to the volume: %q, %v", out, err)
	}
	c.Await("the pod has logged", "kubectl logs probe-0 | grep 'serving as probe-0'")

	c.Node.Must("kubectl delete pod/probe-0")
	if _, err := write(); err == nil {
		t.Fatal("the file is gone, although the new pod has the same claim")
	}
	c.Node.Must("kubectl delete pvc/data-probe-0 pod/probe-0")
	if out, err := write(); err != nil || out != written {
		t.Fatalf("writing to a new volume: %q, %v", out, err)
	}
}

func checkServices(t *testing.T, c *kube.Cluster) {
	const clusterIP, nodePort, hostPort = "10.96.0.80", kube.NodeIP + ":30080", kube.NodeIP + ":5000"
	for _, address := range []string{clusterIP, nodePort, hostPort, "localhost:30080", "localhost:5000"} {
		reaches(t, fromHost(c.Node), address, "probe-0")
	}
	for _, address := range []string{nodePort, hostPort} {
		reaches(t, fromHost(c.Headquarters), address, "probe-0")
	}
	for _, address := range []string{clusterIP, nodePort, hostPort, "probe.default.svc",
		"probe-0.members.default.svc:8080", "probe-0.members.default.svc.cluster.local:8080"} {
		reaches(t, fromPod(c, "probe-0"), address, "probe-0")
		reaches(t, fromPod(c, "unready"), address, "probe-0")
	}
	reaches(t, fromPod(c, "probe-0"), "unready.early.default.svc:8080", "unready")
}

func checkLink(t *testing.T, c *kube.Cluster) {
	probe := filepath.Join(c.Headquarters.Dir, "probe")
	if out, err := exec.Command("go", "build", "-o", probe, "./testdata/probe").CombinedOutput(); err != nil {
		t.Fatalf("building the probe: %v: %s", err, out)
	}
	c.Headquarters.Serve("probe", probe, "serve")
	c.AddName("hq.example.com", kube.HeadquartersIP)
	const headquarters = "hq.example.com:8080"
	clients := []client{fromHost(c.Node), fromPod(c, "probe-0")}
	for _, from := range clients {
		reaches(t, from, headquarters, "headquarters")
	}

	c.Cut()
	for _, from := range clients {
		if _, err := from(headquarters); err == nil {
			t.Fatal("headquarters answers over a link that is cut")
		}
		reaches(t, from, kube.NodeIP+":30080", "probe-0")
	}
	reaches(t, fromHost(c.Headquarters), headquarters, "headquarters")

	c.Restore()
	for _, from := range clients {
		reaches(t, from, headquarters, "headquarters")
	}
}

// client returns the answer to an HTTP request.
type client func(address string) (string, error)

func fromPod(c *kube.Cluster, pod string) client {
	return func(address string) (string, error) {
		return c.Node.Run(nil, "kubectl", "exec", pod, "--", "/probe", "get", "http://"+address)
	}
}

func fromHost(h *kube.Host) client {
	web := http.Client{Transport: h.Transport(), Timeout: 3 * time.Second}
	return func(address string) (string, error) {
		resp, err := web.Get("http://" + address)
		if err != nil {
			return "", err
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		return string(body), err
	}
}

func reaches(t *testing.T, from client, address, want string) {
	t.Helper()
	kube.Eventually(t, want+" answers at "+address, func() error {
		got, err := from(address)
		if err == nil && got != want {
			return fmt.Errorf("the answer is %q", got)
		}
		return err
	})
}
