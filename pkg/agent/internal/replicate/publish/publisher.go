// Package publish enters pushes and deletions at headquarters' registries in the catalog. At every site it also
// follows the registry's notifications, and compares the referrers of a ref with its record.
package publish

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// Node proposes changes of the catalog. *member.Member implements it.
type Node interface {
	Propose(ctx context.Context, actor string, changes ...*catalogv1.Change) ([]catalog.Result, error)
	Change(ctx context.Context, actor string, c *catalogv1.Change) error
	IsRoot() bool
}

// History knows the past of the registry. *history.History implements it.
type History interface {
	BeforePublish(ctx context.Context, repo string)
	BaselineAt(repo string) time.Time
	PushedHere(*catalogv1.Record) bool
}

// Deliverer restores tags and referrers that the registry lacks. *deliver.Deliverer implements it.
type Deliverer interface {
	CheckTurn(context.Context, *catalogv1.Record) error
	Deliver(ctx context.Context, rec *catalogv1.Record, observed string) error
	NoteSkipped(wanted *catalogv1.Record) error
}

// Deps is what a Publisher needs.
type Deps struct {
	Config    *config.Config
	Env       *env.Env
	Registry  *local.Registry // nil at a witness
	Checks    *local.Checks
	Content   *source.Local
	Store     naming.Store
	Desired   *desired.View
	Refs      *refs.Table
	Node      Node
	History   History
	Deliverer Deliverer
	Queue     *queue.Queue
	// Policies returns the faults of the current policies.
	Policies   func() *faults.Policies
	Promotions *desired.Promotions
	// HasRemoved reports whether this site has carried out the purge of an image.
	HasRemoved func(repo, digest string) (bool, error)
	// CheckProject returns an error while the groups would let too many pull a repository. It may be nil.
	CheckProject func(ctx context.Context, repo string) error
	// Published is called with each image that this site has published, and must not block. It may be nil.
	Published func(rec *catalogv1.Record, digest string)

	Counts *telemetry.Counts
	Events *telemetry.Events
	Tracer telemetry.Tracer
	Logger *slog.Logger
}

// Publisher publishes what is pushed to a registry of headquarters. It owns what the registry's notifications
// have said.
type Publisher struct {
	Deps
	Webhooks        Webhooks        // how the notifications were answered
	Announced       *announcements  // changes that the registry reported and does not show yet
	pushedReferrers pushedReferrers // referrers of which a notification came
	referrerChanges referrerChanges
	proposing       wait.Locks // by ref: from the proposal until its result is stored
	lastHighest     atomic.Pointer[highestVersion]
}

// Open returns a Publisher, which knows when an earlier process last accepted a webhook.
func Open(deps Deps) (*Publisher, error) {
	p := &Publisher{Deps: deps, Announced: newAnnouncements()}
	err := p.Store.ReadValue(acceptedKey, &p.Webhooks.Stored)
	p.Webhooks.acceptedAt = p.Webhooks.Stored
	return p, err
}
