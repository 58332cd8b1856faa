// Package parttest has the state that the parts of an agent are built on, for tests that start no agent.
package parttest

import (
	"log/slog"
	"testing"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
)

// State is the state of one site. Its catalog is a state machine without raft, and nobody works on its queue.
type State struct {
	Config  *config.Config
	Catalog *catalog.Machine
	Store   naming.Store
	Desired *desired.View
	Queue   *queue.Queue
	Refs    *refs.Table
	Events  *telemetry.Events
	Report  wait.Notifier
	Logger  *slog.Logger
}

// New returns the state of a site with an empty catalog and an empty store.
func New(t testing.TB, cfg *config.Config) *State {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	s := &State{
		Config: cfg, Catalog: catalog.New(), Queue: queue.NewQueue(), Events: telemetry.NewEvents(nil, cfg.Site, wording.Error),
		Report: wait.NewNotifier(), Logger: slog.New(slog.DiscardHandler),
	}
	t.Cleanup(s.Queue.Stop)
	rules := naming.RenameRules(cfg.Registry.Names.List())
	disk, err := store.Open(store.Config{Dir: t.TempDir(), SpoolBytes: 8 << 20, NoSync: true})
	must(err)
	t.Cleanup(func() { must(disk.Close()) })
	s.Store = naming.Store{Store: disk, Name: rules.Name}
	s.Desired, err = desired.New(cfg, s.Catalog.Snapshot)
	must(err)
	s.Refs, err = refs.Open(refs.Deps{
		Site: cfg.Site, Store: disk, Desired: s.Desired, Names: rules, Queue: s.Queue, Report: s.Report,
	})
	must(err)
	return s
}

// Explainer returns an explainer for the site.
func (s *State) Explainer() *causes.Explainer {
	return &causes.Explainer{Config: s.Config, Names: &naming.Names{}, Missing: causes.NewMissing()}
}
