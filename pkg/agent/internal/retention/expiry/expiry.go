// Package expiry keeps the catalog and the sites' stores from growing without limit.
//
// A record expires when all registries of headquarters have deleted its tag: sites that have the image keep
// it, and no other site gets it. The leader of headquarters marks such records as expired. Once no site has
// their tags, it turns them into tombstones, which are the records of deleted tags and are pruned later. Each
// site reports which expired images it still has, and removes from its store the data about images that are
// gone.
//
// Below headquarters there are two more tasks. A group that keeps only some tags drops ("sheds") the records
// that it no longer needs. And a site applies the tombstones that were pruned before it saw them.
//
// See ../../site/refs/DESIGN.md for the life cycle of an image.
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
	// roundsPerHold is the number of clean-up rounds within the catalog's hold time, which is how long images
	// are kept for an undo or a rollback. Each round asks the sites for unused records and tidies the store.
	roundsPerHold = 28
	// expireBatchSize is the maximum number of records in one Expire change.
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

// Collector runs the clean-up of the catalog and the store at one site.
type Collector struct {
	// OnDemand returns the records of the images that the site serves on demand, in addition to its catalog.
	// It may be nil.
	OnDemand func() []*catalogv1.Record

	Config  *config.Config
	Node    Node
	Desired *desired.View
	Refs    *refs.Table
	Queue   *queue.Queue
	// Registry is nil at a witness, which has no registry.
	Registry *local.Registry
	Store    naming.Store
	Names    *naming.Names

	// ForgetClusters forgets the clusters that have been silent for too long.
	ForgetClusters func(context.Context) error
	// Comparing reports whether the registry still has to be compared with the catalog. Until that is done,
	// the stored states of the refs may differ from the registry.
	Comparing func() bool

	Router *route.Router
	Events *telemetry.Events
	Logger *slog.Logger

	// mu guards knownAbsent.
	mu sync.Mutex
	// knownAbsent lists, for each peer (another member or a child group), the revisions of the expired records
	// whose tags that peer does not have. The lists are in the run-length encoding of toRuns.
	knownAbsent map[peer][]uint64

	// indexCursor is the digest up to which tidyNextIndexBatch has checked the store's index of the registry's content.
	// It is empty if the next check starts at the beginning.
	indexCursor string
}

// Run runs the clean-up until ctx ends. The site must already have its catalog.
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

	// The first round starts after only one sweep interval. Otherwise an agent that is restarted often might
	// never reach it.
	pause := c.Config.Sweep.Interval
	for wait.Sleep(ctx, pause) {
		c.warn(ctx, c.removeUnused(ctx))
		c.warn(ctx, c.tidy(ctx))
		pause = max(c.Config.Sweep.Interval, c.Node.Catalog().HoldTime()/roundsPerHold)
	}
}

// warn logs err, unless err is nil or ctx has ended.
func (c *Collector) warn(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		c.Logger.Warn("what has expired is cleaned up later", "error", err)
	}
}

// canExpire reports whether this site may let records expire. It must be the leader of headquarters, and the
// group's feature level must support expiry.
func (c *Collector) canExpire() bool {
	return c.Config.Headquarters() && c.Node.IsRoot() && c.Node.Catalog().Level() >= feature.Lifecycle
}

// runExpiry lets records expire soon after they are due, until ctx ends. It also forgets the clusters that have
// stopped reporting. It pauses briefly before each pass, so that many records go into one change.
func (c *Collector) runExpiry(ctx context.Context) {
	changed, stop := c.Node.Watch()
	defer stop()

	for wait.Sleep(ctx, catalog.DeletionGrace) {
		c.warn(ctx, c.expire(ctx))
		c.warn(ctx, c.ForgetClusters(ctx))

		select {
		case <-ctx.Done():
		case <-changed:
			// This site may have become the leader.
		case <-time.After(c.Config.Sweep.Interval):
		}
	}
}

// expire marks a record as expired once all registries of headquarters have deleted its tag, if the catalog's
// rules allow that.
func (c *Collector) expire(ctx context.Context) error {
	if !c.canExpire() {
		return nil
	}

	snap := c.Node.Catalog()
	rules := snap.Expiry()
	var due []uint64
	// A deletion records that the registry of one site has deleted a tag that is still in the catalog.
	for deletion := range snap.AllDeletions() {
		ref := catalog.Ref{Repository: deletion.GetRepository(), Tag: deletion.GetTag()}
		if rec, _ := snap.Get(ref); rules.Due(rec) {
			due = append(due, rec.GetRevision())
		}
	}
	// A ref can have several deletions, so its revision may be in due several times. These duplicates are
	// adjacent, so Compact removes them without a sort.
	due = slices.Compact(due)

	n, err := c.proposeExpire(ctx, due, false /* unused */)
	if n > 0 {
		c.Events.Normal("Expired", "" /* ref */, phrase.Count(n, "tag")+" that the registries of headquarters have deleted")
	}
	return err
}

// removeUnused turns expired records into tombstones if no site has their tags any more.
func (c *Collector) removeUnused(ctx context.Context) error {
	if !c.canExpire() {
		return nil
	}

	snap := c.Node.Catalog()
	rules := snap.Expiry()
	// Marked yields the few records in a special state, which include all expired ones. MayLeave selects the
	// expired records whose images are neither pinned nor a live release.
	var expired []uint64
	for rec := range snap.Marked() {
		if rules.MayLeave(rec) {
			expired = append(expired, rec.GetRevision())
		}
	}

	epoch := snap.Position().GetEpoch()
	var unused []uint64
	for batch := range slices.Chunk(expired, maxRevisionsPerRequest) {
		unused = append(unused, c.findUnused(ctx, epoch, batch, false /* onlyThisSite */)...)
	}

	n, err := c.proposeExpire(ctx, unused, true /* unused */)
	if n > 0 {
		c.Events.Normal("ExpiredRemoved", "" /* ref */, phrase.Count(n, "tag")+" that no site has any more")
	}
	return err
}

// proposeExpire proposes Expire changes for the records with the given revisions. If unused is false, the
// records are marked as expired. If it is true, no site has their tags, and they become tombstones. It returns
// the number of records in the changes that had an effect.
func (c *Collector) proposeExpire(ctx context.Context, revisions []uint64, unused bool) (count int, err error) {
	for batch := range slices.Chunk(revisions, expireBatchSize) {
		change := &catalogv1.Change_Expire{Expire: &catalogv1.Expire{Revisions: batch, Unused: unused}}
		whyUnchanged, err := c.Node.ChangeOrReason(ctx, "retention", &catalogv1.Change{Kind: change})
		if err != nil {
			return count, err
		}
		if whyUnchanged == "" {
			count += len(batch)
		}
	}
	return count, nil
}
