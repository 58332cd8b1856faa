package sweep

import (
	"context"
	"log/slog"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Node is this site's member of its group. *member.Member implements it.
type Node interface {
	HasCatalog() bool
	WaitForCatalog(context.Context) bool
	Watch() (changed <-chan struct{}, stop func())
	Roster() tree.Roster
	Sync(context.Context) error
}

// Judge knows what a worker would do for a ref. *keeper.Keeper implements it.
type Judge interface {
	Agrees(ref catalog.Ref, shown string) (bool, error)
	Waits(catalog.Ref) bool
	NoteMissing(catalog.Ref)
	Index(context.Context, catalog.Ref)
}

// Publisher is what a sweep asks of *publish.Publisher.
type Publisher interface {
	RepairLostManifest(ref catalog.Ref, digest string) error
	DropOrphaned(context.Context) error
}

// Content reads the manifests of images. *source.Local implements it.
type Content interface {
	ReadManifest(ctx context.Context, repo, digest string) (store.Manifest, error)
	Closure(context.Context, *catalogv1.Descriptor, registry.GetFunc) (source.Closure, error)
}

// Store is what a sweep reads and notes in the agent's database.
type Store interface {
	Manifest(digest string) (store.Manifest, error)
	Repositories() ([]string, error)
	Value(key string) ([]byte, error)
	Values(prefix string) (map[string][]byte, error)
	PutValue(key string, value []byte) error
	ReadValue(key string, v any) error
	WriteValue(key string, v any) error
}

// Baseline records which tags the registry had before the agent. A sweep lists them. *history.History implements it.
type Baseline interface {
	DistrustNow() history.Distrust
	HasMarker() bool
	ReposListed() bool
	EnterBaseline(found, named []string, complete bool) error
	EnteredRepositories() []string
	PendingBaselines() []string
	ListBaseline(ctx, start context.Context, repo string) error
	InBaseline(repo string) (history.BaselineEntry, bool)
	HasBaseline(repo string) bool
}

// Deps is what a Sweeper needs.
type Deps struct {
	Config    *config.Config
	Env       *env.Env
	Registry  *local.Registry // nil at a witness
	Checks    *local.Checks
	Content   Content
	Store     Store
	Names     *naming.Names
	Desired   *desired.View
	Refs      *refs.Table
	Baseline  Baseline
	Node      Node
	Judge     Judge
	Publisher Publisher
	Queue     *queue.Queue

	// CheckMarker finds out whether the registry has lost its content.
	CheckMarker func(context.Context) (lost bool, err error)

	Stale     wait.Notifier // set when the next sweep must begin at once
	Report    wait.Notifier // set when the site has something new to report
	Explainer *causes.Explainer
	Counts    *telemetry.Counts
	Events    *telemetry.Events
	Logger    *slog.Logger
}
