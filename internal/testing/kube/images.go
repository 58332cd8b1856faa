//go:build linux

package kube

import (
	"archive/tar"
	"bytes"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// pauseName is the name under which the node has Cluster.Pause.
const pauseName = "kube.test/pause:1"

// buildImage compiles a Go package, and returns an image that runs it as a user other than root. The program is
// the only file: /NAME, where NAME is the last element of the package's path.
func buildImage(t testing.TB, pkg string) v1.Image {
	t.Helper()
	file := filepath.Join(t.TempDir(), path.Base(pkg))
	build := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", file, pkg)
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building %s: %v: %s", pkg, err, out)
	}
	program, err := os.ReadFile(file)
	check(t, err)

	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	check(t, w.WriteHeader(&tar.Header{Name: path.Base(pkg), Mode: 0o755, Size: int64(len(program))}))
	_, err = w.Write(program)
	check(t, err)
	check(t, w.Close())
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(archive.Bytes())), nil
	})
	check(t, err)

	image, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{Entrypoint: []string{"/" + path.Base(pkg)}, User: "65535:65535"},
	})
	check(t, err)
	image, err = mutate.AppendLayers(image, layer)
	check(t, err)
	return image
}

// Import puts an image into the node's containerd, under a name with a tag.
func (c *Cluster) Import(reference string, image v1.Image) {
	c.t.Helper()
	tag, err := name.NewTag(reference)
	check(c.t, err)
	var archive bytes.Buffer
	check(c.t, tarball.Write(tag, image, &archive))
	_, err = c.Node.run(&archive, "ctr", "--namespace", "k8s.io", "images", "import", "-")
	check(c.t, err)
}
