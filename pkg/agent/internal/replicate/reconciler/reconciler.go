// Package reconciler keeps a registry equal to the catalog. Notifications, the catalog and the sweep put refs into a
// queue, and workers reconcile them in four steps:
//
//  1. gather.go reads the facts. It changes no tag, no record and no state of a ref.
//  2. reconcile.Decide returns the next step, without I/O.
//  3. act.go takes that step, mostly by asking the Deliverer or the Publisher.
//  4. result.go reports the outcome, and tells the queue what the ref waits for.
package reconciler

import (
	"context"
	"log/slog"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Node is this site as a member of its group. *tree.Node implements it.
type Node interface {
	Roster() tree.Roster
	Sync(context.Context) error
	CheckRecord(*catalogv1.Record) error
}

// History knows the past of the registry. *history.History implements it.
type History interface {
	MergeInput(ref catalog.Ref, wanted *catalogv1.Record, st refs.Stored, observed string) reconcile.Input
	MarkIfOld(context.Context, catalog.Ref, refs.Stored, reconcile.Input) (bool, error)
	DatePush(context.Context, catalog.Ref, reconcile.Input) (bool, error)
	Distrusted(ref catalog.Ref, st refs.Stored, observed string) bool
	IsFromBeforeLoss(st refs.Stored) bool
	IsIntact(context.Context) (bool, error)
	HasMarker() bool
	DeletionReported(wanted *catalogv1.Record, wasServed bool) bool
	HasRemainingContent(context.Context, *catalogv1.Record) (bool, error)

	CheckMarker(context.Context) (lost bool, err error)
	ForgetOld(context.Context, catalog.Ref) error
}

// Registry is what the keeper reads in this site's registry. *local.Registry implements it.
type Registry interface {
	Observe(context.Context, catalog.Ref) (digest string, err error)
	Look(context.Context, catalog.Ref) (digest string, refusal, err error)
	AwaitRescan(ctx context.Context, repo, digest string) (waited bool)
	CheckPlatforms(ctx context.Context, ref catalog.Ref, digest string) error
	HandleRefusal(ctx context.Context, ref catalog.Ref, digest string, refusal error) *causes.RefusedError
	IsListed(context.Context, catalog.Ref) (bool, error)
	PushTime(ctx context.Context, repo, tag, digest string) (time.Time, error)
}

// Deliverer changes tags in the registry. *deliver.Deliverer implements it.
type Deliverer interface {
	FinishMove(ctx context.Context, wanted *catalogv1.Record) error
	CheckTurn(context.Context, *catalogv1.Record) error
	Deliver(ctx context.Context, wanted *catalogv1.Record, observed string) error
	Remove(ctx context.Context, wanted *catalogv1.Record, observed string, seenAt time.Time) error
	Trim(context.Context, *catalogv1.Record) error
	MoveWithRollout(ctx context.Context, record *catalogv1.Record, observed string) (bool, error)
	Freeze(ctx context.Context, record *catalogv1.Record, observed string, f *catalogv1.Freeze, until time.Time) error
	NoteSkipped(wanted *catalogv1.Record) error
	FetchSkipped(context.Context, catalog.Ref) error
	FetchAhead(context.Context, catalog.Ref) error
	HoldContent(context.Context, *catalogv1.Record) error
	SignsHeld(*catalogv1.Record) (bool, error)
	SignsUnderway(catalog.Ref) bool
}

// Publisher changes the catalog. *publish.Publisher implements it.
type Publisher interface {
	HasOverwrittenPush(ref catalog.Ref, wanted *catalogv1.Record, st refs.Stored, observed string) bool
	AwaitsPush(k queue.Key, observed string) bool
	UnlistedReferrers(context.Context, catalog.Ref, *catalogv1.Record) ([]*catalogv1.Descriptor, error)

	PublishPush(ctx context.Context, ref catalog.Ref, wanted *catalogv1.Record, observed string, seen time.Time) error
	RecoverOverwritten(ctx context.Context, ref catalog.Ref, wanted *catalogv1.Record, st refs.Stored, observed string) (bool, error)
	RecordConflict(ctx context.Context, ref catalog.Ref, wanted *catalogv1.Record, observed, reason string) error
	NoteUnread(ref catalog.Ref, wanted *catalogv1.Record, st refs.Stored, err error)

	PublishDeletion(ctx context.Context, wanted *catalogv1.Record, since time.Time) error
	ListLapse(context.Context, *catalogv1.Record) error
	EndDeletion(context.Context, *catalogv1.Record) error
	WithdrawDeletion(context.Context, catalog.Ref) error

	ManifestPushed(ctx context.Context, repo, digest string) error
	PublishReferrers(context.Context, catalog.Ref, *catalogv1.Record) (changed bool, unlisted []*catalogv1.Descriptor, err error)
	SyncReferrers(context.Context, catalog.Ref, *catalogv1.Record) (changed bool, err error)
	ForgetLostReferrers(ctx context.Context, ref catalog.Ref, unlisted []*catalogv1.Descriptor) (int, error)
}

// Sharing finds out which members use this registry, too. *sharing.Detector implements it.
type Sharing interface {
	Check(context.Context)
	Recheck(context.Context)
}

// Announcements are the changes that the registry has reported and does not show yet.
type Announcements interface {
	Get(queue.Key) (publish.Announcement, bool)
	Expects(k queue.Key, observed string) bool
	NoteServed(k queue.Key, observed string, asked time.Time)
}

// Reconciler reconciles the refs in a queue. It has no state of its own.
type Reconciler struct {
	Config    *config.Config
	Env       *env.Env
	Desired   *desired.View
	Refs      *refs.Table
	Queue     *queue.Queue
	Checks    *local.Checks
	Node      Node
	Registry  Registry
	Content   *source.Local
	History   History
	Sharing   Sharing
	Announced Announcements
	Deliverer Deliverer
	Publisher Publisher
	// RepairHolds delivers the held content of a ref again.
	RepairHolds func(context.Context, catalog.Ref) error
	// Failed reports that work on a key has failed, and is tried again after a wait.
	Failed func(key queue.Key, f refs.Failure, wait time.Duration)
	// ExplainDrift returns what a person can do about a tag that was changed here.
	ExplainDrift func(ref catalog.Ref, served string) *treev1.Trouble
	Events       *telemetry.Events
	Logger       *slog.Logger
}
