package reconciler

import (
	"context"
	"slices"
	"strings"
	"sync"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Clusters, freezes and listed deletions change in the catalog without a new record. This file has a watch for
// each of them. FollowCatalog calls update with every snapshot, and the watch acts on what has changed.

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
	isWitness := f.FollowClusters == nil // A witness has no registry in which it could protect images.
	if isWitness || slices.Equal(w.seen, snap.Clusters()) {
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
type freezeWatch struct {
	// reported describes the freezes at the last update. It is empty if there were none.
	reported string
}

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
		f.Events.Warning("Frozen", "" /* ref */, current)
	} else {
		f.Events.Normal("Thawed", "" /* ref */, "tags may change again")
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
	// queuedRestores has the deletions whose refs were already queued for a restore. The deletions are compared
	// by pointer, so a ref is queued again if the catalog has replaced its deletion.
	queuedRestores map[catalog.Ref]*catalogv1.Deletion
}

func (w *deletionWatch) update(f *Follower, snap *catalog.Snapshot) {
	w.queueRestores(f, snap)
	w.reportHeld(f, snap)
}

// queueRestores queues each tag that an operator has ordered to be restored at this site, once for each order.
func (w *deletionWatch) queueRestores(f *Follower, snap *catalog.Snapshot) {
	isToRestore := func(d *catalogv1.Deletion) bool { return d.GetSite() == f.Config.Site && d.GetRestore() }
	if snap.CountDeletions(isToRestore) == 0 {
		w.queuedRestores = nil
		return
	}
	if w.lastRestore == snap.LastRestore() {
		return // No further restore was ordered.
	}

	restores := map[catalog.Ref]*catalogv1.Deletion{}
	for d := range snap.AllDeletions() {
		if !isToRestore(d) {
			continue
		}
		ref := catalog.Ref{Repository: d.GetRepository(), Tag: d.GetTag()}
		restores[ref] = d
		if wasQueued := w.queuedRestores[ref] == d; !wasQueued {
			f.Queue.Add(queue.KeyOf(ref))
		}
	}
	w.lastRestore = snap.LastRestore()
	w.queuedRestores = restores
}

// reportHeld warns when deletions of this site begin to wait for approval, and requests a new report whenever
// their number changes.
func (w *deletionWatch) reportHeld(f *Follower, snap *catalog.Snapshot) {
	held := snap.CountDeletions(func(d *catalogv1.Deletion) bool {
		return d.GetSite() == f.Config.Site && d.GetHeld() && !d.GetRestore()
	})

	if held > 0 && w.heldCount == 0 {
		f.Events.Warning("DeletionsHeld", "" /* ref */, "a live release or many tags vanished from this registry; their deletion "+
			"waits for approval: see 'fanoutctl deletions list' and publish.deleteLimit")
		f.Logger.Warn("deletions are held", "count", held)
	}
	if held != w.heldCount {
		f.Report.Set()
	}
	w.heldCount = held
}
