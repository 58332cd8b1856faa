// Package purge removes purged images from this site: from its registry, its spool and its cache of manifests.
// A purge is a record in the catalog that orders every site to remove an image for good.
//
// The package also runs at witnesses. It is independent of the reconciler, so that neither a freeze nor a
// setting for drift delays a purge.
package purge

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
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
)

const (
	// maxRetryDelay is the longest wait after a failed attempt.
	maxRetryDelay = time.Minute
	// attemptsBeforeRefusal is how often a purge is tried before it is reported as refused because the image
	// has another tag. The reconciler may be about to remove that tag, or to publish it.
	attemptsBeforeRefusal = 5
	// maxDescribed is the maximum number of purges in each state for which a report includes an explanation.
	maxDescribed = 20
)

// statesBestFirst lists the states of a purge from best to worst. A record has the worst state of its images.
//
//   - Purged: nothing is left of the image.
//   - PurgeAwaitsGC: the manifests are gone, but the registry may still have blobs.
//   - PurgeKept: the image or a part of it stays, because a published ref or a leftover tag needs it.
//   - PurgeWaits: no attempt has succeeded yet, but a later one may.
//   - PurgeRefused: a person must act.
var statesBestFirst = []string{states.Purged, states.PurgeAwaitsGC, states.PurgeKept, states.PurgeWaits, states.PurgeRefused}

func isWorse(state, other string) bool {
	return slices.Index(statesBestFirst, state) > slices.Index(statesBestFirst, other)
}

// Node is this site's member of its group. *tree.Node implements it.
type Node interface {
	Catalog() *catalog.Snapshot
	Watch() (changed <-chan struct{}, stop func())
	// CheckRecord returns an error if a record's signature does not verify.
	CheckRecord(*catalogv1.Record) error
	// Sync waits until the catalog has everything that the group has committed.
	Sync(context.Context) error
}

// Purger carries out the purges in the catalog, and checks regularly that their images have not returned.
type Purger struct {
	Config *config.Config
	Env    *env.Env
	Node   Node
	// Registry is nil at a witness, which has no registry.
	Registry *local.Registry
	Store    naming.Store
	Refs     *refs.Table
	Queue    *queue.Queue

	// Underway adds to digests the images that running deliveries are writing to a repository.
	Underway func(repo string, digests map[string]bool)
	// IsStorageShared reports whether other members of the group deliver to the same registry.
	IsStorageShared func() bool

	Explainer *causes.Explainer
	// Changed is set when the site has something new to report.
	Changed wait.Notifier
	Events  *telemetry.Events
	Logger  *slog.Logger

	// Only Run changes the following fields. It holds mu while it changes anything that Report reads.
	mu sync.Mutex
	// position identifies the catalog, and its revision, up to which tasks contains every purge.
	position *catalogv1.Position
	tasks    map[catalog.Ref]*task
}

// task is the progress of one purge record at this site.
type task struct {
	rec *catalogv1.Record
	// state is one of statesBestFirst.
	state string
	// condition explains why the purge is not complete. It may be nil.
	condition *treev1.Trouble
	// failures is the number of consecutive failed attempts.
	failures int
	// due is the time of the next attempt.
	due time.Time
}

// Run carries out purges until ctx ends. The site must already have its catalog.
func (p *Purger) Run(ctx context.Context) {
	changes, stop := p.Node.Watch()
	defer stop()

	for {
		var next *task
		if snap := p.Node.Catalog(); desired.IsComplete(snap) {
			p.syncTasks(snap)
			next = p.nextTask()
		}

		var due <-chan time.Time // Without a task, it never fires.
		if next != nil {
			isDue := !next.due.After(time.Now())
			if isDue && ctx.Err() == nil {
				p.attempt(ctx, next)
				continue
			}
			due = time.After(time.Until(next.due))
		}

		select {
		case <-ctx.Done():
			return
		case <-changes:
		case <-due:
		}
	}
}

// nextTask returns the task that is due first, and among equals the newest. It returns nil if there is none.
func (p *Purger) nextTask() *task {
	if len(p.tasks) == 0 {
		return nil
	}
	return slices.MinFunc(slices.Collect(maps.Values(p.tasks)), func(x, y *task) int {
		return cmp.Or(x.due.Compare(y.due), newestFirst(x, y))
	})
}

func newestFirst(x, y *task) int { return cmp.Compare(y.rec.GetRevision(), x.rec.GetRevision()) }

// syncTasks updates the tasks to match the purges in snap.
func (p *Purger) syncTasks(snap *catalog.Snapshot) {
	p.mu.Lock()
	defer p.mu.Unlock()

	// Start again from the first record if the epoch or the scope (the hash of the repositories that the group
	// gets) has changed.
	pos := snap.Position()
	isNewCatalog := pos.GetEpoch() != p.position.GetEpoch() || pos.GetScope() != p.position.GetScope()
	if isNewCatalog {
		p.tasks = map[catalog.Ref]*task{}
		p.addTasksLocked(snap, 0 /* after */)
	} else {
		p.addTasksLocked(snap, p.position.GetRevision())
		p.wakeTasksLocked(snap, p.position.GetRevision())
	}
	hasEnded := p.refreshTasksLocked(snap)

	// Remove the stored progress (the notes) of the purges that have left the catalog.
	if hasEnded || isNewCatalog {
		if err := p.removeEndedNotes(); err != nil {
			p.Logger.Warn("the notes of ended purges stay in the store", "error", err)
		}
	}
	p.position = pos
}

// addTasksLocked adds a task for each purge after the given revision. A new task is due at once.
func (p *Purger) addTasksLocked(snap *catalog.Snapshot, after uint64) {
	// MarkedSince skips the ordinary records, but yields every purge.
	for rec := range snap.MarkedSince(after) {
		if catalog.IsPurge(rec) && rec.GetRevision() <= snap.Position().GetRevision() {
			p.tasks[catalog.RefOf(rec)] = &task{rec: rec, state: states.PurgeWaits}
		}
	}
}

// wakeTasksLocked makes a task due if a record in its repository has changed after the given revision. That
// record may now need the image, or no longer need it.
func (p *Purger) wakeTasksLocked(snap *catalog.Snapshot, after uint64) {
	changed := map[string]bool{}
	for rec := range snap.Since(after) {
		changed[rec.GetRepository()] = true
	}
	for ref, t := range p.tasks {
		if changed[ref.Repository] && t.due.After(time.Now()) {
			t.due = time.Now()
		}
	}
}

// refreshTasksLocked gives each task its current record, and removes the tasks whose purges have left the
// catalog. It reports whether it has removed any.
func (p *Purger) refreshTasksLocked(snap *catalog.Snapshot) (removed bool) {
	for ref, t := range p.tasks {
		rec, _ := snap.Get(ref)
		if catalog.IsPurge(rec) {
			t.rec = rec
		} else {
			delete(p.tasks, ref)
			removed = true
		}
	}
	return removed
}

// attempt removes what is left of a task's images, updates the task's state, and schedules its next attempt.
func (p *Purger) attempt(ctx context.Context, t *task) {
	worst := states.Purged
	ref := catalog.RefOf(t.rec)
	var condition *treev1.Trouble
	for _, digest := range t.rec.GetLifecycle().GetPurged() {
		imageRemoval := &removal{Purger: p, rec: t.rec, repo: ref.Repository, digest: digest, displayRef: ref}
		state, err := imageRemoval.remove(ctx)
		if ctx.Err() != nil {
			return
		}

		var imageCondition *treev1.Trouble
		if err != nil {
			p.Logger.Debug("a purge is not complete", "ref", ref.String(), "digest", digest, "error", err)
			state, imageCondition = p.explain(imageRemoval.displayRef, err, t.failures)
		}
		if isWorse(state, worst) {
			worst = state
			condition = imageCondition
		}
	}

	isNewRefusal := worst == states.PurgeRefused && t.state != states.PurgeRefused
	if isNewRefusal {
		p.Events.Warning("PurgeRefused", ref.String(), condition.GetSummary())
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	t.state = worst
	t.condition = condition
	p.scheduleLocked(t)
	p.Changed.Set()
}

// scheduleLocked sets the time of a task's next attempt, according to the state in which the last one has left it.
func (p *Purger) scheduleLocked(t *task) {
	if t.state == states.PurgeWaits || t.state == states.PurgeRefused {
		t.due = time.Now().Add(queue.Delay(p.Env, t.failures, maxRetryDelay, 0 /* minDelay */))
		t.failures++
		return
	}

	// Even a complete purge is checked again, since the image may return.
	delay := cmp.Or(p.Config.Sweep.Interval, config.DefaultSweep)
	if t.state == states.PurgeAwaitsGC {
		delay = min(delay, max(p.blobCheckInterval(), time.Second))
	}
	t.due = time.Now().Add(delay)
	t.failures = 0
}

// explain returns the state of a purge after an attempt has failed with err, and a condition that tells a
// person what to do, or nil. failures is the number of earlier failed attempts.
func (p *Purger) explain(ref catalog.Ref, err error, failures int) (string, *treev1.Trouble) {
	if errors.Is(err, errBusy) {
		return states.PurgeWaits, nil
	}

	// During the first attempts, some blockers may still go away by themselves.
	isEarlyAttempt := failures < attemptsBeforeRefusal
	if inUse, ok := errors.AsType[*inUseError](err); ok {
		return explainInUse(inUse, isEarlyAttempt)
	}
	if isEarlyAttempt && errors.Is(err, errNotDeleted) {
		return states.PurgeWaits, nil
	}

	// A person must act if the registry refuses or ignores the deletion.
	if errors.Is(err, registry.ErrReferenced) {
		return states.PurgeRefused, causes.PurgeReferenced(ref.Repository)
	}
	if errors.Is(err, errNotDeleted) {
		return states.PurgeRefused, causes.PurgeIgnored()
	}

	refusals := []error{
		registry.ErrImmutable,
		registry.ErrDenied,
		registry.ErrUnauthorized,
		registry.ErrUnsupported,
		registry.ErrReadOnly,
		registry.ErrShadow,
	}
	for _, refusal := range refusals {
		if errors.Is(err, refusal) {
			return states.PurgeRefused, p.Explainer.Explain(ref, err)
		}
	}
	return states.PurgeWaits, p.Explainer.Explain(ref, err)
}

// explainInUse is explain for an image that something else needs. If only published refs need the image, it is
// rightly kept. Anything else blocks the purge, and a person must act unless it goes away in the early attempts.
func explainInUse(inUse *inUseError, isEarlyAttempt bool) (string, *treev1.Trouble) {
	onlyPublishedRefs := len(inUse.tags) == 0 && len(inUse.images) == 0
	if onlyPublishedRefs {
		if inUse.needsWholeImage {
			return states.PurgeKept, causes.PurgeShared(inUse.records)
		}
		return states.PurgeKept, causes.PurgePartStays(inUse.records)
	}

	if isEarlyAttempt {
		return states.PurgeWaits, nil
	}
	if len(inUse.images) > 0 {
		// A held image or an index without a tag needs the image.
		return states.PurgeRefused, causes.PurgeShared(inUse.all())
	}
	// Another tag in the registry needs the image.
	return states.PurgeRefused, causes.PurgeBlocked(inUse.all())
}

// Report returns this site's progress with each purge.
func (p *Purger) Report() *treev1.PurgeReport {
	p.mu.Lock()
	defer p.mu.Unlock()

	report := &treev1.PurgeReport{Revision: p.position.GetRevision()}
	// The explanations are counted by state, so that many kept images can't crowd out a refusal.
	described := map[string]int{}
	for _, t := range slices.SortedFunc(maps.Values(p.tasks), newestFirst) {
		if t.state == states.Purged {
			report.Done = append(report.Done, t.rec.GetRevision())
			continue
		}

		open := &treev1.OpenPurge{Revision: t.rec.GetRevision(), State: t.state}
		if t.condition != nil && described[t.state] < maxDescribed {
			open.Trouble = t.condition
			described[t.state]++
		}
		report.Open = append(report.Open, open)
	}
	return report
}
