// Package reconciler keeps a site's registry equal to the catalog. The registry's notifications, the Follower
// of the catalog and the sweep put refs into a queue. Workers take them from there (worker.go), and reconcile
// each ref in four steps:
//
//  1. gather.go reads the facts. It changes no tag, no record and no state of a ref.
//  2. reconcile.Decide returns the next step, without I/O.
//  3. act.go takes that step, mostly by calling the Deliverer or the Publisher.
//  4. result.go reports the outcome, and returns to the queue what the ref waits for.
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

// History answers questions about the past of the registry: which tags it had before the agent (the old tags),
// and whether it was wiped or restored (a loss). *history.History implements it, and describes the methods.
//
// In this and the following interfaces, wanted is a record as it applies to this site's group. observed is the
// digest that the registry serves for the tag, or empty if the tag is missing. st is what this site has stored
// about its last action on the tag.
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

	// These methods store what they find out about a loss of the registry.
	CheckMarker(context.Context) (lost bool, err error)
	ForgetOld(context.Context, catalog.Ref) error
}

// Registry has the requests with which the Reconciler reads this site's registry. *local.Registry implements
// it.
type Registry interface {
	Observe(context.Context, catalog.Ref) (digest string, err error)
	Look(context.Context, catalog.Ref) (digest string, refusal, err error)
	AwaitRescan(ctx context.Context, repo, digest string) (waited bool)
	CheckPlatforms(ctx context.Context, ref catalog.Ref, digest string) error
	HandleRefusal(ctx context.Context, ref catalog.Ref, digest string, refusal error) *causes.RefusedError
	IsListed(context.Context, catalog.Ref) (bool, error)
	PushTime(ctx context.Context, repo, tag, digest string) (time.Time, error)
}

// Deliverer fetches content, and changes tags in the registry. *deliver.Deliverer implements it.
type Deliverer interface {
	FinishMove(ctx context.Context, wanted *catalogv1.Record) error
	CheckTurn(context.Context, *catalogv1.Record) error
	Deliver(ctx context.Context, wanted *catalogv1.Record, observed string) error
	Remove(ctx context.Context, wanted *catalogv1.Record, observed string, seenAt time.Time) error
	Trim(context.Context, *catalogv1.Record) error
	MoveWithRollout(ctx context.Context, record *catalogv1.Record, observed string) (bool, error)
	Freeze(ctx context.Context, record *catalogv1.Record, observed string, f *catalogv1.Freeze, until time.Time) error

	// These methods handle content to which the tag does not point: earlier images that this registry has
	// skipped, and images that are sent ahead of their tag.
	NoteSkipped(wanted *catalogv1.Record) error
	FetchSkipped(context.Context, catalog.Ref) error
	FetchAhead(context.Context, catalog.Ref) error
	HoldContent(context.Context, *catalogv1.Record) error

	// These methods answer questions about the tag of a signature.
	SignsHeld(*catalogv1.Record) (bool, error)
	SignsUnderway(catalog.Ref) bool
}

// Publisher enters the changes of this site's registry in the catalog. *publish.Publisher implements it.
type Publisher interface {
	// These methods only answer questions.
	HasOverwrittenPush(ref catalog.Ref, wanted *catalogv1.Record, st refs.Stored, observed string) bool
	AwaitsPush(k queue.Key, observed string) bool
	UnlistedReferrers(context.Context, catalog.Ref, *catalogv1.Record) ([]*catalogv1.Descriptor, error)

	// These methods handle pushes.
	PublishPush(ctx context.Context, ref catalog.Ref, wanted *catalogv1.Record, observed string, seen time.Time) error
	RecoverOverwritten(
		ctx context.Context, ref catalog.Ref, wanted *catalogv1.Record, st refs.Stored, observed string,
	) (bool, error)
	RecordConflict(ctx context.Context, ref catalog.Ref, wanted *catalogv1.Record, observed, reason string) error
	NoteUnread(ref catalog.Ref, wanted *catalogv1.Record, st refs.Stored, err error)

	// These methods handle deletions.
	PublishDeletion(ctx context.Context, wanted *catalogv1.Record, since time.Time) error
	ListLapse(context.Context, *catalogv1.Record) error
	EndDeletion(context.Context, *catalogv1.Record) error
	WithdrawDeletion(context.Context, catalog.Ref) error

	// These methods handle referrers, such as signatures.
	ManifestPushed(ctx context.Context, repo, digest string) error
	PublishReferrers(
		context.Context, catalog.Ref, *catalogv1.Record,
	) (changed bool, unlisted []*catalogv1.Descriptor, err error)
	SyncReferrers(context.Context, catalog.Ref, *catalogv1.Record) (changed bool, err error)
	ForgetLostReferrers(ctx context.Context, ref catalog.Ref, unlisted []*catalogv1.Descriptor) (int, error)
}

// Sharing finds out which other members of the group use the same storage as this site's registry.
// *sharing.Detector implements it.
type Sharing interface {
	Check(context.Context)
	Recheck(context.Context)
}

// Announcements holds the changes that the registry has reported in notifications, and does not serve yet.
type Announcements interface {
	Get(queue.Key) (publish.Announcement, bool)
	Expects(k queue.Key, observed string) bool
	NoteServed(k queue.Key, observed string, asked time.Time)
}

// Reconciler reconciles the refs in a queue. It has no state of its own: the state of each ref is in Refs and
// Queue.
type Reconciler struct {
	Config  *config.Config
	Env     *env.Env
	Desired *desired.View
	Refs    *refs.Table
	Queue   *queue.Queue
	Checks  *local.Checks

	Node      Node
	Registry  Registry
	Content   *source.Local
	History   History
	Sharing   Sharing
	Announced Announcements
	Deliverer Deliverer
	Publisher Publisher

	// RepairHolds delivers again the content that this site keeps under holds for a ref.
	RepairHolds func(context.Context, catalog.Ref) error
	// Failed reports that the work on a key has failed, and will be retried after wait.
	Failed func(key queue.Key, f refs.Failure, wait time.Duration)
	// ExplainDrift returns the cause and the advice for a tag that somebody has changed in this registry.
	ExplainDrift func(ref catalog.Ref, served string) *treev1.Trouble

	Events *telemetry.Events
	Logger *slog.Logger
}
