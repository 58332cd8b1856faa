// Package deliver changes tags in this site's registry. To deliver an image it gathers the manifests, puts what
// the registry lacks, and moves the tag last. It reads content through source.Source, and does not know where
// that comes from.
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

// Deliverer changes tags in this site's registry. It owns the turn of the sets of tags that move together.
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
	// MergeInput returns what is known of a ref whose tag shows a digest.
	MergeInput func(ref catalog.Ref, wanted *catalogv1.Record, st refs.Stored, observed string) reconcile.Input
	// HasImage reports whether the registry has everything under a manifest. Only a shared storage needs it.
	HasImage func(ctx context.Context, repo, digest string) bool
	// Remote asks the other members about their registries.
	Remote *remote.Registries
	// RecheckSharing finds out again which members share the storage.
	RecheckSharing func(context.Context)
	// CloseProject makes the project of a repository private if the settings ask for that. It may be nil.
	CloseProject func(ctx context.Context, repo string) error
	// Reorder makes the transfers that wait for the link read their ranks again.
	Reorder         func()
	Deltas          Deltas                 // may be nil
	ManifestLimiter source.ManifestLimiter // bounds the large manifests in memory
	// Window returns a blob from other sites that passes through a window of the spool. It may be nil.
	Window   func(transfer.Request) source.Window
	Disk     *space.Disk // may be nil
	Underway *Underway
	Dates    *holds.Dates

	Counts *telemetry.Counts
	Events *telemetry.Events
	Tracer telemetry.Tracer
	Logger *slog.Logger

	sets               moveSets
	skipped            skippedImages
	lastReorder        atomic.Int64 // the second of the last Reorder
	uploadLocks        wait.Locks   // by digest: see awaitTurn
	registryUnwritable atomic.Bool  // the last upload found the registry read-only or down
}

// Deliver makes the registry show a record: first everything under it, then the tag. observed is the digest that the
// tag shows now. After an interruption at any point it can be called again. Like all steps, it may return a *refs.Wait.
func (dr *Deliverer) Deliver(ctx context.Context, wanted *catalogv1.Record, observed string) error {
	m := dr.newMove(wanted, observed, dr.Env.Now())
	m.kind = kindTagAlone
	return dr.Refs.RunDelivery(ctx, wanted, false, func(ctx context.Context) error {
		if !dr.Refs.IsReplaced(m.ref) {
			dr.Refs.Begin(m.ref, wanted.GetRevision(), observed)
		} else if p := dr.Refs.Pending(m.ref); p != nil { // it stays pending for its newer record
			dr.Refs.Begin(m.ref, p.GetRevision(), observed)
		}
		defer dr.keepReviewing(ctx, wanted)()
		return dr.moveAlone(ctx, m, "")
	})
}

// Remove deletes the tag of a deleted record. The tag showed the observed digest at a time.
func (dr *Deliverer) Remove(ctx context.Context, wanted *catalogv1.Record, observed string, seenAt time.Time) error {
	return dr.moveAlone(ctx, dr.newMove(wanted, observed, seenAt), desired.ChangedBy(wanted))
}

// Trim removes a tag that this site delivered, since the group keeps newer ones. No hold keeps its content,
// which can be fetched again.
func (dr *Deliverer) Trim(ctx context.Context, wanted *catalogv1.Record) error {
	ref := catalog.RefOf(wanted)
	if err := dr.deleteTag(ctx, ref); err != nil {
		return err
	}
	why := "newer tags are kept"
	if !dr.Desired.SelectedAt(dr.Config.Group, ref) {
		why = "subscribe.tags does not select it"
	}
	dr.Events.Normal("Trimmed", ref.String(), why)
	return dr.Refs.MarkTrimmed(ref, wanted.GetRevision())
}
