// Package deploy_test checks what runs fanout in containers: the Helm chart and compose.yaml. It is a module of its own,
// so that nothing else of this repository is built with Helm and Kubernetes.
package deploy_test

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// user is the one that the image names.
const user = 65532

// waitLimit bounds every wait. Nothing should take that long, even on a machine that is very busy.
const waitLimit = 2 * time.Minute

// programs is the directory of fanoutd and fanoutctl.
var programs string

func TestMain(m *testing.M) {
	slog.SetDefault(slog.New(slog.DiscardHandler)) // Helm reports each link
	dir, err := os.MkdirTemp("", "fanout-deploy-")
	if err == nil {
		programs = dir
		cmd := exec.Command("go", "build", "-trimpath", "-o", dir, "./cmd/...")
		cmd.Dir, cmd.Env = filepath.Join("..", ".."), append(os.Environ(), "CGO_ENABLED=0") // as in the image
		cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
		err = cmd.Run()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "building the programs:", err)
		os.Exit(1)
	}
	code := m.Run()
	_ = os.RemoveAll(dir)
	os.Exit(code)
}

// network gives names to containers. Each one has a loopback address of this machine.
type network struct {
	prefix string
	mu     sync.Mutex
	given  int // addresses
	hosts  map[string]string
	all    []*container
}

func newNetwork() *network {
	return &network{prefix: fmt.Sprintf("127.%d.%d", 1+rand.IntN(250), 1+rand.IntN(250)), hosts: map[string]string{}}
}

// give assigns a new address to a name.
func (n *network) give(t *testing.T, name string) (address string) {
	t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.given++
	address = fmt.Sprintf("%s.%d", n.prefix, n.given)
	n.hosts[name] = address
	for _, c := range n.all {
		n.write(t, c)
	}
	return address
}

func (n *network) write(t *testing.T, c *container) {
	t.Helper()
	var text strings.Builder
	for name, address := range n.hosts {
		fmt.Fprintln(&text, address, name)
	}
	c.write("/etc/hosts", []byte(text.String()))
}

// container runs programs as container engines do with a read-only root file system: the user of the image can write to
// volumes only, and finds no other files. Its own address stands for 0.0.0.0.
type container struct {
	t       *testing.T
	root    string
	address string
	env     []string
}

func newContainer(t *testing.T, n *network, address string, env map[string]string) *container {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("this test changes the root directory and the user of programs, which needs root")
	}
	c := &container{t: t, root: t.TempDir(), address: address, env: []string{"PATH=/usr/bin", "HOME=/var/lib/fanoutd"}}
	for key, value := range env {
		c.env = append(c.env, key+"="+value)
	}
	for _, program := range []string{"fanoutd", "fanoutctl"} {
		c.write("/usr/bin/"+program, nil)
		file := filepath.Join(c.root, "usr/bin", program)
		if err := os.Remove(file); err != nil {
			t.Fatal(err)
		}
		if err := os.Link(filepath.Join(programs, program), file); err != nil {
			t.Fatal(err)
		}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.all = append(n.all, c)
	n.write(t, c)
	return c
}

// write creates or replaces a file that everybody can read.
func (c *container) write(path string, data []byte) {
	c.t.Helper()
	c.writeAs(path, data, 0o644)
}

// writeAs creates or replaces a file of root and the user's group.
func (c *container) writeAs(path string, data []byte, mode os.FileMode) {
	c.t.Helper()
	file := filepath.Join(c.root, path)
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		c.t.Fatal(err)
	}
	if err := os.WriteFile(file, bytes.ReplaceAll(data, []byte("0.0.0.0:"), []byte(c.address+":")), mode); err != nil {
		c.t.Fatal(err)
	}
	if err := os.Chown(file, 0, user); err != nil {
		c.t.Fatal(err)
	}
}

// mount moves the directory of a volume to a path, and returns a function that moves it back.
func (c *container) mount(volume, path string) (unmount func()) {
	c.t.Helper()
	target := filepath.Join(c.root, path)
	move := func(from, to string) {
		if err := os.Rename(from, to); err != nil {
			c.t.Fatal(err)
		}
	}
	if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil {
		c.t.Fatal(err)
	}
	if err := os.Chown(volume, user, user); err != nil {
		c.t.Fatal(err)
	}
	move(volume, target)
	return func() { move(target, volume) }
}

func (c *container) command(ctx context.Context, line ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/usr/bin/"+line[0], line[1:]...)
	cmd.Dir, cmd.Env = "/", c.env
	cmd.SysProcAttr = &syscall.SysProcAttr{Chroot: c.root, Credential: &syscall.Credential{Uid: user, Gid: user}}
	return cmd
}

// run runs a program to its end.
func (c *container) run(line ...string) (string, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), waitLimit)
	defer cancel()
	out, err := c.command(ctx, line...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", strings.Join(line, " "), err, out)
	}
	return string(out), err
}

// start starts a program, and returns a function that stops it as an engine does, within a grace period.
func (c *container) start(grace time.Duration, line ...string) (stop func()) {
	c.t.Helper()
	before := c.files()
	var log bytes.Buffer
	cmd := c.command(context.Background(), line...)
	cmd.Stdout, cmd.Stderr = &log, &log
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	stop = sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		select {
		case err := <-ended:
			if err != nil {
				c.t.Errorf("%s ended with %v", line[0], err)
			}
		case <-time.After(grace):
			_ = cmd.Process.Kill()
			<-ended
			c.t.Errorf("%s did not stop within its grace period of %s", line[0], grace)
		}
		for _, refused := range []string{"permission denied", "read-only file system"} {
			if strings.Contains(log.String(), refused) {
				c.t.Errorf("%s tried to write outside of its volumes", line[0])
			}
		}
		if after := c.files(); after != before {
			c.t.Errorf("the container's own files changed from\n%sto\n%s", before, after)
		}
		if c.t.Failed() {
			c.t.Logf("log of %s:\n%s", c.address, log.String())
		}
	})
	c.t.Cleanup(stop)
	return stop
}

// files lists what is in the container and no volume.
func (c *container) files() string {
	var out strings.Builder
	err := filepath.WalkDir(c.root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		if info.Sys().(*syscall.Stat_t).Uid == user { // in a volume
			if d.IsDir() {
				return filepath.SkipDir
			}
			return nil
		}
		fmt.Fprintln(&out, strings.TrimPrefix(path, c.root), info.Mode())
		return nil
	})
	if err != nil {
		c.t.Fatal(err)
	}
	return out.String()
}

// eventually waits until f returns no error.
func eventually(t *testing.T, what string, f func() error) {
	t.Helper()
	deadline := time.Now().Add(waitLimit)
	for {
		err := f()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: %v", what, err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// push pushes a new image to the registry at a host, and returns its digest.
func push(t *testing.T, host, image string) v1.Hash {
	t.Helper()
	img, err := random.Image(1<<12, 2)
	if err != nil {
		t.Fatal(err)
	}
	digest, err := img.Digest()
	if err != nil {
		t.Fatal(err)
	}
	ref, err := name.ParseReference(host+"/"+image, name.Insecure)
	if err != nil {
		t.Fatal(err)
	}
	if err := remote.Write(ref, img); err != nil {
		t.Fatal(err)
	}
	return digest
}

// arrives waits until the registry at a host has an image.
func arrives(t *testing.T, host, image string, want v1.Hash) {
	t.Helper()
	ref, err := name.ParseReference(host+"/"+image, name.Insecure)
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, host+" has "+image, func() error {
		got, err := remote.Head(ref)
		if err == nil && got.Digest != want {
			err = fmt.Errorf("it has %s", got.Digest)
		}
		return err
	})
}
