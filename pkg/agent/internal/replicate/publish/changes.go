package publish

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// ExpectChange starts the checks for an announced change, the first one after a wait. It returns false if
// checks for a newer change are running, or too many changes are expected.
func (p *Publisher) ExpectChange(key queue.Key, change Announcement, wait time.Duration) bool {
	if !p.Announced.Note(key, change) {
		return false
	}
	p.Announced.Due.After(key, wait)
	return true
}

// CheckAnnounced checks announced changes until ctx ends.
func (p *Publisher) CheckAnnounced(ctx context.Context) {
	p.Announced.Due.Serve(ctx, Checkers, func(key queue.Key) {
		nextCheck := p.CheckChange(ctx, key)
		p.Announced.Due.Finish(key, queue.Result{})
		if nextCheck > 0 {
			p.Announced.Due.Later(key, nextCheck)
		}
	})
}

// CheckChange asks the registry once whether it shows an announced change. It returns the wait before the
// next check; 0: there is none.
func (p *Publisher) CheckChange(ctx context.Context, key queue.Key) (nextCheck time.Duration) {
	change, ok := p.Announced.Get(key)
	if !ok {
		return 0
	}
	// The change is also in the workers' queue, and a worker usually finds it first. Only a fallback tag has no worker.
	if _, fallback := registry.IsFallbackTag(key.Tag); !fallback && !change.Seen && time.Since(change.notedAt) < workerHeadStart {
		return FirstCheck
	}
	reference := key.Tag
	if key.Digest != "" {
		reference = key.Digest
	}
	digest, err := p.Registry.Observe(ctx, catalog.Ref{Repository: key.Repository, Tag: reference})
	if ctx.Err() != nil {
		return 0
	}
	if errors.Is(err, registry.ErrProxyCache) {
		p.Announced.forget(key)
		return 0
	}
	isMissing := err != nil && !change.Deleted || p.isStillExpected(key, change, digest)
	needsWorker, nextCheck := p.Announced.noteCheck(key, change, digest, err, isMissing)
	if change.Checks+1 >= MaxChecks && err == nil {
		p.reportMissing(key, change, isMissing && nextCheck > 0)
	}
	p.Logger.Debug("checked whether the registry shows an announced change",
		"ref", key.Repository+":"+reference, "digest", digest, "attempts", change.Checks+1, "error", err)
	if needsWorker {
		p.QueueChanged(ctx, key)
	}
	return nextCheck
}

// isStillExpected reports whether a push that headquarters' registry has announced, and doesn't show, must
// still be published. It need not if the catalog has had it, or has something newer.
func (p *Publisher) isStillExpected(key queue.Key, change Announcement, digest string) bool {
	ref := catalog.Ref{Repository: key.Repository, Tag: key.Tag}
	switch {
	case !p.Config.Headquarters(), key.Tag == "", change.Deleted, change.Digest == "", change.isReflectedBy(digest),
		!p.Desired.Publishes(ref):
		return false
	}
	_, rec := p.Desired.Record(ref)
	return rec == nil || !rec.GetPublishedAt().AsTime().After(change.At) &&
		rec.GetTarget().GetDigest() != change.Digest && !slices.Contains(rec.GetHistory(), change.Digest)
}

// AwaitsPush reports whether a push is reported as unpublished because the registry still shows digest
// instead.
func (p *Publisher) AwaitsPush(key queue.Key, digest string) bool {
	change, ok := p.Announced.Get(key)
	return ok && change.Checks >= MaxChecks && p.isStillExpected(key, change, digest)
}

// reportMissing reports an announced push that the registry doesn't show, or withdraws the report.
func (p *Publisher) reportMissing(key queue.Key, change Announcement, isMissing bool) {
	ref := catalog.Ref{Repository: key.Repository, Tag: key.Tag}
	_, rec := p.Desired.Record(ref)
	if !isMissing {
		p.Refs.EndPublish(ref, catalog.TagDigest(rec))
		return
	}
	p.Refs.BeginPublish(ref, refs.Change{Revision: rec.GetRevision(), Digest: change.Digest, At: change.At, Missing: true})
}

// QueueChanged queues the refs that a notification is about.
func (p *Publisher) QueueChanged(ctx context.Context, key queue.Key) {
	if subject, ok := registry.IsFallbackTag(key.Tag); ok {
		p.Registry.NoteSubject(key.Repository, subject)
		p.handleChangedSubject(ctx, key.Repository, subject, "")
		return
	}
	p.Queue.Add(key)
}
