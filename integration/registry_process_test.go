package integration

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/distribution/distribution/v3/configuration"

	"github.com/fanout-io/fanout/internal/distribution"
	"github.com/fanout-io/fanout/pkg/registry"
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
