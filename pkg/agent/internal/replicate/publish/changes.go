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
func (p *Publisher) ExpectChange(k queue.Key, n Announcement, wait time.Duration) bool {
	if !p.Announced.Note(k, n) {
		return false
	}
	p.Announced.Due.After(k, wait)
	return true
}

// CheckAnnounced checks announced changes until ctx ends.
func (p *Publisher) CheckAnnounced(ctx context.Context) {
	p.Announced.Due.Serve(ctx, Checkers, func(k queue.Key) {
		again := p.CheckChange(ctx, k)
		p.Announced.Due.Finish(k, queue.Result{})
		if again > 0 {
			p.Announced.Due.Later(k, again)
		}
	})
}

// CheckChange asks the registry once whether it shows an announced change. It returns the wait before the
// next check; 0: there is none.
func (p *Publisher) CheckChange(ctx context.Context, k queue.Key) (again time.Duration) {
	n, ok := p.Announced.Get(k)
	if !ok {
		return 0
	}
	// The change is also in the workers' queue, and a worker usually finds it first. Only a fallback tag has no worker.
	if _, fallback := registry.IsFallbackTag(k.Tag); !fallback && !n.Seen && time.Since(n.noted) < workerFirst {
		return FirstCheck
	}
	reference := k.Tag
	if k.Digest != "" {
		reference = k.Digest
	}
	digest, err := p.Registry.Observe(ctx, catalog.Ref{Repository: k.Repository, Tag: reference})
	if ctx.Err() != nil {
		return 0
	}
	if errors.Is(err, registry.ErrProxyCache) {
		p.Announced.forget(k)
		return 0
	}
	missing := err != nil && !n.Deleted || p.stillExpected(k, n, digest)
	work, again := p.Announced.noteCheck(k, n, digest, err, missing)
	if n.Checks+1 >= MaxChecks && err == nil {
		p.reportMissing(k, n, missing && again > 0)
	}
	p.Logger.Debug("checked whether the registry shows an announced change",
		"ref", k.Repository+":"+reference, "digest", digest, "attempts", n.Checks+1, "error", err)
	if work {
		p.QueueChanged(ctx, k)
	}
	return again
}

// stillExpected reports whether a push that headquarters' registry has announced, and doesn't show, must
// still be published. It need not if the catalog has had it, or has something newer.
func (p *Publisher) stillExpected(k queue.Key, n Announcement, digest string) bool {
	ref := catalog.Ref{Repository: k.Repository, Tag: k.Tag}
	switch {
	case !p.Config.Headquarters(), k.Tag == "", n.Deleted, n.Digest == "", n.isReflectedBy(digest),
		!p.Desired.Publishes(ref):
		return false
	}
	_, rec := p.Desired.Record(ref)
	return rec == nil || !rec.GetPublishedAt().AsTime().After(n.At) &&
		rec.GetTarget().GetDigest() != n.Digest && !slices.Contains(rec.GetHistory(), n.Digest)
}

// AwaitsPush reports whether a push is reported as unpublished because the registry still shows digest
// instead.
func (p *Publisher) AwaitsPush(k queue.Key, digest string) bool {
	n, ok := p.Announced.Get(k)
	return ok && n.Checks >= MaxChecks && p.stillExpected(k, n, digest)
}

// reportMissing reports an announced push that the registry doesn't show, or withdraws the report.
func (p *Publisher) reportMissing(k queue.Key, n Announcement, missing bool) {
	ref := catalog.Ref{Repository: k.Repository, Tag: k.Tag}
	_, rec := p.Desired.Record(ref)
	if !missing {
		p.Refs.EndPublish(ref, catalog.TagDigest(rec))
		return
	}
	p.Refs.BeginPublish(ref, refs.Change{Revision: rec.GetRevision(), Digest: n.Digest, At: n.At, Missing: true})
}

// QueueChanged queues the refs that a notification is about.
func (p *Publisher) QueueChanged(ctx context.Context, k queue.Key) {
	if subject, ok := registry.IsFallbackTag(k.Tag); ok {
		p.Registry.NoteSubject(k.Repository, subject)
		p.subjectChanged(ctx, k.Repository, subject, "")
		return
	}
	p.Queue.Add(k)
}
