package reconciler

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Tree gives a Follower the changes of the catalog and of the group's members. *tree.Node implements it.
type Tree interface {
	Watch() (changed <-chan struct{}, stop func())
	Received(*catalog.Snapshot) *catalogv1.Scope
	WatchRoster() (changed <-chan struct{}, stop func())
	Roster() tree.Roster
}

// OwnRecords answers questions about the records that this site publishes itself. *publish.Publisher
// implements it.
type OwnRecords interface {
	AwaitPublish(catalog.Ref)
	HasRecentReferrerChange(repo string) bool
}

// Follower watches the catalog and the members of the group, and puts the refs that a change concerns into the
// queue of the Reconciler.
type Follower struct {
	Config  *config.Config
	Env     *env.Env
	Node    Tree
	Desired *desired.View
	Refs    *refs.Table
	Names   *naming.Names
	Queue   *queue.Queue
	Store   naming.Store
	Checks  *local.Checks
	Own     OwnRecords

	// FollowClusters protects the images that run in the group's clusters with holds, until ctx ends. The
	// Follower sets changed when the clusters change. It is nil at a witness.
	FollowClusters func(ctx context.Context, changed wait.Notifier)
	// SweptBefore reports whether an earlier process has swept the registry.
	SweptBefore func() bool

	// Stale is set when the registry must be swept.
	Stale wait.Notifier
	// Report is set when the site has something new to report.
	Report wait.Notifier
	Events *telemetry.Events
	Logger *slog.Logger

	// sweepCoversUpTo is the revision up to which the sweep searches this site's own records for new
	// referrers. The Follower does that only for later records.
	sweepCoversUpTo uint64
	// lastBookmark is the last bookmark that this process has stored.
	lastBookmark bookmark
	// lastBookmarkAt is when the Follower last made a bookmark, whether it has stored it or not.
	lastBookmarkAt time.Time
}

// FollowCatalog puts every ref whose record changed into the queue until ctx ends. It starts at the
// bookmark, if there is one. For the records that were delivered before, no request to the registry is needed.
func (f *Follower) FollowCatalog(ctx context.Context) {
	changes, stop := f.Node.Watch()
	defer stop()
	var seen, read uint64 // read is how far a resync was followed
	var epoch, scope, moveBackTo string
	var replaced bool // it lasts until no resync runs, since one may follow another at once
	var keep uint32
	var rule *catalogv1.KeepRule
	taken := f.Desired.Takeovers()
	deletions := deletionWatch{}
	freezes := freezeWatch{}
	clusters := clusterWatch{}
	defer clusters.worker.Wait()
	// The first sweep checks only the records that are here now, and the store says that later ones were delivered.
	incomplete := f.SweptBefore() && !desired.IsComplete(f.Desired.Catalog())
	for first := true; ; first = false {
		snap := f.Desired.Catalog()
		if incomplete && desired.IsComplete(snap) {
			incomplete = false
			f.Stale.Set()
		}
		deletions.update(f, snap)
		freezes.update(f, snap)
		clusters.update(ctx, f, snap)
		f.Queue.WakeIf(queue.RolloutEnd, func(k queue.Key) bool { return snap.ActiveRollout(k.Ref()) == nil })
		pos := snap.Position()
		if pos.GetEpoch() != epoch || pos.GetScope() != scope || seen > 0 && seen < snap.Pruned() {
			// Records with old revisions may be new here, so all are read.
			epoch = pos.GetEpoch()
			scope = pos.GetScope()
			seen = 0
			read = 0
			replaced = true
			f.sweepCoversUpTo = pos.GetRevision()
			f.Refs.ForgetOutOfTurn()
		}
		if snap.Keep() != keep || !proto.Equal(snap.KeepRule(), rule) {
			keep = snap.Keep()
			rule = snap.KeepRule()
			seen = 0
		}
		if now := f.Desired.Takeovers(); now != taken { // each ref may need another treatment
			taken = now
			seen = 0
			f.Report.Set()
		}
		if now := snap.Recovery().GetMoveBackTo(); now != moveBackTo {
			moveBackTo = now
			seen = 0
		}
		if seen == 0 {
			f.sweepCoversUpTo = max(f.sweepCoversUpTo, f.Desired.BeforeRecent(snap))
		}
		if seen == 0 || snap.Resyncing() != "" {
			f.Refs.ExpectOlder()
		}
		if first {
			seen = f.resumeFromBookmark(snap)
		}
		if snap.Resyncing() == "" { // else older records that arrive are read once, at the end
			read = 0
		}
		if f.Config.Registry.Type != "none" {
			read = f.queueSince(snap, max(seen, read))
		}
		if snap.Resyncing() == "" {
			if replaced {
				f.Refs.Retain(snap)
				replaced = false
			}
			f.queueDeferred(snap)
			seen = pos.GetRevision()
			f.Refs.SetReached(seen, f.coveredScope(snap))
			f.Refs.NoteEpoch(epoch)
			f.storeBookmarkIfDue(snap)
		}
		again := bookmarkInterval
		if f.Refs.HasDeferred() {
			again = time.Second
		}
		select {
		case <-ctx.Done():
			return
		case <-changes:
		case <-time.After(again):
		}
	}
}

// queueSince queues the refs whose records are newer than a revision. It returns the revision of the last such
// record, or the given revision if there is none.
func (f *Follower) queueSince(snap *catalog.Snapshot, revision uint64) uint64 {
	changed := map[string]bool{}

	// To find out whether the group keeps a tag, its whole repository must be read. So if the group keeps only
	// some tags, QueueKept handles the records by repository, which is much faster.
	queuesByRepository := keepsOnlySomeTags(snap)
	for record := range snap.Since(revision) {
		revision = record.GetRevision()
		if snap.EpochOf(record) == "" { // it is not complete yet, or about to be replaced
			continue
		}
		changed[record.GetRepository()] = true
		if !queuesByRepository || catalog.Tombstone(record) {
			f.queueOrDefer(snap, record)
		}
	}

	f.QueueKept(snap, changed)
	return revision
}

// maxCoveredSize is the size in bytes of the largest demand that the site includes in each of its reports.
const maxCoveredSize = 2 << 10

// coveredScope returns the repositories that this site's report covers. nil stands for the group's demand,
// which is everything that the group subscribes to.
//
// In a group of several members, the report names the repositories explicitly. The demand can grow while this
// member is offline, and its last report must then not count for the new repositories.
func (f *Follower) coveredScope(snap *catalog.Snapshot) *catalogv1.Scope {
	received := f.Node.Received(snap)
	if received == nil && len(snap.Members()) > 1 && snap.Position().GetScope() != "" && desired.IsComplete(snap) &&
		proto.Size(snap.Demand()) <= maxCoveredSize {
		return snap.Demand()
	}
	return received
}

// recentRecordAge is the age up to which a record counts as a fresh push. Such a record is queued even if the
// queue is full.
const recentRecordAge = 10 * time.Minute

// queueOrDefer queues a record, or defers it if it belongs to the backlog and the queue is full. Only the
// repository of a deferred record is noted, and queueDeferred returns to it later. A record with a higher
// priority is never deferred.
func (f *Follower) queueOrDefer(snap *catalog.Snapshot, record *catalogv1.Record) {
	switch ref := catalog.RefOf(record); {
	case refs.BasePriority(record, f.Env.Now()) != transferv1.Priority_PRIORITY_BACKLOG:
		f.QueueRecord(snap, record)
		f.Refs.NoteOutOfTurn(record.GetRevision())
	case (f.Queue.Full() || f.Refs.IsDeferred(ref.Repository)) && f.mayDefer(record):
		f.Refs.Defer(ref, record.GetRevision())
	default:
		f.QueueRecord(snap, record)
	}
}

// mayDefer reports whether a record may wait until the queue has room. It may not if it deletes a tag that
// this registry has, if it is a fresh push, or if its ref is pending, since it may then replace a running
// delivery.
func (f *Follower) mayDefer(record *catalogv1.Record) bool {
	ref := catalog.RefOf(record)
	if catalog.Tombstone(record) {
		if st, _ := f.Refs.Stored(ref); st.TagMayExist() {
			return false
		}
	}
	return f.Env.Since(record.GetPublishedAt().AsTime()).Abs() >= env.Bound(f.Env, recentRecordAge) && f.Refs.Pending(ref) == nil
}

// queueDeferred queues deferred records while the registry works and the queue admits them. It queues whole
// repositories, since the tags of a repository are put oldest first.
func (f *Follower) queueDeferred(snap *catalog.Snapshot) {
	for f.Refs.HasDeferred() && f.Checks.State().Err == nil && f.Queue.Admits() {
		f.Refs.ExpectOlder()
		for record := range snap.Repository(f.Refs.TakeDeferred()) {
			f.QueueRecord(snap, record)
		}
	}
}

// keepsOnlySomeTags reports whether the group's subscription limits the tags of a repository, with
// subscribe.keep or subscribe.tags.
func keepsOnlySomeTags(snap *catalog.Snapshot) bool {
	return snap.Keep() != 0 || snap.KeepRule() != nil
}

// QueueKept queues or defers all records of the changed repositories, if the group keeps only some tags. One
// change can then affect the other tags of its repository: a new tag displaces an older tag, and a deletion
// makes room for one.
func (f *Follower) QueueKept(snap *catalog.Snapshot, changed map[string]bool) {
	if !keepsOnlySomeTags(snap) {
		return
	}

	for repo := range changed {
		for record := range snap.Repository(repo) {
			if catalog.Tombstone(record) {
				continue
			}
			if ref := catalog.RefOf(record); !f.Desired.KeepsIn(snap, ref) {
				f.Refs.ReviewKept(ref)
			}
			if snap.EpochOf(record) != "" {
				f.queueOrDefer(snap, record)
			}
		}
	}
}

// QueueRecord makes the ref of a record pending and queues it, unless this site has delivered that record or
// does not need it. It reads only the store, not the registry.
func (f *Follower) QueueRecord(snap *catalog.Snapshot, record *catalogv1.Record) {
	f.Refs.NoteFirstRecord(snap)
	if f.Config.Headquarters() { // only there is the order of pushes decided
		f.Refs.NoteSeen(record)
	}
	f.Refs.Supersede(record)
	if !catalog.Tombstone(record) {
		f.Names.Claim(record.GetRepository())
	}

	ref := catalog.RefOf(record)
	wanted := f.Desired.Project(record)
	justPublished := f.Config.Headquarters() && wanted.GetOrigin() == f.Config.Site && wanted.GetRevision() > f.sweepCoversUpTo
	if justPublished {
		f.Own.AwaitPublish(ref)
	}

	st, err := f.Refs.Stored(ref)
	isDelivered := st.HasApplied(snap, wanted) && f.Refs.HasAhead(record) && st.HasPlatforms(wanted, f.Desired.Platforms)
	// A group that an expired record gives no image sees a deletion instead, since it may have missed a
	// rollback.
	missedRollback := st.TagMayExist() && !catalog.Optional(wanted)
	switch {
	case st.Base == "" && f.Refs.HadImage(record, st): // a new site must get what its frozen group had
		f.Refs.Want(ref, wanted.GetRevision())
		f.Queue.Renew(queue.KeyOf(ref))
	case catalog.Optional(record) && !missedRollback:
		f.Refs.CancelDelivery(ref)
		if err != nil || f.Refs.Pending(ref) != nil || st.TagMayExist() && (!isDelivered || !f.Desired.KeepsIn(snap, ref)) {
			f.Queue.Renew(queue.KeyOf(ref))
		}
		f.Refs.Dismiss(ref, wanted.GetRevision())
	case !catalog.Tombstone(record) && !f.Desired.KeepsIn(snap, ref):
		if st.Known || err != nil {
			f.Queue.Add(queue.KeyOf(ref)) // it was delivered here, and may have to go
		}
		f.Refs.Dismiss(ref, wanted.GetRevision())
	case !isDelivered:
		f.Refs.Want(ref, wanted.GetRevision())
		f.Queue.Renew(queue.KeyOf(ref))
	case justPublished && f.Own.HasRecentReferrerChange(ref.Repository):
		// A referrer that was pushed just before this record was published matched no record at that time, so
		// a worker must look for it.
		f.Queue.Add(queue.KeyOf(ref))
	}
}

// clusterWatch starts Follower.FollowClusters when the group gets its first cluster, and wakes it whenever the
// clusters change.
type clusterWatch struct {
	// seen has the clusters at the last update.
	seen []*catalogv1.Cluster
	// changed wakes FollowClusters. It is nil until that is started.
	changed wait.Notifier
	worker  sync.WaitGroup
}

func (w *clusterWatch) update(ctx context.Context, f *Follower, snap *catalog.Snapshot) {
	if f.FollowClusters == nil || slices.Equal(w.seen, snap.Clusters()) {
		return
	}
	w.seen = snap.Clusters()
	if w.changed == nil {
		w.changed = wait.NewNotifier()
		w.worker.Go(func() { f.FollowClusters(ctx, w.changed) })
	}
	w.changed.Set()
}

// freezeWatch notices when freezes begin and end, which changes no record. It then adds an event, and wakes
// the refs that wait for a thaw.
type freezeWatch struct{ reported string }

func (w *freezeWatch) update(f *Follower, snap *catalog.Snapshot) {
	var list []string
	for _, freeze := range snap.Freezes(f.Env.Now()) {
		list = append(list, causes.DescribeFrozen(freeze))
	}
	current := strings.Join(list, "; ")
	if current == w.reported {
		return
	}

	if current != "" {
		f.Events.Warning("Frozen", "", current)
	} else {
		f.Events.Normal("Thawed", "", "tags may change again")
	}

	w.reported = current
	f.Queue.Wake(queue.Thaw)
	f.Report.Set()
}

// deletionWatch follows the deletions that this site has listed in the catalog, whose state changes without a
// record. It queues the tags that an operator wants restored, and warns when deletions begin to wait for
// approval.
type deletionWatch struct {
	// heldCount is the number of deletions that waited for approval at the last update.
	heldCount int
	// lastRestore is the value of Snapshot.LastRestore when the deletions were last read. While it stays the
	// same, no further restore was ordered.
	lastRestore *catalogv1.Deletion
	// queuedRestores has the deletions whose refs were already queued for a restore.
	queuedRestores map[catalog.Ref]*catalogv1.Deletion
}

func (w *deletionWatch) update(f *Follower, snap *catalog.Snapshot) {
	isOwn := func(d *catalogv1.Deletion) bool { return d.GetSite() == f.Config.Site }
	isToRestore := func(d *catalogv1.Deletion) bool { return isOwn(d) && d.GetRestore() }
	held := snap.CountDeletions(func(d *catalogv1.Deletion) bool { return isOwn(d) && d.GetHeld() && !d.GetRestore() })

	if snap.CountDeletions(isToRestore) == 0 {
		w.queuedRestores = nil
	} else if w.lastRestore != snap.LastRestore() {
		restore := map[catalog.Ref]*catalogv1.Deletion{}
		for d := range snap.AllDeletions() {
			if ref := (catalog.Ref{Repository: d.GetRepository(), Tag: d.GetTag()}); isToRestore(d) {
				restore[ref] = d
				if w.queuedRestores[ref] != d {
					f.Queue.Add(queue.KeyOf(ref))
				}
			}
		}
		w.lastRestore = snap.LastRestore()
		w.queuedRestores = restore
	}

	if held > 0 && w.heldCount == 0 {
		f.Events.Warning("DeletionsHeld", "", "a live release or many tags vanished from this registry; their deletion "+
			"waits for approval: see 'fanoutctl deletions list' and publish.deleteLimit")
		f.Logger.Warn("deletions are held", "count", held)
	}
	if held != w.heldCount {
		f.Report.Set()
	}
	w.heldCount = held
}

// minHurryInterval is the minimum time between two retries of all failed refs that changes of the roster
// cause.
const minHurryInterval = 250 * time.Millisecond

// FollowRoster watches the roster, which lists the agents that this site can use, until ctx ends. It retries
// failed work at once when there is another agent to fetch from, or a new leader to publish through.
func (f *Follower) FollowRoster(ctx context.Context) {
	changed, stop := f.Node.WatchRoster()
	defer stop()

	var last tree.Roster
	for {
		if now := f.Node.Roster(); !hasSameSources(last, now) {
			last = now
			f.Refs.RejoinOrder()
			f.Queue.Hurry()
			if !wait.Sleep(ctx, minHurryInterval) {
				return
			}
			continue // it may have changed meanwhile
		}

		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// hasSameSources reports whether two rosters name the same agents to fetch from and to publish through.
func hasSameSources(x, y tree.Roster) bool {
	return x.Root == y.Root && x.RootAddr == y.RootAddr && x.Carrier == y.Carrier && x.Parent == y.Parent &&
		slices.Equal(x.Members, y.Members) && slices.Equal(x.Parents, y.Parents)
}
