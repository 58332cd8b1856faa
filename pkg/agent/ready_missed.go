package agent

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// missedTimeout is how long a site waits for missed images that may or may not arrive. It covers one more attempt.
const missedTimeout = queue.BackoffMax + time.Minute

// missedImages finds out whether a site has all that was published before it returned. Later pushes do not count:
// commands wait for the site again, and it would never catch up with busy pipelines.
type missedImages struct {
	agent *Agent
	// completeAt is when the site last had everything, or when its agent started.
	completeAt time.Time

	hasRevision    bool
	returnRevision uint64               // the newest one when the site returned, if synced
	reachedAt      time.Time            // when all records up to that one were delivered or pending; zero: they are not yet
	expectedAt     time.Time            // when the site last waited for an image that should arrive
	deletedByRef   map[catalog.Ref]bool // the results of wasDeleted
}

// reset makes the next check take its own time for the site's return.
func (m *missedImages) reset() { *m = missedImages{agent: m.agent, completeAt: m.completeAt} }

// check returns what the site still lacks, or nil. The leader must already know that the site is back.
func (m *missedImages) check(ctx context.Context) *sentence.Sentence {
	a := m.agent
	if !m.hasRevision {
		if !a.Node.CaughtUp() || a.Node.Sync(ctx) != nil {
			return reasonNotCompared
		}
		m.hasRevision, m.returnRevision = true, a.Node.Catalog().Position().GetRevision()
	}
	if m.reachedAt.IsZero() && a.refs.Reached() >= m.returnRevision {
		m.reachedAt = a.env.Now()
	}
	sweepIsDue := len(a.history.Stale) > 0
	if m.reachedAt.IsZero() || sweepIsDue || a.sweeper.Comparing() {
		return reasonReturning
	}
	if m.hasLostTags(ctx) {
		return sentence.New("master-lost-tags", "the registry has lost tags while it was away; see fanoutctl deletions list")
	}
	isExpected, isUncertain := m.forecastArrivals()
	if isExpected || m.expectedAt.IsZero() {
		m.expectedAt = time.Now()
	}
	if isExpected || isUncertain && time.Since(m.expectedAt) < missedTimeout {
		// The answer needs no login, so it names no repository.
		return sentence.New("master-lacks-images", "the registry lacks images that it has missed; see fanoutctl describe %s", a.Config.Site)
	}
	return nil
}

// hasLostTags reports whether the registry has returned without tags that another master has, as after a restore that
// the marker has missed. They count as deleted there, so they are not pending.
func (m *missedImages) hasLostTags(ctx context.Context) bool {
	snap := m.agent.Node.Catalog()
	since := m.reachedAt.Add(-missedTimeout)
	if m.completeAt.After(since) {
		since = m.completeAt.Add(-causes.MaxClockDifference)
	}
	for deletion := range snap.AllDeletions() {
		if deletion.GetSite() != m.agent.Config.Site || !deletion.GetNotedAt().AsTime().After(since) {
			continue
		}
		ref := catalog.Ref{Repository: deletion.GetRepository(), Tag: deletion.GetTag()}
		if deletion.GetRestore() || overview.IsLost(snap, deletion) && !m.wasDeleted(ctx, ref) {
			return true
		}
	}
	return false
}

// wasDeleted reports whether somebody has deleted a missing tag. That leaves its manifest or its blobs in the registry,
// while a restore takes them along.
func (m *missedImages) wasDeleted(ctx context.Context, ref catalog.Ref) bool {
	if deleted, known := m.deletedByRef[ref]; known {
		return deleted
	}
	a := m.agent
	_, wanted := a.desired.Record(ref)
	deleted, err := reconciler.HasManifest(ctx, a.registry, ref.Repository, wanted.GetTarget().GetDigest())
	if err == nil && !deleted {
		deleted, err = a.history.HasRemainingContent(ctx, wanted)
	}
	if err != nil {
		return false
	}
	if m.deletedByRef == nil {
		m.deletedByRef = map[catalog.Ref]bool{}
	}
	m.deletedByRef[ref] = deleted
	return deleted
}

// forecastArrivals reports whether a missed image should still arrive, or else whether one may do so. That is doubtful while
// Harbor scans it, or if it is the only one that keeps failing. If several fail, the registry as a whole may be broken.
func (m *missedImages) forecastArrivals() (isExpected, isUncertain bool) {
	failingImage := ""
	pending, _ := m.agent.refs.PendingRefs()
	for p := range pending {
		// A missed tag that has moved again has a later revision, but was pending all the time.
		isLaterPush := p.GetRevision() > m.returnRevision && p.GetSince().AsTime().After(m.reachedAt)
		if isLaterPush || states.Of(p).Left() {
			continue
		}
		_, wanted := m.agent.desired.Record(catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()})
		image := catalog.TagDigest(wanted)
		awaitsScan := states.Of(p) == states.Waiting && causes.IsPullRule(p.GetTrouble())
		isFailing := states.Of(p) == states.Failed || p.GetRefused() // also during the next attempt
		switch {
		case awaitsScan, causes.WaitsForSet(p.GetTrouble()): // another tag of the set may never move
			isUncertain = true
		case isFailing && causes.LastsForImage(p.GetTrouble()):
		case isFailing && (failingImage == "" || failingImage == image):
			failingImage = image
			isUncertain = true
		default:
			return true, false
		}
	}
	return false, isUncertain || m.agent.deliverer.LacksSkipped()
}
