// This file has TestMain, which builds the programs, and the waits and assertions that need no site.

// Package integration runs real fanoutd processes with embedded registries on loopback addresses, pushes and
// pulls images with go-containerregistry, and injects faults.
package integration

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/internal/testing/ramdisk"
	"github.com/fanout-io/fanout/internal/testing/testcache"
	"github.com/fanout-io/fanout/internal/version"
	"github.com/fanout-io/fanout/pkg/agent"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

var binaries string

func TestMain(m *testing.M) {
	if config := os.Getenv(registryEnv); config != "" {
		if err := serveRegistry(config); err != nil {
			fmt.Fprintln(os.Stderr, "registry:", err)
			os.Exit(1)
		}
		return
	}
	if file := os.Getenv(agentEnv); file != "" {
		if err := serveAgent(file); err != nil {
			fmt.Fprintln(os.Stderr, "agent:", err)
			os.Exit(1)
		}
		return
	}
	flag.Parse()
	if err := build(); err != nil {
		fmt.Fprintln(os.Stderr, "building the binaries:", err)
		os.Exit(1)
	}
	remote.DefaultTransport = plainOnLoopback{remote.DefaultTransport}
	code := ramdisk.Tests{M: m}.Run()
	_ = os.RemoveAll(binaries)
	// "go test" does not know from which files the programs were built, or which ones they read.
	if err := testcache.DependOn("go.mod", "cmd", "deploy", "internal", "pkg", "proto"); err != nil {
		fmt.Fprintln(os.Stderr, "listing the sources:", err)
		code = 1
	}
	os.Exit(code)
}

// plainOnLoopback refuses HTTPS for the registries of the tests. Package remote tries it before each operation,
// which costs a connection and a key exchange. A test of a registry with TLS brings its own transport.
type plainOnLoopback struct{ http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (p plainOnLoopback) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Scheme == "https" && r.URL.Hostname() == "127.0.0.1" {
		return nil, http.ErrSchemeMismatch
	}
	return p.RoundTripper.RoundTrip(r)
}

// build builds the programs. They stay in bin, so that the next run links only those that have changed. The tests
// use copies, which another run cannot replace.
func build() (err error) {
	const kept = "../bin/integration/"
	cmd := exec.Command("go", "build", "-ldflags=-w", "-o", kept, "github.com/fanout-io/fanout/cmd/...")
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	if err := cmd.Run(); err != nil {
		return err
	}
	if binaries, err = os.MkdirTemp("", "fanout-integration-"); err != nil {
		return err
	}
	return os.CopyFS(binaries, os.DirFS(kept))
}

// waitLimit bounds every wait. Nothing should take that long, even on a machine that is very busy.
const waitLimit = 2 * time.Minute

// eventually waits for a condition, with a deadline.
func eventually(t testing.TB, what string, check func() error) {
	t.Helper()
	within(t, waitLimit, what, check)
}

// within waits for a condition for some time. Its pauses are several times as long as a check, so that checks
// that start processes leave processor time to what they wait for.
func within(t testing.TB, limit time.Duration, what string, check func() error) {
	t.Helper()
	deadline := time.Now().Add(limit)
	for pause := 20 * time.Millisecond; ; pause = min(pause*3/2, 200*time.Millisecond) {
		began := time.Now()
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: not within %s: %v", what, limit, err)
		}
		time.Sleep(min(max(pause, 4*time.Since(began)), time.Second))
	}
}

// plainHTTP sends the requests of go-containerregistry. Before each request, that library tries TLS and asks
// whether it must log in, which costs several times as much as the request itself when a test polls. The
// registries here use plain HTTP, and one that needs no login will never need one.
type plainHTTP struct {
	http.RoundTripper
	open sync.Map // addresses of registries that need no login
}

func init() { remote.DefaultTransport = &plainHTTP{RoundTripper: remote.DefaultTransport} }

var errNoTLS = errors.New("registries of these tests have no TLS")

func (p *plainHTTP) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Scheme == "https" {
		return nil, errNoTLS
	}
	if r.URL.Path != "/v2/" || r.Method != http.MethodGet {
		return p.RoundTripper.RoundTrip(r)
	}
	if _, ok := p.open.Load(r.URL.Host); ok {
		return &http.Response{
			Status: "200 OK", StatusCode: http.StatusOK, Proto: "HTTP/1.1", ProtoMajor: 1, ProtoMinor: 1, Header: http.Header{}, Body: io.NopCloser(strings.NewReader("{}")), ContentLength: 2, Request: r,
		}, nil
	}
	resp, err := p.RoundTripper.RoundTrip(r)
	if err == nil && resp.StatusCode == http.StatusOK {
		p.open.Store(r.URL.Host, nil)
	}
	return resp, err
}

// agentEnv makes this test binary run an agent instead of tests. Its value is the path of the configuration
// file.
const agentEnv = "FANOUT_TEST_AGENT"

// hurry has the timeouts of a hurried agent. Raft keeps the normal ones, because a busy machine needs them.
var hurry = agent.Options{
	Timeouts:        tree.Timeouts{Fallback: 5 * time.Second, Probe: 2 * time.Second, Grace: 5 * time.Second, Newest: time.Minute},
	RegistryTimeout: 5 * time.Second,
}

// serveAgent is the main function of a hurried agent. It does the same as fanoutd, but without flags, tracing
// and reload.
func serveAgent(file string) error {
	data, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	cfg, err := config.Parse(file, data, os.LookupEnv)
	if err != nil {
		return err
	}
	opts := hurry
	opts.Version, opts.Logger = version.Number, slog.New(slog.NewJSONHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	a, err := agent.New(cfg, opts)
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	return a.Run(ctx)
}

// hurriedAgent is an agent for tests of what happens after a long timeout. fanoutd waits for half a minute or
// more, and users don't need to configure that.
func hurriedAgent(t testing.TB, file string, env []string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self)
	cmd.Env = append(env, agentEnv+"="+file)
	return cmd
}

func answersOK(c *http.Client, address string) error {
	resp, err := c.Get(address)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}
	return nil
}

func checkContains(text string, words ...string) error {
	for _, w := range words {
		if !strings.Contains(text, w) {
			return fmt.Errorf("%q does not say %q", text, w)
		}
	}
	return nil
}

// checkRegistryAnswers returns an error unless a registry without a login answers at an address.
func checkRegistryAnswers(registry string) error {
	return answersOK(http.DefaultClient, "http://"+registry+"/v2/")
}
