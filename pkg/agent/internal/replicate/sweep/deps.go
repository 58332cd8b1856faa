package sweep

import (
	"context"
	"log/slog"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/holds"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
)

// Reconciler knows what a worker would do for a ref. *keeper.Keeper implements it.
type Reconciler interface {
	IsUpToDate(ref catalog.Ref, served string) (bool, error)
	HasOpenWork(catalog.Ref) bool
	NoteMissing(catalog.Ref)
	Index(context.Context, catalog.Ref)
}

// Store is what a sweep reads and notes in the agent's database.
type Store interface {
	Manifest(digest string) (store.Manifest, error)
	Repositories() ([]string, error)
	Value(key string) ([]byte, error)
	PutValue(key string, value []byte) error
	ReadValue(key string, v any) error
	WriteValue(key string, v any) error
}

// Deps is what a Sweeper needs.
type Deps struct {
	Config     *config.Config
	Env        *env.Env
	Registry   *local.Registry // nil at a witness
	Checks     *local.Checks
	Content    *source.Local
	Store      Store
	Names      *naming.Names
	Desired    *desired.View
	Refs       *refs.Table
	Baseline   *history.History
	Node       *member.Member
	Reconciler Reconciler
	Publisher  *publish.Publisher
	Holds      *holds.Reconciler
	Queue      *queue.Queue

	// CheckMarker finds out whether the registry has lost its content.
	CheckMarker func(context.Context) (lost bool, err error)

	Stale     wait.Notifier // set when the next sweep must begin at once
	Report    wait.Notifier // set when the site has something new to report
	Explainer *causes.Explainer
	Counts    *telemetry.Counts
	Events    *telemetry.Events
	Logger    *slog.Logger
}
