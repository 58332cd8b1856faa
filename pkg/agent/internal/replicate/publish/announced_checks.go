package publish

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// ExpectChange starts the checks for an announced change: the registry has sent a notification, but may not
// serve the change yet. A check asks the registry for the tag or digest in the key, and hands the key to a
// worker of the reconciler once the change is there (see announced.go).
//
// The first check runs after the time firstCheck. ExpectChange returns false if a newer change of the key is
// already being checked, or if too many changes are expected.
func (p *Publisher) ExpectChange(key queue.Key, change Announcement, firstCheck time.Duration) (started bool) {
	if !p.Announced.Note(key, change) {
		return false
	}
	p.Announced.Due.After(key, firstCheck)
	return true
}

// CheckAnnounced runs the checks of announced changes as they become due, until ctx ends.
func (p *Publisher) CheckAnnounced(ctx context.Context) {
	p.Announced.Due.Serve(ctx, Checkers, func(key queue.Key) {
		nextCheck := p.CheckChange(ctx, key)
		p.Announced.Due.Finish(key, queue.Result{})
		if nextCheck > 0 {
			p.Announced.Due.Later(key, nextCheck)
		}
	})
}

// CheckChange asks the registry once whether it serves the announced change of a key, and queues the key for a
// worker if necessary. It returns the wait before the next check, or 0 if the checks have ended.
func (p *Publisher) CheckChange(ctx context.Context, key queue.Key) (nextCheck time.Duration) {
	change, ok := p.Announced.Get(key)
	if !ok {
		return 0
	}

	if waitsForWorker(key, change) {
		return FirstCheck
	}

	reference := cmp.Or(key.Digest, key.Tag)
	digest, err := p.Registry.Observe(ctx, catalog.Ref{Repository: key.Repository, Tag: reference})
	if ctx.Err() != nil {
		return 0
	}
	// A proxy cache has no content of its own, so there is nothing to wait for.
	if errors.Is(err, registry.ErrProxyCache) {
		p.Announced.forget(key)
		return 0
	}

	// Any other error counts as a check that has not found the change.
	isUnreadPush := err != nil && !change.Deleted
	isMissing := isUnreadPush || p.isStillExpected(key, change, digest)
	needsWorker, nextCheck := p.Announced.noteCheck(key, change, digest, err, isMissing)

	// change is a copy from before this check, so its count is one too low.
	checksDone := change.Checks + 1
	if checksDone >= MaxChecks && err == nil {
		// After MaxChecks, only a missing push is checked further. It is reported as unpublished for as long as
		// these late checks continue.
		checksContinue := nextCheck > 0
		p.reportMissing(key, change, isMissing && checksContinue)
	}

	p.Logger.Debug("checked whether the registry shows an announced change",
		"ref", key.Repository+":"+reference, "digest", digest, "attempts", checksDone, "error", err)
	if needsWorker {
		p.QueueChanged(ctx, key)
	}
	return nextCheck
}

// waitsForWorker reports whether a check should leave the first request for a key to a worker. The key is also
// in the workers' queue, and a worker usually finds the change first.
func waitsForWorker(key queue.Key, change Announcement) bool {
	if _, isFallback := registry.IsFallbackTag(key.Tag); isFallback {
		return false // No worker reads a fallback tag, which is the list of an image's referrers.
	}
	// Seen means that the registry has answered a request for the key since the notification.
	return !change.Seen && time.Since(change.notedAt) < workerHeadStart
}

// isStillExpected reports whether an announced push at headquarters must still be published, although the
// registry serves the given digest instead. The push needs no publishing if the registry has served it
// earlier, if the ref's record has or had the pushed image, or if that record was published after the push.
func (p *Publisher) isStillExpected(key queue.Key, change Announcement, digest string) bool {
	ref := catalog.Ref{Repository: key.Repository, Tag: key.Tag}
	isPushOfTag := key.Tag != "" && !change.Deleted && change.Digest != ""
	if !p.Config.Headquarters() || !isPushOfTag {
		return false
	}
	if change.hasAppeared || change.isReflectedBy(digest) || !p.Desired.Publishes(ref) {
		return false
	}
	// Such a signature would not be published either if the registry showed it.
	if p.lacksSubject(ref) {
		return false
	}

	_, rec := p.Desired.Record(ref)
	if rec == nil {
		return true
	}
	if rec.GetPublishedAt().AsTime().After(change.At) {
		return false
	}
	return rec.GetTarget().GetDigest() != change.Digest && !slices.Contains(rec.GetHistory(), change.Digest)
}

// AwaitsPush reports whether an announced push is overdue: all regular checks are over, and the registry still
// serves the given digest instead. The site reports such a push as unpublished.
func (p *Publisher) AwaitsPush(key queue.Key, digest string) bool {
	change, ok := p.Announced.Get(key)
	return ok && change.Checks >= MaxChecks && p.isStillExpected(key, change, digest)
}

// reportMissing sets or clears the report that an announced push is unpublished. isMissing means that the
// registry does not serve the push, and sets the report.
func (p *Publisher) reportMissing(key queue.Key, change Announcement, isMissing bool) {
	ref := catalog.Ref{Repository: key.Repository, Tag: key.Tag}
	_, rec := p.Desired.Record(ref)
	if !isMissing {
		p.Refs.EndPublish(ref, catalog.TagDigest(rec))
		return
	}
	p.Refs.BeginPublish(ref, refs.Change{Revision: rec.GetRevision(), Digest: change.Digest, At: change.At, Missing: true})
}

// QueueChanged queues the refs that a notification about a key concerns. For a fallback tag, which lists the
// referrers of a manifest, these are the refs whose images contain that manifest.
func (p *Publisher) QueueChanged(ctx context.Context, key queue.Key) {
	if subject, ok := registry.IsFallbackTag(key.Tag); ok {
		p.Registry.NoteSubject(key.Repository, subject)
		const unknownReferrer = ""
		p.handleChangedSubject(ctx, key.Repository, subject, unknownReferrer)
		return
	}
	p.Queue.Add(key)
}
