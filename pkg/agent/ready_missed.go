package agent

import (
	"context"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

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

// missedImages determines whether a master (a registry of headquarters) has caught up after an absence. A load
// balancer in front of the masters asks for this through /readyz?for=balancer (see ready_balancer.go).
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
		revision, ok := m.newestRevision(ctx)
		if !ok {
			return reasonNotCompared
		}
		m.returnRevision = revision
		m.hasRevision = true
	}
	if m.reachedAt.IsZero() && a.refs.Reached() >= m.returnRevision {
		m.reachedAt = a.env.Now()
	}

	if !m.knowsAllPending() {
		return reasonReturning
	}
	if m.hasLostTags(ctx) {
		return sentence.New("master-lost-tags",
			"the registry has lost tags while it was away; see fanoutctl deletions list")
	}

	outlook := m.forecastArrivals()
	if outlook == arrivalExpected || m.expectedAt.IsZero() {
		m.expectedAt = time.Now()
	}
	if m.shouldWait(outlook) {
		// The health check needs no login, so its answer must not contain the name of a repository.
		return sentence.New("master-lacks-images",
			"the registry lacks images that it has missed; see fanoutctl describe %s", a.Config.Site)
	}
	return nil
}

// newestRevision returns the revision that the catalog has at the leader. ok is false if this member can't
// bring its own catalog up to that revision now.
func (m *missedImages) newestRevision(ctx context.Context) (revision uint64, ok bool) {
	node := m.agent.Node
	if !node.CaughtUp() {
		return 0, false
	}
	if err := node.Sync(ctx); err != nil {
		return 0, false
	}
	return node.Catalog().Position().GetRevision(), true
}

// knowsAllPending reports whether the list of pending refs has all missed images. That is the case once the
// site has reached returnRevision, and a sweep has compared the registry with the catalog.
func (m *missedImages) knowsAllPending() bool {
	if m.reachedAt.IsZero() {
		return false
	}
	sweepIsDue := len(m.agent.history.Stale) > 0 // Stale is a channel, so len checks for a signal without taking it
	return !sweepIsDue && !m.agent.sweeper.Comparing()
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

// forecast describes whether missed images can still arrive.
type forecast int

const (
	// noArrival means that there is nothing to wait for.
	noArrival forecast = iota
	// arrivalUncertain means that no image is expected, but one may or may not arrive.
	arrivalUncertain
	// arrivalExpected means that at least one image should still arrive.
	arrivalExpected
)

// shouldWait reports whether the site keeps waiting for missed images. It waits for an expected arrival without
// a limit, and for an uncertain one for missedTimeout.
func (m *missedImages) shouldWait(outlook forecast) bool {
	if outlook == arrivalUncertain {
		return time.Since(m.expectedAt) < missedTimeout
	}
	return outlook == arrivalExpected
}

// forecastArrivals examines the missed images that are still pending. GetTrouble of a pending ref explains why
// it is not delivered.
func (m *missedImages) forecastArrivals() forecast {
	outlook := noArrival
	failingImage := "" // the digest of the first image that keeps failing
	pending, _ := m.agent.refs.PendingRefs()
	for p := range pending {
		// The site does not work on a ref that is "left alone" until a person or a rollout acts.
		if m.isLaterPush(p) || states.Of(p).IsLeftAlone() {
			continue
		}

		_, wanted := m.agent.desired.Record(catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()})
		image := catalog.TagDigest(wanted)
		awaitsScan := states.Of(p) == states.Waiting && causes.IsPullRule(p.GetTrouble())
		isFailing := states.Of(p) == states.Failed || p.GetRefused() // GetRefused stays true during a retry.
		switch {
		case awaitsScan:
			// Harbor may refuse the image after it has scanned it.
			outlook = arrivalUncertain
		case causes.WaitsForSet(p.GetTrouble()):
			// The tag must move together with the other tags of its rollout, which may never move.
			outlook = arrivalUncertain
		case !isFailing:
			return arrivalExpected
		case causes.LastsForImage(p.GetTrouble()):
			// The image won't arrive until a person acts, so the site does not wait for it.
		case failingImage == "" || failingImage == image:
			// So far, this is the only image that fails.
			failingImage = image
			outlook = arrivalUncertain
		default:
			// Several images fail, so the registry as a whole may be broken. The site waits for them.
			return arrivalExpected
		}
	}

	// A tag may have pointed to an image only while the site was away. The site still fetches such a "skipped"
	// image, because clients may pull it by its digest.
	if outlook == noArrival && m.agent.deliverer.LacksSkipped() {
		return arrivalUncertain
	}
	return outlook
}

// isLaterPush reports whether a ref is pending because of a push after the site's return. Its revision alone
// does not show that, because a missed tag that has moved again also has a later revision.
func (m *missedImages) isLaterPush(p *treev1.PendingRef) bool {
	return p.GetRevision() > m.returnRevision && p.GetSince().AsTime().After(m.reachedAt)
}
