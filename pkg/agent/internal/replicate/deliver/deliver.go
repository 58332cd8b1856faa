// Package deliver changes tags in this site's registry. To deliver an image, it reads the manifests, puts the
// content that the registry lacks, and moves the tag last. It reads content through source.Source, so it does
// not depend on where the content comes from.
//
// The package uses these terms:
//
//   - A delivery is one attempt to bring an image into the registry. Its order says what it was asked to do.
//   - A move is the change or removal of one tag. A set is several moves that happen together, as in a rollout.
//   - A hold is an extra tag that protects an image from garbage collection while no other tag points to it. A
//     private hold is in the repository fanout/held, instead of the image's own.
//   - The store is the agent's own database. It remembers which content the registry has, but can be out of date.
//   - A *refs.Wait is an error that reports no failure. It names the event for which the ref has to wait.
//   - A record's releases are entries that give some groups another image than the record's own target. A rollout
//     or a staged push adds one. To project a record is to reduce it to the one image that this group should serve.
//   - "wanted" is such a projected record, and "observed" is the digest that the tag had when it was last read.
//   - A permit from the work queue allows a delivery to wait for the link.
//
// DESIGN.md describes the retries and the order of tags.
package deliver

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/holds"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/remote"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/space"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Deliverer changes tags in this site's registry. It also makes sure that only one set of tags moves at a
// time.
//
// The caller decides what a ref needs, and calls one of these methods:
//
//   - Deliver, Remove or Trim for a tag that changes alone.
//   - MoveWithRollout for a tag that may have to change together with others.
//   - Freeze for a tag that a freeze keeps from changing.
//   - FetchAhead for content that must be here before its tag may move.
type Deliverer struct {
	Config   *config.Config
	Env      *env.Env
	Registry *local.Registry
	Store    naming.Store
	Desired  *desired.View
	Refs     *refs.Table
	Source   source.Source
	Node     *tree.Node
	Queue    *queue.Queue

	// MergeInput returns the input of reconcile.Merge, which decides what to do with a ref whose tag points to
	// the observed digest.
	MergeInput func(ref catalog.Ref, wanted *catalogv1.Record, st refs.Stored, observed string) reconcile.Input
	// HasImage reports whether the registry has a manifest and everything under it. It is only called if this
	// site shares its storage with other members.
	HasImage func(ctx context.Context, repo, digest string) bool
	// Remote asks the other members about their registries.
	Remote *remote.Registries
	// RecheckSharing finds out again which members share the storage.
	RecheckSharing func(context.Context)
	// CloseProject makes the project of a repository private if the settings ask for that. It may be nil.
	CloseProject func(ctx context.Context, repo string) error

	// Reorder makes the transfers that wait for the link read their ranks again.
	Reorder func()
	// Deltas estimates how many bytes deltas will save. It may be nil.
	Deltas Deltas
	// ManifestLimiter bounds the memory that large manifests take.
	ManifestLimiter source.ManifestLimiter
	// Window opens a blob from other sites that is too large for the spool, so that only a part of it is kept
	// there at a time. It may be nil.
	Window func(transfer.Request) source.Window
	// IsCachedOnDemand reports whether a blob must stay in the spool for pulls on demand. It is only called if Disk is set.
	IsCachedOnDemand func(digest string) bool
	// Disk reserves disk space for the blobs of a delivery. It may be nil.
	Disk *space.Disk
	// Underway lists the running deliveries for the garbage collection.
	Underway *Underway
	// Dates keeps the push times of the images of each repository in the same order as at headquarters, since
	// retention rules depend on them.
	Dates *holds.Dates

	Counts *telemetry.Counts
	Events *telemetry.Events
	Tracer telemetry.Tracer
	Logger *slog.Logger

	sets               moveSets
	skipped            skippedImages
	lastReorder        atomic.Int64 // the Unix time in seconds of the last call of Reorder
	uploadLocks        wait.Locks   // one lock for each blob digest: see upload.awaitTurn
	registryUnwritable atomic.Bool  // set if the last upload found the registry read-only or down
}

// Deliver makes a tag point to the image of the wanted record. It first puts all content of the image, and
// then the tag. observed is the digest that the tag has now, or empty if the tag does not exist.
//
// Deliver can be called again after an interruption at any point. Like the other methods that change the
// registry, it may return a *refs.Wait.
func (dr *Deliverer) Deliver(ctx context.Context, wanted *catalogv1.Record, observed string) error {
	m := dr.newMove(wanted, observed, dr.Env.Now())
	m.kind = kindTagAlone
	return dr.Refs.RunDelivery(ctx, wanted, false /* ahead */, func(ctx context.Context) error {
		if !dr.Refs.IsReplaced(m.ref) {
			dr.Refs.Begin(m.ref, wanted.GetRevision(), observed)
		} else if pending := dr.Refs.Pending(m.ref); pending != nil {
			// A newer record has replaced the wanted one, so the ref stays pending for that newer revision.
			dr.Refs.Begin(m.ref, pending.GetRevision(), observed)
		}

		stopReviewing := dr.keepReviewing(ctx, wanted)
		defer stopReviewing()
		return dr.moveAlone(ctx, m, "" /* rollout */)
	})
}

// Remove deletes the tag of a deleted record. observed is the digest that the tag had at the time seenAt.
func (dr *Deliverer) Remove(ctx context.Context, wanted *catalogv1.Record, observed string, seenAt time.Time) error {
	return dr.moveAlone(ctx, dr.newMove(wanted, observed, seenAt), desired.ChangedBy(wanted))
}

// Trim removes a tag that this site has delivered, because the group keeps only newer tags or no longer
// selects this one. It puts no hold, since the content can be fetched again.
func (dr *Deliverer) Trim(ctx context.Context, wanted *catalogv1.Record) error {
	ref := catalog.RefOf(wanted)
	if err := dr.deleteTag(ctx, ref); err != nil {
		return err
	}

	why := "newer tags are kept"
	if !dr.Desired.IsSelectedAt(dr.Config.Group, ref) {
		why = "subscribe.tags does not select it"
	}
	dr.Events.Normal("Trimmed", ref.String(), why)
	return dr.Refs.MarkTrimmed(ref, wanted.GetRevision())
}
