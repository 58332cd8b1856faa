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

// missedTimeout is how long a site waits for missed images whose arrival is uncertain. It is long enough for
// one more delivery attempt.
const missedTimeout = queue.BackoffMax + time.Minute

// missedImages determines whether a master has caught up after an absence. A load balancer in front of the
// masters asks for this through /readyz?for=balancer (see ready_balancer.go).
//
// The missed images are those that were published before the site's return. For example, if the site returns
// at revision 120, it must deliver the records up to that revision. A ref that it has not delivered yet is
// pending. The site waits for a pending ref only if the image can still arrive (see forecastArrivals).
//
// Later pushes do not count. Commands such as 'fanoutctl publish' wait for the site again once it has
// returned, so they cover those pushes. Besides, the site would never catch up with busy pipelines.
type missedImages struct {
	agent *Agent
	// completeAt is when the site last had all images, or when its agent started.
	completeAt time.Time

	// returnRevision is the newest revision of the catalog at the site's return. hasRevision is false until
	// whyBehind has read it.
	returnRevision uint64
	hasRevision    bool
	// reachedAt is when all records from before the site's return were either delivered or listed as pending.
	// It is zero until then.
	reachedAt time.Time
	// expectedAt is when the site last waited for an image that was expected to arrive, or else when it first
	// examined the pending refs. missedTimeout counts from this time.
	expectedAt time.Time
	// deletedByRef caches the results of wasDeleted.
	deletedByRef map[catalog.Ref]bool
}

// reset forgets the site's last return. The next call of whyBehind treats the site as having just returned.
func (m *missedImages) reset() { *m = missedImages{agent: m.agent, completeAt: m.completeAt} }

// whyBehind returns why the site has not caught up yet, or nil if it has. Call it only after the leader has
// learned that the site is back.
func (m *missedImages) whyBehind(ctx context.Context) *sentence.Sentence {
	a := m.agent
	if !m.hasRevision {
		if !a.Node.CaughtUp() {
			return reasonNotCompared
		}
		// Sync waits until this member's catalog is as new as the leader's.
		if err := a.Node.Sync(ctx); err != nil {
			return reasonNotCompared
		}
		m.returnRevision = a.Node.Catalog().Position().GetRevision()
		m.hasRevision = true
	}

	// The list of pending refs is complete only after the site has reached returnRevision, and a sweep has
	// compared the registry with the catalog. Until then, the site counts as returning.
	if m.reachedAt.IsZero() && a.refs.Reached() >= m.returnRevision {
		m.reachedAt = a.env.Now()
	}
	sweepIsDue := len(a.history.Stale) > 0 // Stale is a channel, so len checks for a signal without taking it
	if m.reachedAt.IsZero() || sweepIsDue || a.sweeper.Comparing() {
		return reasonReturning
	}
	if m.hasLostTags(ctx) {
		return sentence.New("master-lost-tags",
			"the registry has lost tags while it was away; see fanoutctl deletions list")
	}

	isExpected, isUncertain := m.forecastArrivals()
	if isExpected || m.expectedAt.IsZero() {
		m.expectedAt = time.Now()
	}
	isWorthWaiting := isUncertain && time.Since(m.expectedAt) < missedTimeout
	if isExpected || isWorthWaiting {
		// The health check needs no login, so its answer must not contain the name of a repository.
		return sentence.New("master-lacks-images",
			"the registry lacks images that it has missed; see fanoutctl describe %s", a.Config.Site)
	}
	return nil
}

// hasLostTags reports whether the registry has returned without some tags that another master has. The catalog
// lists such tags as deleted at this site, so they are not pending.
//
// This happens if the registry was restored from a backup unnoticed. Normally the agent notices a restore
// through the marker image that it keeps in the registry.
func (m *missedImages) hasLostTags(ctx context.Context) bool {
	snap := m.agent.Node.Catalog()

	since := m.absenceStart()

	for deletion := range snap.AllDeletions() {
		if deletion.GetSite() != m.agent.Config.Site || !deletion.GetNotedAt().AsTime().After(since) {
			continue
		}
		ref := catalog.Ref{Repository: deletion.GetRepository(), Tag: deletion.GetTag()}
		if deletion.GetRestore() {
			return true // An operator has asked for the tag to be restored.
		}
		if overview.IsLost(snap, deletion) && !m.wasDeleted(ctx, ref) {
			return true
		}
	}
	return false
}

// absenceStart returns the time after which a deletion counts as part of the site's absence. It looks back from
// reachedAt by about missedTimeout at most.
func (m *missedImages) absenceStart() time.Time {
	earliest := m.reachedAt.Add(-missedTimeout)
	if m.completeAt.After(earliest) {
		// The site had all images shortly before its return, so only the time since then counts. The time of a
		// deletion may come from the clock of another member, so allow for a difference.
		return m.completeAt.Add(-causes.MaxClockDifference)
	}
	return earliest
}

// wasDeleted reports whether somebody has deleted a missing tag on purpose. It assumes so if the registry
// still has the tag's manifest or blobs: a deletion leaves them behind, while a restore from a backup removes
// them too. It returns false if the registry can't be asked.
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

// forecastArrivals examines the missed images that are still pending. There are three results:
//
//   - isExpected: at least one image should still arrive, so the site waits without a limit.
//   - isUncertain: none is expected, but one may or may not arrive, so the site waits for missedTimeout.
//   - neither: there is nothing to wait for.
//
// An arrival is uncertain while Harbor scans the image, while its tag waits for the other tags of its rollout,
// or if it is the only image that keeps failing. If several images fail, the registry as a whole may be
// broken, so they count as expected.
func (m *missedImages) forecastArrivals() (isExpected, isUncertain bool) {
	failingImage := ""
	pending, _ := m.agent.refs.PendingRefs()
	for pendingRef := range pending {
		// A later push is ignored. Its revision alone does not identify it, because a missed tag that has
		// moved again also has a later revision. So the ref must also have become pending after reachedAt.
		isLaterPush := pendingRef.GetRevision() > m.returnRevision && pendingRef.GetSince().AsTime().After(m.reachedAt)
		if isLaterPush || states.Of(pendingRef).IsLeftAlone() {
			continue
		}

		_, wanted := m.agent.desired.Record(catalog.Ref{Repository: pendingRef.GetRepository(), Tag: pendingRef.GetTag()})
		image := catalog.TagDigest(wanted)
		awaitsScan := states.Of(pendingRef) == states.Waiting && causes.IsPullRule(pendingRef.GetTrouble())
		isFailing := states.Of(pendingRef) == states.Failed || pendingRef.GetRefused() // GetRefused stays true during a retry.
		noOtherImageFails := failingImage == "" || failingImage == image
		switch {
		case awaitsScan, causes.WaitsForSet(pendingRef.GetTrouble()):
			// Harbor may refuse the image after the scan, or another tag that must move together with this one
			// may never move.
			isUncertain = true
		case isFailing && causes.LastsForImage(pendingRef.GetTrouble()):
			// The image won't arrive until a person acts, so the site does not wait for it.
			continue
		case isFailing && noOtherImageFails:
			// So far, this is the only image that fails.
			failingImage = image
			isUncertain = true
		default:
			// The image is on its way, or it is the second image that fails.
			return true, false
		}
	}

	// A tag may have pointed to an image only while the site was away. The site still fetches such a "skipped"
	// image, because clients may pull it by its digest. Its arrival counts as uncertain.
	return false, isUncertain || m.agent.deliverer.LacksSkipped()
}
