package reconciler

import (
	"context"
	"log/slog"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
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
	// Received returns the repositories whose records a snapshot has, out of those that the group requests. It
	// returns nil if the snapshot has all of them, or if that is not known.
	Received(*catalog.Snapshot) *catalogv1.Scope
	WatchRoster() (changed <-chan struct{}, stop func())
	Roster() tree.Roster
}

// OwnRecords answers questions about the records that this site publishes itself. *publish.Publisher
// implements it.
type OwnRecords interface {
	AwaitPublish(catalog.Ref)
	HasRecentReferrerChange(repo string) bool
	// QueueSignaturesOf queues the signatures that have waited for a record.
	QueueSignaturesOf(*catalogv1.Record)
}

// Follower watches the catalog and the members of the group, and puts the refs that a change concerns into the
// queue of the Reconciler.
//
// FollowCatalog reads the new records in the order of their revisions, and does one of three things with each:
//
//   - It skips the record, if this site has delivered it or does not need it (QueueRecord).
//   - It queues the ref, and makes it pending, so that the site reports it as not delivered (QueueRecord).
//   - It defers the record while the queue is full, and returns to its repository later (queueOrDefer).
//
// A group "keeps" the tags that its subscription selects. A tombstone is the record of a deleted tag. A
// referrer is a manifest that belongs to an image, such as a signature. The sweep is the periodic comparison of
// the whole registry with the catalog.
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

	// sweepCoversUpTo is a revision that divides the records that this site has published. The sweep looks for
	// new referrers of the records up to this revision. QueueRecord treats later records as just published, and
	// queues their refs if a referrer may be new.
	sweepCoversUpTo uint64
	// lastBookmark is the last bookmark that this process has stored.
	lastBookmark bookmark
	// lastBookmarkAt is when the Follower last made a bookmark, whether it has stored it or not.
	lastBookmarkAt time.Time
}

// deferredRetryInterval is how often the Follower checks whether the queue has room for deferred records.
const deferredRetryInterval = time.Second

// catalogCursor is how far FollowCatalog has read the catalog, and under which conditions.
//
// Usually records arrive in the order of their revisions. But during a resync, in which the group receives its catalog
// from the parent again, records with old revisions can arrive at any time.
type catalogCursor struct {
	// handled is the revision up to which all records were queued, deferred or found delivered. It is set to 0 to read
	// all records again, and does not advance during a resync.
	handled uint64
	// resyncRead is the revision up to which records were read during the current resync.
	resyncRead uint64
	// isReplaced is true if the catalog was replaced, and Refs may still contain refs that the new catalog
	// lacks. It stays true until no resync runs, since one resync may directly follow another.
	isReplaced bool

	// The fields below are the conditions under which the records were read: see rewindOnChange.
	epoch string
	// scope is a hash of the repositories that the group requests from its parent.
	scope    string
	keep     uint32
	keepRule *catalogv1.KeepRule
	// takeovers has the IDs of the orders by which repositories have left the shadow mode.
	takeovers  string
	moveBackTo string
}

// FollowCatalog queues every ref whose record has changed, until ctx ends. It starts at the stored bookmark, if there is
// one (see bookmark.go). Records that the store lists as delivered are not queued, so they cost no request to the registry.
func (f *Follower) FollowCatalog(ctx context.Context) {
	changes, stop := f.Node.Watch()
	defer stop()

	cursor := catalogCursor{takeovers: f.Desired.TakeoverIDs()}
	deletions := deletionWatch{}
	freezes := freezeWatch{}
	clusters := clusterWatch{}
	defer clusters.worker.Wait()

	// The store may list a record as delivered although the registry has changed since, and only a sweep notices
	// that. The first sweep sees only the records that the catalog has now. So if the catalog is incomplete,
	// request another sweep when it is complete.
	needsLateSweep := f.SweptBefore() && !desired.IsComplete(f.Desired.Catalog())

	for first := true; ; first = false {
		snap := f.Desired.Catalog()
		if needsLateSweep && desired.IsComplete(snap) {
			needsLateSweep = false
			f.Stale.Set()
		}

		// These parts of the catalog can change without a new record.
		deletions.update(f, snap)
		freezes.update(f, snap)
		clusters.update(ctx, f, snap)
		f.Queue.WakeIf(queue.RolloutEnd, func(k queue.Key) bool { return snap.ActiveRollout(k.Ref()) == nil })

		f.rewindOnChange(&cursor, snap)
		if first {
			cursor.handled = f.resumeFromBookmark(snap)
		}
		f.advance(&cursor, snap)

		interval := bookmarkInterval
		if f.Refs.HasDeferred() {
			interval = deferredRetryInterval
		}
		select {
		case <-ctx.Done():
			return
		case <-changes:
			// The work that follows from a change of the catalog must not wait, even for a ref that is in a loop.
			f.Queue.NoteProgress()
		case <-time.After(interval):
		}
	}
}

// rewindOnChange moves the cursor back to the first revision if something has changed that can give unchanged records a
// new meaning for this site.
func (f *Follower) rewindOnChange(cursor *catalogCursor, snap *catalog.Snapshot) {
	// With another epoch or other repositories, records with old revisions may be new here. The same applies
	// if the catalog has pruned (removed) tombstones that the cursor had not reached.
	pos := snap.Position()
	hasMissedPruned := cursor.handled > 0 && cursor.handled < snap.Pruned()
	if pos.GetEpoch() != cursor.epoch || pos.GetScope() != cursor.scope || hasMissedPruned {
		cursor.epoch = pos.GetEpoch()
		cursor.scope = pos.GetScope()
		cursor.handled = 0
		cursor.resyncRead = 0
		cursor.isReplaced = true
		f.sweepCoversUpTo = pos.GetRevision()
		f.Refs.ForgetOutOfTurn() // The revisions that queueOrDefer has noted may be from the old catalog.
	}

	// The subscription now keeps other tags.
	if snap.Keep() != cursor.keep || !proto.Equal(snap.KeepRule(), cursor.keepRule) {
		cursor.keep = snap.Keep()
		cursor.keepRule = snap.KeepRule()
		cursor.handled = 0
	}

	// Repositories have left the shadow mode or returned to it, so each ref may need a different treatment.
	if takeovers := f.Desired.TakeoverIDs(); takeovers != cursor.takeovers {
		cursor.takeovers = takeovers
		cursor.handled = 0
		f.Report.Set()
	}

	// The order to move tags back to a restored catalog has changed.
	if moveBackTo := snap.Recovery().GetMoveBackTo(); moveBackTo != cursor.moveBackTo {
		cursor.moveBackTo = moveBackTo
		cursor.handled = 0
	}

	// All records are about to be read. Only the most recent ones may count as just published.
	if cursor.handled == 0 {
		f.sweepCoversUpTo = max(f.sweepCoversUpTo, f.Desired.BeforeRecent(snap))
	}
	// Tags are put oldest first, and older records may still be unread. So all tags wait until advance has read
	// the records and called SetReached.
	if cursor.handled == 0 || snap.Resyncing() != "" {
		f.Refs.ExpectOlder()
	}
}

// advance queues the records after the cursor. Unless a resync is running, it then moves the cursor to the revision of
// snap, and notes that revision for the site's report.
func (f *Follower) advance(cursor *catalogCursor, snap *catalog.Snapshot) {
	// During a resync, each round continues after the last record that it has read. Older records that arrive meanwhile
	// are read once, when the resync has ended.
	isResyncing := snap.Resyncing() != ""
	if !isResyncing {
		cursor.resyncRead = 0
	}
	if hasRegistry := f.Config.Registry.Type != "none"; hasRegistry {
		cursor.resyncRead = f.queueSince(snap, max(cursor.handled, cursor.resyncRead))
	}
	if isResyncing {
		return
	}

	if cursor.isReplaced {
		f.Refs.Retain(snap) // This forgets the refs that the new catalog lacks.
		cursor.isReplaced = false
	}
	f.queueDeferred(snap)

	cursor.handled = snap.Position().GetRevision()
	f.Refs.SetReached(cursor.handled, f.coveredScope(snap))
	f.Refs.NoteEpoch(cursor.epoch)
	f.storeBookmarkIfDue(snap)
}

// queueSince queues the refs whose records are newer than a revision. It returns the revision of the last such
// record, or the given revision if there is none.
func (f *Follower) queueSince(snap *catalog.Snapshot, revision uint64) uint64 {
	changedRepos := map[string]bool{}

	// To find out whether the group keeps a tag, its whole repository must be read. So if the group keeps only
	// some tags, QueueKept handles the records by repository, which is much faster.
	queuesByRepository := desired.KeepsOnlySomeTags(snap)
	for record := range snap.Since(revision) {
		revision = record.GetRevision()
		if hasKnownEpoch := snap.EpochOf(record) != ""; !hasKnownEpoch {
			continue // The catalog is not complete yet, or the record is about to be replaced.
		}
		changedRepos[record.GetRepository()] = true
		if !queuesByRepository || catalog.Tombstone(record) {
			f.queueOrDefer(snap, record)
		}
	}

	f.QueueKept(snap, changedRepos)
	return revision
}

// maxCoveredSize is the size in bytes of the largest list of repositories that the site includes in each of
// its reports.
const maxCoveredSize = 2 << 10

// coveredScope returns the repositories that this site's report covers. nil stands for the group's demand,
// which is the set of repositories that the group requests from its parent.
//
// In a group of several members, the report names the repositories explicitly, unless they exceed
// maxCoveredSize. The demand can grow while this member is offline, and its last report must then not count
// for the new repositories.
func (f *Follower) coveredScope(snap *catalog.Snapshot) *catalogv1.Scope {
	received := f.Node.Received(snap)
	if received != nil || len(snap.Members()) <= 1 {
		return received
	}

	hasWholeDemand := snap.Position().GetScope() != "" && desired.IsComplete(snap)
	if hasWholeDemand && proto.Size(snap.Demand()) <= maxCoveredSize {
		return snap.Demand()
	}
	return nil
}

// recentRecordAge is the age up to which a record counts as a fresh push. Such a record is queued even if the
// queue is full.
const recentRecordAge = 10 * time.Minute

// queueOrDefer queues a record, or defers it. It defers a record only if all of these are true:
//
//   - The record has the priority of the backlog.
//   - The queue is full, or the record's repository is already deferred.
//   - mayDefer allows it.
//
// Only the repository of a deferred record is noted, and queueDeferred returns to that repository later.
func (f *Follower) queueOrDefer(snap *catalog.Snapshot, record *catalogv1.Record) {
	ref := catalog.RefOf(record)
	if refs.BasePriority(record, f.Env.Now()) != transferv1.Priority_PRIORITY_BACKLOG {
		// The record is urgent, so it may overtake deferred records. Note that its revision is handled even
		// if those around it are not.
		f.QueueRecord(snap, record)
		f.Refs.NoteOutOfTurn(record.GetRevision())
		return
	}

	isBacklogged := f.Queue.Full() || f.Refs.IsDeferred(ref.Repository)
	if isBacklogged && f.mayDefer(record) {
		f.Refs.Defer(ref, record.GetRevision())
		return
	}
	f.QueueRecord(snap, record)
}

// mayDefer reports whether a record may wait until the queue has room. These records must not wait:
//
//   - the deletion of a tag that this registry may have
//   - a fresh push (see recentRecordAge)
//   - the record of a pending ref, since it may replace a running delivery
func (f *Follower) mayDefer(record *catalogv1.Record) bool {
	ref := catalog.RefOf(record)
	if catalog.Tombstone(record) {
		if st, _ := f.Refs.Stored(ref); st.TagMayExist() {
			return false
		}
	}

	age := f.Env.Since(record.GetPublishedAt().AsTime()).Abs()
	return age >= env.Bound(f.Env, recentRecordAge) && f.Refs.Pending(ref) == nil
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

// QueueKept queues or defers all records of the changed repositories, if the group keeps only some tags. One
// change can then affect the other tags of its repository: a new tag displaces an older tag, and a deletion
// makes room for one.
func (f *Follower) QueueKept(snap *catalog.Snapshot, changedRepos map[string]bool) {
	if !desired.KeepsOnlySomeTags(snap) {
		return
	}

	for repo := range changedRepos {
		for record := range snap.Repository(repo) {
			if catalog.Tombstone(record) {
				continue
			}
			if ref := catalog.RefOf(record); !f.Desired.KeepsIn(snap, ref) {
				f.Refs.ReviewKept(ref) // may end or demote a running delivery of the displaced tag
			}
			if hasKnownEpoch := snap.EpochOf(record) != ""; hasKnownEpoch {
				f.queueOrDefer(snap, record)
			}
		}
	}
}

// QueueRecord makes the ref of a record pending and queues it, unless this site has delivered that record or
// does not need it. It reads only the store, not the registry.
//
// Refs has the state that the site reports: Want makes a ref pending, and Dismiss makes it synced. Queue gives
// the ref to a worker: Add does only that, and Renew also resets the ref's backoff.
func (f *Follower) QueueRecord(snap *catalog.Snapshot, record *catalogv1.Record) {
	f.noteArrival(snap, record)

	ref := catalog.RefOf(record)
	wanted := f.Desired.Project(record) // the record as it applies to this site's group

	// A record that this site has just published counts as delivered only when the publish has stored its result.
	isOwn := f.Config.Headquarters() && wanted.GetOrigin() == f.Config.Site
	justPublished := isOwn && wanted.GetRevision() > f.sweepCoversUpTo
	if justPublished {
		f.Own.AwaitPublish(ref)
	}

	// If the store fails, stored is empty, and the cases below leave the ref to a worker.
	stored, err := f.Refs.Stored(ref)
	hasStoreFailed := err != nil
	// The record is delivered if the store has its revision and its platforms, and if the content that is sent
	// ahead of the tag has arrived (HasAhead).
	isDelivered := stored.HasApplied(snap, wanted) && f.Refs.HasAhead(record) && stored.HasPlatforms(wanted, f.Desired.Platforms)

	switch {
	case stored.Base == "" && f.Refs.HadImage(record, stored):
		// This site has delivered nothing under the tag (Base is empty), and its group is frozen. So it must
		// get the image that the group had.
		f.Refs.Want(ref, wanted.GetRevision())
		f.Queue.Renew(queue.KeyOf(ref))
	case isExpiredHere(record, wanted, stored):
		// Nothing is delivered. But a worker must check what this site already has.
		f.Refs.CancelDelivery(ref)
		if hasStoreFailed || f.expiredNeedsWorker(snap, ref, stored, isDelivered) {
			f.Queue.Renew(queue.KeyOf(ref))
		}
		f.Refs.Dismiss(ref, wanted.GetRevision())
	case !catalog.Tombstone(record) && !f.Desired.KeepsIn(snap, ref):
		// The group does not keep the tag. If it was delivered here, a worker may have to remove it.
		if hasStoreFailed || stored.Known {
			f.Queue.Add(queue.KeyOf(ref))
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

// noteArrival does the bookkeeping for a record, whether or not its ref is then queued.
func (f *Follower) noteArrival(snap *catalog.Snapshot, record *catalogv1.Record) {
	f.Refs.NoteFirstRecord(snap)
	if f.Config.Headquarters() {
		// Only headquarters needs the time at which it saw the record, to decide the order of pushes.
		f.Refs.NoteSeen(record)
		f.Own.QueueSignaturesOf(record)
	}
	f.Refs.Supersede(record) // may end the delivery of the ref's previous record
	if !catalog.Tombstone(record) {
		// Reserve the repository's name in the registry, unless another repository already has that name.
		f.Names.Claim(record.GetRepository())
	}
}

// isExpiredHere reports whether a record has expired, and so requires no change of its tag at this site. wanted is
// the record as it applies to this site's group.
func isExpiredHere(record, wanted *catalogv1.Record, stored refs.Stored) bool {
	if !catalog.Optional(record) {
		return false // The record has not expired.
	}
	// If the record gives this group no image, wanted is an ordinary deletion. If the tag may then still exist
	// here, the group may have missed a rollback, and the deletion must be carried out.
	mayHaveMissedRollback := !catalog.Optional(wanted) && stored.TagMayExist()
	return !mayHaveMissedRollback
}

// expiredNeedsWorker reports whether a worker has something to do for a ref whose record has expired.
func (f *Follower) expiredNeedsWorker(snap *catalog.Snapshot, ref catalog.Ref, stored refs.Stored, isDelivered bool) bool {
	if f.Refs.Pending(ref) != nil {
		return true
	}
	if !stored.TagMayExist() {
		return false
	}

	// The tag may be in the registry, so a worker must store it as delivered, or trim it.
	return !isDelivered || !f.Desired.KeepsIn(snap, ref)
}
