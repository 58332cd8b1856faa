// Package expiry keeps the catalog and the stores from growing. The root of headquarters lets records expire, and
// removes those that no site has any more. Each site answers what it has, and forgets what is gone.
// ../refs/DESIGN.md has the model.
package expiry

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// roundsPerHold is how often the tree is asked, and a store is tidied, within the time of a hold.
	roundsPerHold = 28
	// expireBatchSize bounds the records in one change.
	expireBatchSize = 500
)

// Node is this site's member of its group. *member.Member implements it.
type Node interface {
	Catalog() *catalog.Snapshot
	Watch() (changed <-chan struct{}, stop func())
	IsRoot() bool
	Tunnels() []tree.Tunnel
	Tombstones(ctx context.Context, delivered map[catalog.Ref]uint64) ([]*catalogv1.Record, error)
	ChangeOrReason(ctx context.Context, actor string, changes ...*catalogv1.Change) (unchanged string, err error)
}

// Collector does the work of this package at one site.
type Collector struct {
	// OnDemand returns the records of the images that the site serves beyond its catalog. It may be nil.
	OnDemand func() []*catalogv1.Record

	Config   *config.Config
	Node     Node
	Desired  *desired.View
	Refs     *refs.Table
	Queue    *queue.Queue
	Registry *local.Registry // nil at a witness
	Store    naming.Store
	Names    *naming.Names
	// ForgetClusters forgets the clusters that have been silent for too long.
	ForgetClusters func(context.Context) error
	// Comparing reports whether the stored states may differ from the registry.
	Comparing func() bool
	Router    *route.Router
	Events    *telemetry.Events
	Logger    *slog.Logger

	mu          sync.Mutex
	knownAbsent map[peer][]uint64 // the expired records that a peer is known to lack, as runs

	indexCursor string // the digest up to which the last round has checked the index
}

// Run works until ctx ends. The site must have its catalog.
func (c *Collector) Run(ctx context.Context) {
	var workers sync.WaitGroup
	defer workers.Wait()
	if c.Config.Headquarters() {
		workers.Go(func() { c.runExpiry(ctx) })
	} else {
		workers.Go(func() { c.runShedding(ctx) })
		if c.Registry != nil {
			workers.Go(func() { c.applyMissed(ctx) })
		}
	}
	// The first round comes soon, since an agent may be restarted more often than the rounds are.
	for pause := c.Config.Sweep.Interval; wait.Sleep(ctx, pause); {
		c.warn(ctx, c.removeUnused(ctx))
		c.warn(ctx, c.tidy(ctx))
		pause = max(c.Config.Sweep.Interval, c.Node.Catalog().HoldTime()/roundsPerHold)
	}
}

func (c *Collector) warn(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		c.Logger.Warn("what has expired is cleaned up later", "error", err)
	}
}

// canExpire reports whether this site is the root of a headquarters whose records can expire.
func (c *Collector) canExpire() bool {
	return c.Config.Headquarters() && c.Node.IsRoot() && c.Node.Catalog().Level() >= feature.Lifecycle
}

// runExpiry lets records and clusters expire soon after they are due. It waits a moment, so that many go into one change.
func (c *Collector) runExpiry(ctx context.Context) {
	changed, stop := c.Node.Watch()
	defer stop()
	for wait.Sleep(ctx, catalog.DeletionGrace) {
		c.warn(ctx, c.expire(ctx))
		c.warn(ctx, c.ForgetClusters(ctx))
		select {
		case <-ctx.Done():
		case <-changed:
		case <-time.After(c.Config.Sweep.Interval): // this site may have become the root
		}
	}
}

// expire lets the records expire that are due.
func (c *Collector) expire(ctx context.Context) error {
	if !c.canExpire() {
		return nil
	}
	snap := c.Node.Catalog()
	rules := snap.Expiry()
	var due []uint64
	for deletion := range snap.AllDeletions() {
		if rec, _ := snap.Get(catalog.Ref{Repository: deletion.GetRepository(), Tag: deletion.GetTag()}); rules.Due(rec) {
			due = append(due, rec.GetRevision())
		}
	}
	due = slices.Compact(due) // the deletions of one ref follow each other
	n, err := c.proposeExpire(ctx, due, false)
	if n > 0 {
		c.Events.Normal("Expired", "", phrase.Count(n, "tag")+" that the registries of headquarters have deleted")
	}
	return err
}

// removeUnused turns the expired records into tombstones that no site has.
func (c *Collector) removeUnused(ctx context.Context) error {
	if !c.canExpire() {
		return nil
	}
	snap := c.Node.Catalog()
	rules := snap.Expiry()
	var expired, unused []uint64
	for rec := range snap.Marked() {
		if rules.MayLeave(rec) {
			expired = append(expired, rec.GetRevision())
		}
	}
	for batch := range slices.Chunk(expired, maxRevisionsPerRequest) {
		unused = append(unused, c.findUnused(ctx, snap.Position().GetEpoch(), batch, false)...)
	}
	n, err := c.proposeExpire(ctx, unused, true)
	if n > 0 {
		c.Events.Normal("ExpiredRemoved", "", phrase.Count(n, "tag")+" that no site has any more")
	}
	return err
}

// proposeExpire proposes Expire for the records with some revisions, and counts those in the changes that had an effect.
func (c *Collector) proposeExpire(ctx context.Context, revisions []uint64, unused bool) (count int, err error) {
	for batch := range slices.Chunk(revisions, expireBatchSize) {
		change := &catalogv1.Change_Expire{Expire: &catalogv1.Expire{Revisions: batch, Unused: unused}}
		unchanged, err := c.Node.ChangeOrReason(ctx, "retention", &catalogv1.Change{Kind: change})
		if err != nil {
			return count, err
		}
		if unchanged == "" {
			count += len(batch)
		}
	}
	return count, nil
}
