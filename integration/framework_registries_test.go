// This file has registry processes, fake registries, damaged storage and small disks.

package integration

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/distribution/distribution/v3/configuration"

	"github.com/fanout-io/fanout/internal/distribution"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// registryEnv makes this test binary run a registry instead of tests. Its value is a registryConfig.
const registryEnv = "FANOUT_TEST_REGISTRY"

// registryConfig is the configuration of a registry process.
type registryConfig struct {
	Listen, Dir, Hook string
	// Distribution selects the distribution registry itself, which reports a push before it shows the tag.
	Distribution bool
}

// serveRegistry is the main function of a registry process.
func serveRegistry(config string) error {
	var c registryConfig
	if err := json.Unmarshal([]byte(config), &c); err != nil {
		return err
	}
	if c.Distribution {
		return serveDistribution(c)
	}
	r, err := registry.NewEmbedded(registry.EmbeddedConfig{Dir: c.Dir, Listen: c.Listen, HookURL: c.Hook})
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	return r.Run(ctx)
}

// serveDistribution serves the distribution registry, with its own notifications, until the process is killed.
func serveDistribution(c registryConfig) error {
	conf := &configuration.Configuration{Storage: configuration.Storage{
		"filesystem": {"rootdirectory": c.Dir}, "delete": {"enabled": true}, "redirect": {"disable": true},
	}}
	conf.HTTP.Secret, conf.Log.AccessLog.Disabled = "test", true
	conf.Catalog.MaxEntries, conf.Tags.MaxTags = 1000, 1000
	conf.Notifications.Endpoints = []configuration.Endpoint{{
		Name: "fanout", URL: c.Hook, Timeout: time.Second, Threshold: 5, Backoff: time.Second,
	}}
	handler, _, err := distribution.Start(context.Background(), conf)
	if err != nil {
		return err
	}
	s := http.Server{Addr: c.Listen, Handler: handler, ReadHeaderTimeout: waitLimit}
	return s.ListenAndServe()
}

// ownRegistry is a registry with its own process. Its address and directory stay the same when it is killed
// and started again.
type ownRegistry struct {
	t testing.TB
	registryConfig

	mu  sync.Mutex
	cmd *exec.Cmd
	log bytes.Buffer
}

// startRegistry starts a registry that notifies the agent at hook (HOST:PORT of its http) of pushes; empty:
// no notifications.
func startRegistry(t testing.TB, listen, hook string, distribution bool) *ownRegistry {
	t.Helper()
	r := &ownRegistry{t: t, registryConfig: registryConfig{Listen: listen, Dir: filepath.Join(t.TempDir(), "registry"), Distribution: distribution}}
	if hook != "" {
		r.Hook = "http://" + hook + "/hooks/distribution"
	}
	r.start()
	t.Cleanup(r.kill)
	return r
}

// extra returns the configuration of the agent beside it.
func (r *ownRegistry) extra() string {
	return fmt.Sprintf("registry: {type: oci, url: \"http://%s\"}\n", r.Listen)
}

func (r *ownRegistry) start() {
	r.t.Helper()
	self, err := os.Executable()
	if err != nil {
		r.t.Fatal(err)
	}
	config, err := json.Marshal(r.registryConfig)
	if err != nil {
		r.t.Fatal(err)
	}
	r.cmd = exec.Command(self)
	r.cmd.Env = append(os.Environ(), registryEnv+"="+string(config))
	r.cmd.Stderr = &lockedWriter{mu: &r.mu, w: &r.log}
	r.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := r.cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	eventually(r.t, "the registry at "+r.Listen+" answers", func() error {
		if r.cmd.ProcessState != nil {
			return fmt.Errorf("it ended: %s", r.log.Bytes())
		}
		resp, err := http.Get("http://" + r.Listen + "/v2/")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		_, err = io.Copy(io.Discard, resp.Body)
		return err
	})
}

func (r *ownRegistry) kill() {
	_ = r.cmd.Process.Kill()
	_ = r.cmd.Wait()
}

// fakeRegistry is a harbortest registry on loopback and the configuration of an agent beside it.
type fakeRegistry struct {
	*harbortest.Harbor
	t            testing.TB
	addr         string
	passwordFile string
	extra        string
}

func serveFake(t testing.TB, kind string, cfg harbortest.Config) *fakeRegistry {
	t.Helper()
	f := &fakeRegistry{Harbor: harbortest.New(cfg), t: t, passwordFile: filepath.Join(t.TempDir(), "password")}
	f.savePassword()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: f.Harbor}
	done := make(chan struct{})
	go func() { _ = srv.Serve(l); close(done) }()
	t.Cleanup(func() {
		f.Close() // ends hanging requests
		_ = srv.Close()
		<-done
	})
	f.addr = l.Addr().String()
	f.extra = fmt.Sprintf("registry: {type: %s, url: \"http://%s\", username: %s, passwordFile: %q}\n", kind, f.addr, f.Username(), f.passwordFile)
	return f
}

func (f *fakeRegistry) savePassword() {
	if err := os.WriteFile(f.passwordFile, []byte(f.Password()+"\n"), 0o600); err != nil {
		f.t.Fatal(err)
	}
}

// waitServes waits until the fake shows a digest under a ref.
func (f *fakeRegistry) waitServes(ref, digest string) {
	f.t.Helper()
	repo, tag, _ := strings.Cut(ref, ":")
	eventually(f.t, "the fake shows "+ref, func() error {
		if got := f.Tag(repo, tag); got != digest {
			return fmt.Errorf("it shows %q, not %s", got, digest)
		}
		return nil
	})
}

// tagPuts matches the puts of a tag in a repository, but not those of content and holds.
func tagPuts(repo, tag string) func(*http.Request) bool {
	return harbortest.On("PUT", "/v2/"+repo+"/manifests/"+tag)
}

// dataFile returns the file in which a site's registry stores the content of a digest.
func (s *site) dataFile(digest string) string {
	word := strings.TrimPrefix(digest, "sha256:")
	dir := cmp.Or(s.registryDir, filepath.Join(s.dir, "registry"))
	return filepath.Join(dir, "data", "docker", "registry", "v2", "blobs", "sha256", word[:2], word, "data")
}

// removeContent removes the content of a digest without the registry's knowledge.
func (s *site) removeContent(digest string) {
	s.t.Helper()
	if err := os.Remove(s.dataFile(digest)); err != nil {
		s.t.Fatal(err)
	}
}

// flipBit changes one bit in the middle of the content of a digest.
func (s *site) flipBit(digest string) {
	s.t.Helper()
	b, err := os.ReadFile(s.dataFile(digest))
	if err != nil {
		s.t.Fatal(err)
	}
	b[len(b)/2] ^= 1
	if err := os.WriteFile(s.dataFile(digest), b, 0o600); err != nil {
		s.t.Fatal(err)
	}
}

// checkStored returns an error if the content of a digest is missing or damaged.
func (s *site) checkStored(digest string) error {
	b, err := os.ReadFile(s.dataFile(digest))
	if err != nil {
		return err
	}
	if got := digestOf(b); got != digest {
		return fmt.Errorf("the bytes of %s have the digest %s", digest, got)
	}
	return nil
}

// smallDisk is a file system of a few MiB that a test can fill.
type smallDisk struct{ dir string }

// mountDisk mounts one until the end of the test.
func mountDisk(t testing.TB, bytes int64) *smallDisk {
	t.Helper()
	dir := t.TempDir()
	err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d", bytes))
	if errors.Is(err, syscall.EPERM) || errors.Is(err, syscall.EACCES) {
		t.Skipf("a small disk can't be mounted (%v): run this test as root", err)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, 0); err != nil {
			t.Errorf("unmounting the small disk: %v", err)
			_ = syscall.Unmount(dir, syscall.MNT_DETACH)
		}
	})
	return &smallDisk{dir}
}

func (d *smallDisk) data() string { return filepath.Join(d.dir, "data") }

func (d *smallDisk) ballast() string { return filepath.Join(d.dir, "ballast") }

// fill uses up the free space except for some bytes.
func (d *smallDisk) fill(t testing.TB, but int64) {
	t.Helper()
	f, err := os.OpenFile(d.ballast(), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	block := make([]byte, 4096)
	var n int64
	for {
		k, err := f.WriteAt(block, n)
		n += int64(k)
		if errors.Is(err, syscall.ENOSPC) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := f.Truncate(n - but); err != nil {
		t.Fatal(err)
	}
}

// empty frees the space again.
func (d *smallDisk) empty(t testing.TB) {
	t.Helper()
	if err := os.Remove(d.ballast()); err != nil {
		t.Fatal(err)
	}
}

// holdDirs returns the directories of the holds in a site's embedded registry, which lists none of them: those in a
// repository, and all private ones.
func holdDirs(t testing.TB, s *site, repo string) (dirs []string) {
	t.Helper()
	root := filepath.Join(s.dir, "registry")
	if _, data, shared := strings.Cut(s.keys, "data: "); shared {
		root = strings.Split(data, `"`)[1]
	}
	if s.own != nil {
		root = s.own.Dir
	}
	if s.own == nil || !s.own.Distribution {
		root = filepath.Join(root, "data")
	}
	for _, pattern := range []string{repo + "/_manifests/tags/fanout-hold.*", "fanout/held/_manifests/tags/*"} {
		found, err := filepath.Glob(filepath.Join(root, "docker/registry/v2/repositories", pattern))
		if err != nil {
			t.Fatal(err)
		}
		dirs = append(dirs, found...)
	}
	return dirs
}
