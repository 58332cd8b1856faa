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

// Tree is what a Follower watches. *tree.Node implements it.
type Tree interface {
	Watch() (changed <-chan struct{}, stop func())
	Received(*catalog.Snapshot) *catalogv1.Scope
	WatchRoster() (changed <-chan struct{}, stop func())
	Roster() tree.Roster
}

// OwnRecords knows about the records that this site publishes. *publish.Publisher implements it.
type OwnRecords interface {
	AwaitPublish(catalog.Ref)
	HasRecentReferrerChange(repo string) bool
}

// Follower puts refs into the queue when the catalog or the group changes.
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
	// FollowClusters holds running images until ctx ends. It is nil at a witness.
	FollowClusters func(ctx context.Context, changed wait.Notifier)
	// SweptBefore reports whether an earlier process has swept the registry.
	SweptBefore func() bool
	Stale       wait.Notifier // set when the registry must be swept
	Report      wait.Notifier // set when the site has something new to report
	Events      *telemetry.Events
	Logger      *slog.Logger

	sweepCoversUpTo uint64   // up to this revision, the sweep looks for new referrers of what was published here
	lastBookmark    bookmark // the last one that this process has stored
	lastBookmarkAt  time.Time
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

// queueSince queues the refs whose records are newer than a revision, and returns the revision of the last one.
func (f *Follower) queueSince(snap *catalog.Snapshot, revision uint64) uint64 {
	changed := map[string]bool{}
	// To find out whether a tag is kept takes its whole repository, so QueueKept does that much faster.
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

// maxCoveredSize is the size of the largest demand that each report may repeat, in bytes.
const maxCoveredSize = 2 << 10

// coveredScope returns the repositories that this site's report is about; nil stands for the group's demand. In a group of
// several members the report names them, since the demand can grow while it is away and its last report still counts.
func (f *Follower) coveredScope(snap *catalog.Snapshot) *catalogv1.Scope {
	received := f.Node.Received(snap)
	if received == nil && len(snap.Members()) > 1 && snap.Position().GetScope() != "" && desired.IsComplete(snap) &&
		proto.Size(snap.Demand()) <= maxCoveredSize {
		return snap.Demand()
	}
	return received
}

// recentRecordAge is the age up to which a record is queued however full the queue is.
const recentRecordAge = 10 * time.Minute

// queueOrDefer queues a record, or defers it.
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

// mayDefer reports whether a record is neither a fresh push nor the deletion of a tag that is here, and interrupts
// no delivery.
func (f *Follower) mayDefer(record *catalogv1.Record) bool {
	ref := catalog.RefOf(record)
	if catalog.Tombstone(record) {
		if st, _ := f.Refs.Stored(ref); st.TagMayExist() {
			return false
		}
	}
	return f.Env.Since(record.GetPublishedAt().AsTime()).Abs() >= env.Bound(f.Env, recentRecordAge) && f.Refs.Pending(ref) == nil
}

// queueDeferred queues deferred records while the queue admits them. It takes whole repositories, since their tags are
// put oldest first.
func (f *Follower) queueDeferred(snap *catalog.Snapshot) {
	for f.Refs.HasDeferred() && f.Checks.State().Err == nil && f.Queue.Admits() {
		f.Refs.ExpectOlder()
		for record := range snap.Repository(f.Refs.TakeDeferred()) {
			f.QueueRecord(snap, record)
		}
	}
}

func keepsOnlySomeTags(snap *catalog.Snapshot) bool {
	return snap.Keep() != 0 || snap.KeepRule() != nil
}

// QueueKept handles all refs of the repositories in which something changed, if the group keeps only some
// tags. A newer tag replaces an older one, and a deleted one lets an older one in.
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

// QueueRecord makes the ref of a record pending and queues it, unless this site has delivered that record.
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
		// A referrer that was pushed just before this record was published did not belong to any record then.
		f.Queue.Add(queue.KeyOf(ref))
	}
}

// clusterWatch starts FollowClusters with the group's first cluster, and wakes it when one changes.
type clusterWatch struct {
	seen    []*catalogv1.Cluster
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

// freezeWatch reports when freezes begin and end, which changes no record.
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

// deletionWatch follows the state of this site's deletions in the catalog, which changes without a record.
type deletionWatch struct {
	heldCount      int
	lastRestore    *catalogv1.Deletion                 // see LastRestore
	queuedRestores map[catalog.Ref]*catalogv1.Deletion // those that were put into the queue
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

// minHurryInterval is the least time between two events that end the waits of failed refs.
const minHurryInterval = 250 * time.Millisecond

// FollowRoster retries failed work at once when there is another agent to fetch from, or a new root to
// publish through.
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
