package diagnose

import (
	"context"
	"errors"
	"net"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// doctorOf returns a doctor that knows only the configuration of its site.
func doctorOf(cfg *config.Config) *Doctor {
	view, _ := desired.New(cfg, catalog.New().Snapshot)
	return &Doctor{Config: cfg, Env: env.Real(), Desired: view, Checks: local.NewChecks(), Explainer: &causes.Explainer{
		Config: cfg, Names: &naming.Names{}, Missing: causes.NewMissing(), Address: cfg.Registry.URL,
	}}
}

// TestRegistryFailed: doctor explains an error of the registry like why does. If a right is missing, only
// the check knows which one.
func TestRegistryFailed(t *testing.T) {
	closed := &url.Error{Op: "Get", URL: "https://registry.sz/v2/",
		Err: &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connect", errors.New("connection refused"))}}
	d := doctorOf(agenttest.City())
	refuses := agenttest.ClosedAddr(t)
	gone, err := registry.New(registry.Config{URL: "http://" + refuses})
	if err != nil {
		t.Fatal(err)
	}
	defer gone.CloseIdle()
	late, cancel := context.WithDeadline(t.Context(), time.Now().Add(-time.Second))
	defer cancel()
	for _, c := range []struct {
		name         string
		err          error
		detail, mend string
	}{
		{"not running", gone.Ping(t.Context()), "the registry does not answer", "start https://registry.sz, or fix the network between it and sz-a"},
		{"no answer", gone.Ping(late), "the operation timed out", "check the load of sz-a and of https://registry.sz"},
		{"403", &registry.Error{Op: "push blob", Repository: "a/b", Status: 403, Code: "DENIED"}, "the agent's account may not push to a/b", "give rights"},
		{"other", closed, "the agent has an internal error (connection refused)", "give rights"},
	} {
		got := d.registryFailed("x", c.err, "give rights")
		if got.State != CheckFail || !strings.Contains(got.Fix, c.mend) || got.Detail != c.detail {
			t.Errorf("%s: %+v\nwant %s, %s", c.name, got, c.detail, c.mend)
		}
	}
}
