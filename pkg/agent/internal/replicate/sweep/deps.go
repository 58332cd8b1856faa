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

// Reconciler is the part of the reconciler, whose workers process the queued refs, that a sweep uses.
// *reconciler.Reconciler implements it.
type Reconciler interface {
	// IsUpToDate reports whether a worker would find nothing to do for a ref whose tag points to served.
	IsUpToDate(ref catalog.Ref, served string) (bool, error)
	// HasOpenWork reports whether a ref needs work even though its tag has not changed.
	HasOpenWork(catalog.Ref) bool
	// NoteMissing marks a ref as pending because the registry does not list its tag.
	NoteMissing(catalog.Ref)
	// Index records where the registry has the content of a ref, so that deliveries can mount its blobs.
	Index(context.Context, catalog.Ref)
}

// Store is the part of the agent's database that a sweep uses.
type Store interface {
	Manifest(digest string) (store.Manifest, error)
	Repositories() ([]string, error)
	Value(key string) ([]byte, error)
	PutValue(key string, value []byte) error
	ReadValue(key string, v any) error
	WriteValue(key string, v any) error
}

// Deps contains the dependencies of a Sweeper.
type Deps struct {
	Config   *config.Config
	Env      *env.Env
	Registry *local.Registry // nil at a witness
	Checks   *local.Checks
	Content  *source.Local
	Store    Store
	Names    *naming.Names

	Desired  *desired.View
	Refs     *refs.Table
	Baseline *history.History
	Node     *member.Member

	Reconciler Reconciler
	Publisher  *publish.Publisher
	Holds      *holds.Reconciler
	Queue      *queue.Queue

	// CheckMarker reports whether the registry has lost content, for example by a wipe or a restore. It reads
	// the marker, a small image that the agent keeps in the registry for this purpose.
	CheckMarker func(context.Context) (lost bool, err error)

	Stale     wait.Notifier // set when the next sweep must begin at once
	Report    wait.Notifier // set when the site has something new to report
	Explainer *causes.Explainer
	Counts    *telemetry.Counts
	Events    *telemetry.Events
	Logger    *slog.Logger
}
