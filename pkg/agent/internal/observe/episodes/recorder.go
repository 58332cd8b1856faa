package episodes

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// updateInterval is the minimum time between two updates of the journal.
	updateInterval = 2 * time.Second
	// pausePerGroup is added to updateInterval for each group in the tree.
	pausePerGroup = 5 * time.Millisecond
	// idleInterval is the time between two updates while nothing changes. These updates are needed because some
	// problems begin only through the passing of time.
	idleInterval = 30 * time.Second

	// minGap is the shortest period without a leader that is recorded as a gap. It must be more than a minute,
	// since Recorder.RanUntil is up to a minute too early after a crash.
	minGap = 90 * time.Second

	// flappingSaveInterval is the time between two saves if only flapping problems have changed. A problem
	// flaps if it comes and goes many times.
	flappingSaveInterval = time.Minute
	// saveTimeout limits the commit of one batch of episodes.
	saveTimeout = 5 * time.Second
)

// noRef is the ref of an event that is not about a single ref.
const noRef = ""

// Recorder maintains the journal of episodes while this agent leads its group, and sends the notifications
// about problems. An episode is a period in which a problem existed.
//
// The leader updates the journal in memory, and saves the changes to the raft log in batches. If the group had
// no leader for a while, the next leader records that period as a gap, in which problems may have gone
// unnoticed.
type Recorder struct {
	Config   *config.Config
	Env      *env.Env
	Node     *tree.Node
	Overview *overview.Overview
	Events   *telemetry.Events
	Logger   *slog.Logger
	Notify   *notify.Targets

	// Muted reports whether this is a headquarters that must send no notifications, such as one that was replaced.
	Muted func() bool
	// RanUntil is the last time at which this agent ran before its current start. It is zero if that is not
	// known.
	RanUntil time.Time

	// leaderSeenAt is the last time at which the group was known to have a leader.
	leaderSeenAt time.Time
	// notifiedAt is when the last notification was queued.
	notifiedAt time.Time
	// current contains the episodes of the journal, including unsaved changes. It is nil unless this agent leads.
	current atomic.Pointer[[]*episode]
}

// Run records episodes whenever this agent leads its group, until ctx ends.
func (r *Recorder) Run(ctx context.Context) {
	changed, stop := r.Node.WatchRoster()
	defer stop()

	r.leaderSeenAt = r.RanUntil
	var announcedTerm uint64
	for {
		// RootContext succeeds only at the leader. The context ends with the leadership.
		if leaderCtx, ok := r.Node.RootContext(ctx); ok {
			if term := r.Node.Term(); term != announcedTerm {
				announcedTerm = term
				r.Events.Normal("Elected", noRef,
					fmt.Sprintf("%s is the root of %s, in term %d", r.Config.Site, r.Config.Group, term))
			}
			r.lead(leaderCtx)
		}

		// While another member leads, that member records, so this period is no gap.
		if leader := r.Node.Roster().Root; leader != "" && leader != r.Config.Site {
			r.leaderSeenAt = r.now()
		}

		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-time.After(idleInterval):
		}
	}
}

// now returns the current time without a monotonic reading, so that differences between two results include
// the time during which the machine was suspended.
func (r *Recorder) now() time.Time { return r.Env.Now().Round(0) }

// lead records episodes for one term. ctx ends when this agent stops being the leader.
func (r *Recorder) lead(ctx context.Context) {
	reported, stop := r.Node.WatchHealth()
	defer stop()
	defer r.current.Store(nil)

	snap := r.Node.Catalog()
	j := newJournal(r.Config.Group, snap.Episodes(), r.now())
	var updatedAt, savedAt time.Time
	var pause time.Duration // 0 at first, so that the first round begins at once
	for wait.Sleep(ctx, pause) {
		now := r.now()
		r.noteLeading(j, now)

		hasNewReport := tryReceive(reported)
		hasNewCatalog := snap != r.Node.Catalog() // each change makes a new snapshot
		if hasNewReport || hasNewCatalog || j.hasPendingDecisions() || time.Since(updatedAt) >= idleInterval {
			snap = r.Node.Catalog()
			updatedAt = time.Now()
			numGroups := r.updateJournal(j, now)
			pause = updateInterval + time.Duration(numGroups)*pausePerGroup
		}

		if r.isSaveDue(j, savedAt) && r.canSave() {
			savedAt = time.Now()
			r.save(ctx, j)
		}
	}
}

// noteLeading notes that the group has a leader now. If it had none for more than minGap, it records that gap.
func (r *Recorder) noteLeading(j *journal, now time.Time) {
	if !r.leaderSeenAt.IsZero() && now.Sub(r.leaderSeenAt) > minGap {
		j.noteGap(r.leaderSeenAt, now)
	}
	r.leaderSeenAt = now
}

// isSaveDue reports whether the journal has changes that should be saved now. savedAt is the time of the last save.
func (r *Recorder) isSaveDue(j *journal, savedAt time.Time) bool {
	if len(j.unsaved) == 0 {
		return false
	}
	if r.notifiedAt.After(savedAt) {
		return true // the episodes mark what was notified, so that the next leader does not repeat it
	}
	if j.hasOnlyFlappingChanges() {
		return time.Since(savedAt) >= flappingSaveInterval
	}
	return true
}

// tryReceive reports whether a value could be received from c without blocking.
func tryReceive(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// updateJournal compares the journal with the current problems, and sends the resulting notifications and
// events. It returns the number of groups in the tree, or 0 if this agent is not the leader any more.
func (r *Recorder) updateJournal(j *journal, now time.Time) (numGroups int) {
	const wholeTree = ""
	fabricTree := r.Overview.Tree(wholeTree)
	// Record nothing if this agent has just stopped leading, because the tree may then be the partial view of
	// an ordinary member. IsRoot is true at the leader, and NoRoot is set while the group has no leader.
	if !r.Node.IsRoot() || fabricTree.NoRoot != "" {
		return 0
	}

	changed := j.update(fabricTree, r.Overview.ProblemsIn(fabricTree), now)
	r.sendNotifications(j, now)

	// Old episodes are dropped only together with other changes, so that an idle group writes nothing.
	// Believed is a time that stands still while the clock is in doubt, so a jump of the clock drops nothing.
	if len(j.unsaved) > 0 {
		j.trim(r.Env.Believed())
		r.current.Store(new(j.all()))
	}

	for _, e := range changed {
		r.announce(e)
	}
	return len(fabricTree.Groups)
}

// sendNotifications queues the notifications that are due. They are queued before their marks are saved, so a
// crash may repeat a notification, but loses none.
func (r *Recorder) sendNotifications(j *journal, now time.Time) {
	if !r.Notify.AnyGetsProblems() || r.Muted() || time.Since(r.notifiedAt) < notifyPause {
		return
	}
	due := j.takeNotifications(now, r.Notify.AnyGets)
	if len(due) > 0 {
		snap := r.Node.Catalog()
		r.Notify.AddProblems(due, groupconfig.DisplayNames(snap.GroupConfigs()), snap)
		r.notifiedAt = time.Now()
	}
}

// announce records an event for an episode that has begun or ended, if it is about an outage or a cloned site. The
// texts contain no changing details, so that repeated events are equal and are counted together.
func (r *Recorder) announce(e *episode) {
	group := e.GetGroup()
	began := e.GetEnd() == nil
	switch {
	case e.GetCause() == cause.Cloned && began:
		r.Events.Warning("SiteCloned", noRef, e.GetSummary())
	case e.GetGroupLost() && began:
		text := fmt.Sprintf("%s is not attached to %s any more", group, grouppath.Parent(group))
		if isAllowedOutage(e) {
			r.Events.Normal("GroupLost", noRef, text)
		} else {
			r.Events.Warning("GroupLost", noRef, text)
		}
	case e.GetGroupLost():
		r.Events.Normal("GroupBack", noRef, fmt.Sprintf("%s is attached to %s again", group, grouppath.Parent(group)))
	case !isOutage(e) || group != r.Config.Group:
		// The outage of a single site is announced only within its own group.
	case began:
		r.Events.Warning("MemberLost", noRef, fmt.Sprintf("%s of %s does not respond any more", e.GetSite(), group))
	default:
		r.Events.Normal("MemberBack", noRef, fmt.Sprintf("%s of %s responds again", e.GetSite(), group))
	}
}

// canSave reports whether episodes can be committed now: all members must support them, and the raft log must
// be writable.
func (r *Recorder) canSave() bool {
	return r.Node.Catalog().Level() >= feature.Episodes && r.Node.DiskTrouble() == nil
}

// save commits one batch of unsaved episodes to the raft log. If that fails, the episodes stay unsaved.
func (r *Recorder) save(ctx context.Context, j *journal) {
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()

	batch, numbers := j.nextBatch()
	change := &catalogv1.Change{Kind: &catalogv1.Change_NoteEpisodes{NoteEpisodes: batch}}
	results, err := r.Node.Propose(ctx, "fanout", change)
	if err == nil {
		err = results[0].Err
	}
	if err != nil {
		// The debug level is enough, since other parts of the agent report a failing disk or a lost majority.
		r.Logger.Debug("the history of problems was not stored", "error", err)
		return
	}

	for _, n := range numbers {
		delete(j.unsaved, n)
	}
}

// newestEpisodes returns the episodes of the leader's journal, which is ahead of the catalog. At any other member, it
// returns those of the catalog.
func (r *Recorder) newestEpisodes() []*episode {
	if inJournal := r.current.Load(); inJournal != nil {
		return *inJournal
	}
	return r.Node.Catalog().Episodes()
}

// Since returns the episodes that still last, or that ended at or after the given time, ordered by their
// start. It goes back at most by the duration Kept. The caller must not modify the episodes.
func (r *Recorder) Since(since time.Time) *adminv1.EpisodesResponse {
	now := r.now()
	since = later(since, now.Add(-Kept))
	out := &adminv1.EpisodesResponse{
		Since:              timestamppb.New(since),
		AsOf:               timestamppb.New(now),
		Site:               r.Config.Site,
		Volatile:           r.Node.IsRoot() && !r.canSave(), // new episodes are only in the leader's memory
		GroupRecordedSince: map[string]*timestamppb.Timestamp{},
	}

	for _, e := range r.newestEpisodes() {
		switch {
		case isPrehistory(e):
			// This special episode ends when the group was first seen.
			out.GroupRecordedSince[e.GetGroup()] = e.GetEnd()
		case e.GetEnd() == nil || !e.GetEnd().AsTime().Before(since):
			out.Episodes = append(out.Episodes, e)
		}
	}

	out.RecordedSince = out.GetGroupRecordedSince()[r.Config.Group]
	slices.SortStableFunc(out.GetEpisodes(), func(a, b *episode) int {
		return a.GetStart().AsTime().Compare(b.GetStart().AsTime())
	})
	return out
}
